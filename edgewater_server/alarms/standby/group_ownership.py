"""Choose the owner among the alarm services of a cluster, with a consumer group.

The first name is the owner, but a service that cannot work is passed over by the rule of `stream_jobs/failover.py`. A
member's rank is in its name:

    twenty zeros           a cluster's first host
    the time of applying   a separate service, which so takes nothing away from one that works
    further                a further host
    waiting                a first host that lacks a link, or has failed lately (see `preference.py`)

The hosts' clocks may differ, so the last two have no seniority. Among them, the present owner stays.

Guarantees: the last assignment stays in force while the log is unreachable. A service that gets none within
JOIN_TIMEOUT_S, or is refused, is an owner until it gets one. But one that has stood back knows of another service,
which it would fence again. It stands by until the group answers, or for _REFUSED_RETRY_S if the group refuses it.
A further host of a cluster is the owner only if the group has chosen it, because the first host may be one too.
"""

import json
import secrets
import time
from collections.abc import Mapping

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.topics import LOG_SHARDS
from stream_jobs.cluster.hosts import FIRST_HOST, get_host_name, qualify_name
from stream_jobs.failover import LinkReport, LinkWatchdog, decode_report, select_able_members
from stream_jobs.group_lake import GroupLake, OtherLakeError, find_refusals
from stream_jobs.kafka.client import ALARMS_GROUP, Assignor, GroupMembership, MemberSettings
from stream_jobs.kafka.connection import KafkaConnection

from .links import AlarmLinks
from .ownership import Role
from .preference import FirstHostPreference, is_first_of_cluster

SESSION_TIMEOUT_S = 6.0
"""The shortest that Kafka allows by default."""
JOIN_TIMEOUT_S = 15.0
"""Joining may have to wait until the session of a killed member has timed out."""
_REFUSED_RETRY_S = 60.0

_ALONE = b"alone"
_OWNER = b"owner"
_STANDBY = b"standby"
_REFUSED = b"refused: "

_PREFERRED_RANK = "0" * 20
_FURTHER_RANK = "further"
_WAITING_RANK = "waiting"


class _Metadata(msgspec.Struct):
    """What a member says besides its links and its lake."""

    is_owner: bool = False


def _is_present_owner(data: bytes) -> bool:
    try:
        return msgspec.json.decode(data, type=prepare_type(_Metadata)).is_owner
    except DECODE_ERRORS:
        return False


def _choose_owner(members: Mapping[str, bytes]) -> str:
    able = select_able_members({name: decode_report(data) for name, data in members.items()})
    first = min(able)
    if not first.startswith((_FURTHER_RANK, _WAITING_RANK)):
        return first
    return min((name for name in able if _is_present_owner(members[name])), default=first)


def _assign_roles(members: Mapping[str, bytes]) -> dict[str, bytes]:
    refusals = {name: _REFUSED + reason.encode() for name, reason in find_refusals(members).items()}
    members = {name: data for name, data in members.items() if name not in refusals}
    roles = dict.fromkeys(members, _STANDBY)
    roles[_choose_owner(members)] = _OWNER if len(members) > 1 else _ALONE
    return roles | refusals


