"""Refuse a service beside living members of its consumer group that have another lake, or are of 0.7 or older.

Members divide their group's work, so two lakes would each get a part of the rows. Each member names its lake in the
metadata with which it joins. A service compares its own before it creates or opens one (`check_group_lake`). The
group's leader compares them again at each rebalance (`find_refusals`), because two services may start together.

Guarantees: nothing is stored, so a lake can be replaced once all members have stopped.

Limits: a folder and its copy count as one lake, and so do two stores with copies under the same bucket and prefix.
Paths and endpoints are not compared, because they differ between containers. A member of 0.7 or older names no
lake. It is noticed only by a service that starts while the group is stable.
"""

import contextlib
import json
import logging
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import RetryError, StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from lake.stores.object_store_url import is_url
from stream_jobs.kafka.connection import KafkaConnection

if TYPE_CHECKING:
    from lake.commits import Commits
    from stream_jobs.kafka.client.health import ConsumerGroupState

_log = logging.getLogger("edgewater.worker")

_LAKE_KEY = "edgewater_lake"
_POLL_INTERVAL_S = 1.0
_EXPIRY_FACTOR = 1.25
_TIMEOUT_S = 5.0


class OtherLakeError(StopError):
    """The members of the service's group use another lake, or are too old to name theirs."""


class _MemberLake(msgspec.Struct, frozen=True):
    """What a member says about its lake. `lake_id` is empty if the lake does not exist."""

    lake_id: str
    location: str
    host: str
    started_s: float = 0.0
    is_admitted: bool = False

    @property
    def identity(self) -> tuple[str, str]:
        # `restore` and `migrate` keep the id, so the place in an object store counts too.
        return self.lake_id, self.location if is_url(self.location) else ""

    def __str__(self) -> str:
        detail = f"id {self.lake_id[:8]}" if self.lake_id else "which does not exist"
        return f"{self.location} ({detail})" if is_url(self.location) else f"{self.location} on {self.host} ({detail})"


def _decode_lake(metadata: bytes) -> _MemberLake | None:
    """Return the lake in a member's metadata. That may be the JSON object, or a whole subscription that contains it."""
    _, _, rest = metadata.decode(errors="replace").partition(f'"{_LAKE_KEY}": ')
    try:
        value, _ = json.JSONDecoder().raw_decode(rest)
        return msgspec.convert(value, type=prepare_type(_MemberLake))
    except (ValueError, *DECODE_ERRORS):
        return None


def _make_member_lake(lake_id: str, location: str) -> _MemberLake:
    printable = location.encode(errors="replace").decode()  # A path need not be valid UTF-8.
    return _MemberLake(lake_id, printable, socket.gethostname(), time.time())


def _describe_refusal(own: _MemberLake, other: _MemberLake) -> str:
    return (
        f"this service has the lake {own}, but its partner on {other.host} uses another lake, {other}; give both the "
        "same one ([worker] lake), which on several machines must be in a bucket, or stop the one that is wrong"
    )


def _find_conflict(own: _MemberLake, states: Sequence[ConsumerGroupState]) -> str | None:
    """Return why a service with the lake `own` must not join these groups, or None."""
    for state in states:
        for member in state.members:
            lake = _decode_lake(member.metadata)
            if lake is not None and lake.identity != own.identity:
                return _describe_refusal(own, lake)
            # Empty metadata proves nothing, because the log may hide it.
            if lake is None and member.metadata:
                return (
                    f"a partner on {member.host} runs Edgewater 0.7 or older, which cannot work beside this version; "
                    "stop every server process of that version first"
                )
    return None


class GroupLake:
    """The lake of one member. Set `is_admitted` once the group has given it an assignment."""

    def __init__(self, lake: Commits) -> None:
        self.location = lake.storage.location("")
        self._lake = _make_member_lake(lake.lake_id, self.location)
        self.is_admitted = False

    def add_to(self, metadata: bytes) -> bytes:
        """Return the JSON object `metadata` with the lake."""
        lake = msgspec.structs.replace(self._lake, is_admitted=self.is_admitted)
        return json.dumps(json.loads(metadata) | {_LAKE_KEY: msgspec.to_builtins(lake)}).encode()


def find_refusals(members: Mapping[str, bytes]) -> dict[str, str]:
    """Return the reason for each member that must get no work, from the metadata of all. At least one is not refused.

    The group's lake is that of a member that has worked already. The clocks of the hosts decide only among equals.
    """
    lakes = {name: lake for name, metadata in members.items() if (lake := _decode_lake(metadata)) is not None}
    if not lakes:
        return {}

    senior = lakes[min(lakes, key=lambda name: (not lakes[name].is_admitted, lakes[name].started_s, name))]
    return {name: _describe_refusal(lake, senior) for name, lake in lakes.items() if lake.identity != senior.identity}


def check_group_lake(
    connection: KafkaConnection,
    groups: Sequence[str],
    location: str,
    session_timeout_s: float,
    report: Callable[[str], None] = lambda _refusal: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> None:
    """Raise OtherLakeError if a member of one of `groups` is too old, or has another lake than that at `location`.

    A killed member stays in its group for a session timeout, so the refusal comes only after that time. Meanwhile
    `report` gets the reason, and an empty text if it has passed. A log that does not answer refuses nobody.
    """
    deadline_s = time.monotonic() + session_timeout_s * _EXPIRY_FACTOR
    refusal = ""
    while not is_stopping() and (states := _describe_occupied_groups(connection, groups)):
        own = _read_own_lake(location)  # This comes after the groups, because a member may have just created it.
        conflict = _find_conflict(own, states)
        is_overdue = time.monotonic() >= deadline_s

        if conflict is None:
            # Kafka shows no metadata during a rebalance. Only a service that would create a lake waits for its end.
            is_hidden = any(state.state != "Stable" for state in states)
            if is_overdue or own.lake_id or not is_hidden:
                break
        else:
            if not (refusal or is_overdue):
                _log.warning("waiting to see whether this partner still runs: %s", conflict)
            refusal = conflict
            report(refusal)
            if is_overdue:
                raise OtherLakeError(refusal)
        time.sleep(_POLL_INTERVAL_S)

    if refusal:
        report("")


def _describe_occupied_groups(connection: KafkaConnection, groups: Sequence[str]) -> list[ConsumerGroupState]:
    from stream_jobs.kafka.client import LogClient

    try:
        with contextlib.closing(LogClient(connection, timeout_s=_TIMEOUT_S)) as client:
            return [state for state in map(client.describe_group, groups) if state.members]
    except (RetryError, StopError) as error:
        # The service reports that itself when it tries to join, and the group's leader compares the lakes then.
        _log.debug("the lakes of the other members are unknown: %s", error)
        return []


def _read_own_lake(location: str) -> _MemberLake:
    from lake.transaction_log.identity import open_storage, read_identity, resolve_location

    storage = open_storage(resolve_location(location))
    identity = read_identity(storage)
    return _make_member_lake("" if identity is None else identity.lake_id, storage.location(""))
