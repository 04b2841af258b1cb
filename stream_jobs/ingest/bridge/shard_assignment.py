"""Track the shards that a bridge serves, as a member of the bridges' consumer group.

Kafka chooses the group's leader, which computes the assignments (see `assignors.py`). They follow the shard table, so a
bridge asks for a rebalance once it has moved its shards to the partitions of a new table. It also does when its links
change, so that the rule of `stream_jobs/failover.py` is applied.

Guarantees: a shard may briefly be served by two bridges or by none. Deduplication makes the first case harmless. In the
second, devices keep their unacknowledged batches.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from edgewater.errors import SettingsError, quote_value
from edgewater.protocol.shard_tables import ShardTable
from edgewater.protocol.topics import LOG_SHARDS
from edgewater.status.notices import Notice
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.kafka.client import BRIDGE_GROUP, Assignor, GroupAssignment, GroupMembership, MemberSettings
from stream_jobs.shard_sets import GROUPED, decode_assignment, format_shard_ranges, parse_shards

from .assignors import Announcement, AssignmentDetails, assign_whole_partitions, decode_details
from .links import BridgeLinks
from .settings import BridgeSettings

_NAME_CHARACTERS_MAX = 249
_WHOLE_PARTITIONS = "edgewater-partitions"
"""The assignor's name in the group protocol."""


def _create_group_member(
    settings: BridgeSettings,
    announce: Callable[[], bytes],
    changed: Callable[[], None],
    needs_rejoin: Callable[[], bool],
) -> GroupMembership:
    """Create the bridge's group member without starting it. Raise SettingsError if Kafka would reject its name."""
    name = qualify_name(settings.name)
    allowed = set("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-")
    if not 1 <= len(name) <= _NAME_CHARACTERS_MAX or set(name) - allowed or name in (".", ".."):
        raise SettingsError(
            f"name {quote_value(name)} cannot be a member of a group; use 1 to {_NAME_CHARACTERS_MAX} letters, digits, "
            "dots, dashes and underscores"
        )

    return GroupMembership(
        MemberSettings(
            connection=settings.log_connection,
            client_id=f"edgewater-{name}",
            group=BRIDGE_GROUP,
            topic=LOG_SHARDS,
            name=name,
            session_timeout_s=settings.session_timeout_s,
        ),
        Assignor(_WHOLE_PARTITIONS, announce, assign_whole_partitions),
        changed,
        needs_rejoin=needs_rejoin,
    )


class ShardAssignment:
    """The shards that this bridge serves, either fixed in the settings or assigned by the consumer group."""

    def __init__(self, settings: BridgeSettings, changed: Callable[[], None]) -> None:
        self.shards: frozenset[int] = frozenset()
        self._weight = settings.weight
        self._table: ShardTable | None = None
        self.links = BridgeLinks()
        self._member: GroupMembership | None = None
        if settings.shards == GROUPED:
            self._member = _create_group_member(settings, self._announce, changed, self._needs_rejoin)
        self._fixed = frozenset() if self._member is not None else parse_shards(settings.shards)
        self._assigned = self._started = False
        self._latest: GroupAssignment | None = None
        self._details: AssignmentDetails | None = None

    @property
    def is_assigned(self) -> bool:
        """Whether an assignment has been received. It may contain no shards."""
        return self._assigned

    def follow_table(self, table: ShardTable, *, is_moving: bool) -> None:
        """Join the group, or ask for a rebalance if the assignment is based on an older table and the moves are done.

        Call this regularly while the log is reachable.
        """
        self._table = table
        if self._member is None:
            return
        if not self._started:
            self._started = True
            self._member.start()
        if self._details is not None and self._details.table_number < table.number and not is_moving:
            self._member.outdated = self._latest

    def _announce(self) -> bytes:
        """Return the metadata for the next join. This runs in the member's thread."""
        table = self._table
        assert self._member is not None
        assert table is not None
        generation, assignment = self._member.latest or (-1, b"")
        links = self.links.announce()
        return msgspec.json.encode(
            Announcement(self._weight, generation, assignment, table.number, table.partitions, links)
        )

    def _needs_rejoin(self) -> bool:
        # A bridge joins before it connects to its brokers. That alone must not cost each start a second rebalance.
        details = self._details
        return self.links.watchdog.needs_rejoin(is_awaited=details is not None and details.has_broken_link)

    def poll_changes(self) -> tuple[frozenset[int], frozenset[int]]:
        """Return the shards (gained, lost) since the last call. Raise StopError if another bridge has this name."""
        shards = self._fixed
        if self._member is not None:
            if self._member.failure is not None:
                raise self._member.failure
            latest = self._member.latest
            if latest is None or latest == self._latest:
                return frozenset(), frozenset()
            self._latest = latest
            self._details = decode_details(latest.data)
            shards = decode_assignment(latest.data)

        gained, lost = shards - self.shards, self.shards - shards
        self.shards = shards
        self._assigned = True
        return gained, lost

    def status_fields(self) -> dict[str, Any]:
        fields: dict[str, Any] = {"shards": len(self.shards), "shard_ranges": format_shard_ranges(self.shards)}
        if self._member is not None:
            generation = -1 if self._latest is None else self._latest.generation
            fields |= {"group": self._member.state, "generation": generation, "notices": self._list_notices()}
        return fields

    def _list_notices(self) -> list[Notice]:
        """Return a note if the bridges share partitions, with what would end that."""
        details = self._details
        if details is None or not details.is_shared:
            return []
        if details.recommended_partitions:
            advice = f"run `edgewater shards add-partitions {details.recommended_partitions}`"
        else:
            advice = "run fewer bridges, or give them more similar weights"
        text = f"the bridges share partitions, so each spends CPU on reading what the others write; {advice}"
        return [{"level": "note", "kind": "partitions", "name": "shared", "text": text}]

    def close(self) -> None:
        """Leave the group."""
        if self._member is not None and self._started:
            self._member.close()