class GroupOwnership:
    """An `Ownership` through the log at `connection`. Without `links`, the service never yields.

    A cluster's first host needs `preference` to take the alarms back.
    `claim()` raises OtherLakeError if the group refuses `lake`.
    """

    def __init__(
        self,
        connection: KafkaConnection,
        links: AlarmLinks | None = None,
        lake: GroupLake | None = None,
        preference: FirstHostPreference | None = None,
    ) -> None:
        self._preference = preference
        self._lake = lake
        self._links = links
        self._watchdog = LinkWatchdog(self._measure_failures)
        self._connection = connection
        self._member: GroupMembership | None = None
        self._joined_s = 0.0
        self._stood_back_s: float | None = None
        self._is_first_host = get_host_name() == FIRST_HOST
        self._rank = ""
        self._assignment = b""
        self.displaces_owner = False
        self.problem = ""

    @property
    def _may_start_alone(self) -> bool:
        return self._is_first_host and self._stood_back_s is None

    @property
    def is_standby(self) -> bool:
        return self._get_latest_assignment() not in (_OWNER, _ALONE) and not self.problem

    def _get_latest_assignment(self) -> bytes:
        member = self._member
        if member is None or (latest := member.latest) is None:
            return b""
        return latest.data

    def _measure_failures(self) -> dict[str, float]:
        if self._links is None:
            return {}
        return self._links.measure_failures(has_partner=self._get_latest_assignment() in (_OWNER, _STANDBY))

    def claim(self) -> Role:
        if self._should_apply_again():
            self.release()  # A member cannot change its name.

        role = self._read_role()
        if role is Role.OWNER and self._preference is not None:
            self._preference.note_ownership()
        return role

    def _should_apply_again(self) -> bool:
        """Return True for a first host that stands by under a lower rank than it may have now."""
        has_stood_by = self._assignment == self._get_latest_assignment() == _STANDBY
        return has_stood_by and self._rank != _PREFERRED_RANK and self._is_preferred()

    def _is_preferred(self) -> bool:
        # The lake was opened at the start, and is probed while there is a partner.
        return self._preference is not None and self._preference.is_due and self._watchdog.check() == LinkReport()

    def _choose_rank(self) -> str:
        if not self._is_first_host:
            return _FURTHER_RANK
        if self._is_preferred():
            return _PREFERRED_RANK
        return _WAITING_RANK if is_first_of_cluster() else f"{time.time_ns():020d}"

    def _read_role(self) -> Role:
        member = self._member
        if member is None or (member.failure is not None and time.monotonic() > self._joined_s + _REFUSED_RETRY_S):
            member = self._member = self._join()

        if member.failure is not None:
            self._assignment = b""
            has_waited = self._stood_back_s is None or time.monotonic() > self._stood_back_s + _REFUSED_RETRY_S
            if has_waited and self._is_first_host:
                self.problem = str(member.failure)
        elif (latest := member.latest) is not None:
            self._check_admission(latest.data)
            if latest.data != self._assignment:
                self.displaces_owner = latest.data == _OWNER and not (self._assignment or self.problem)
            self._assignment = latest.data
            self.problem = ""
        elif self._may_start_alone and not self.problem and time.monotonic() > self._joined_s + JOIN_TIMEOUT_S:
            self.problem = f"the log at {self._connection.bootstrap_servers} has not let it join group {ALARMS_GROUP}"

        if self._assignment == _STANDBY:
            return Role.STANDBY
        if self._assignment or self.problem:
            return Role.OWNER
        return Role.UNDECIDED if self._may_start_alone else Role.STANDBY

    def _check_admission(self, assignment: bytes) -> None:
        if assignment.startswith(_REFUSED):
            raise OtherLakeError(assignment.removeprefix(_REFUSED).decode(errors="replace"))
        if self._lake is not None:
            self._lake.is_admitted = True

    def _encode_metadata(self) -> bytes:
        own = _Metadata(is_owner=self._get_latest_assignment() in (_OWNER, _ALONE))
        metadata = json.dumps(msgspec.to_builtins(self._watchdog.announce()) | msgspec.to_builtins(own)).encode()
        return metadata if self._lake is None else self._lake.add_to(metadata)

    def _join(self) -> GroupMembership:
        self._rank = self._choose_rank()
        settings = MemberSettings(
            connection=self._connection,
            client_id=qualify_name("edgewater-alarms"),
            group=ALARMS_GROUP,
            topic=LOG_SHARDS,
            name=qualify_name(f"{self._rank}-{secrets.token_hex(4)}"),
            session_timeout_s=SESSION_TIMEOUT_S,
        )
        member = GroupMembership(
            settings,
            Assignor("edgewater-links", self._encode_metadata, _assign_roles),
            changed=lambda: None,
            needs_rejoin=self._watchdog.needs_rejoin,
        )
        member.start()
        self._joined_s = time.monotonic()
        return member

    def release(self) -> None:
        if self._member is not None:
            self._member.close()
        self._member = None
        if self._preference is not None:
            self._preference.note_release()
        self._stood_back_s = time.monotonic()
        self._assignment = b""
        self.displaces_owner = False
        self.problem = ""
