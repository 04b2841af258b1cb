"""Take part in the consumer group in which all mapping services of a log elect the owners.

Guarantees: a service that the group refuses, or does not admit within JOIN_TIMEOUT_S although the log works, has a
`problem`. It then runs all its mappings, so that a lone service does not depend on the group.
"""

import hashlib
import logging
import os
import secrets
import socket
import time
from collections.abc import Mapping

import msgspec

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.topics import LOG_SHARDS
from stream_jobs.cluster.hosts import qualify_name
from stream_jobs.failover import LinkWatchdog
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.kafka.client import Assignor, GroupAssignment, GroupMembership, MemberSettings
from stream_jobs.kafka.client.acls import MAPPINGS_GROUP
from stream_jobs.kafka.client.group_lease import GroupLease

from .election import Election, Offer, elect_owners

_log = logging.getLogger(__name__)

SESSION_TIMEOUT_S = 6.0
"""The shortest that Kafka allows by default."""
JOIN_TIMEOUT_S = 30.0
RETURN_TIMEOUT_S = 15.0
"""How much later than another a member may return after an outage of the log. Their retries are not in step."""
_REFUSED_RETRY_S = 60.0


class MappingGroup:
    """The main loop keeps `offer` current and calls `tick()`. `election` is the latest result, if there is one."""

    def __init__(self, settings: MappingSettings, watchdog: LinkWatchdog) -> None:
        self._settings = settings
        self._watchdog = watchdog
        self._membership: GroupMembership | None = None
        self._lease: GroupLease | None = None
        self._latest: tuple[int, Election | None] = (0, None)
        self._waiting_since_s = 0.0
        self._all_back_by_s = 0.0
        self.member = _choose_member_name(settings)
        self.offer = Offer(qualify_name(settings.name))
        self.election: Election | None = None
        self.generation = 0
        self.problem = ""
        self.is_needed_for_names = False
        """Whether to join even without a claim, to share the owners of device names and the verdicts on clocks."""

    @property
    def is_confirmed(self) -> bool:
        """True if `election` is known to be in force. This is kept current only for a service that has partners."""
        return self._lease is not None and self._lease.is_held

    def may_return(self, member: str) -> bool:
        """Return True if `member` is missing from the election, perhaps only because the log has just been down."""
        is_missing = self.election is not None and member not in self.election.offers
        return is_missing and time.monotonic() < self._all_back_by_s

    def list_partners(self) -> dict[str, Offer]:
        """Return the other members that have any mapping of this one."""
        election = self.election or Election()
        partners = {}
        for member, offer in election.offers.items():
            shares_mapping = any(map(offer.find_rival, self.offer.claims))
            if member != self.member and shares_mapping:
                partners[member] = offer
        return partners

    def tick(self, *, is_log_ready: bool) -> None:
        """Join once the log has its topics and there is a claim, and take the latest result. It does not block."""
        self._note_outage()
        self.generation, self.election = self._latest
        if self._lease is not None and self.election is not None and len(self.election.offers) > 1:
            self._lease.start()

        membership = self._membership
        waited_s = time.monotonic() - self._waiting_since_s
        if not is_log_ready:
            self._waiting_since_s = time.monotonic()
        elif membership is None:
            if self.offer.claims or self.is_needed_for_names:
                self._join()
        elif membership.state == "fenced":  # A service on another machine has the same host name and run directory.
            self.member = secrets.token_hex(8)
            self._latest = (0, None)
            self.election = None
            self._join()
        elif membership.failure is not None:
            self.problem = str(membership.failure)
            if waited_s > _REFUSED_RETRY_S:
                self._join()
        elif membership.latest is not None and self.election is not None:
            self.problem = ""
        elif waited_s > JOIN_TIMEOUT_S:
            self.problem = f"the log has not let it join group {MAPPINGS_GROUP}"

    def close(self) -> None:
        """Leave the group, so that a standby takes over at once."""
        if self._lease is not None:
            self._lease.close()
        if self._membership is not None:
            self._membership.close()

    def _join(self) -> None:
        self.close()
        settings = MemberSettings(
            connection=self._settings.log_connection,
            client_id=f"edgewater-{qualify_name(self._settings.name)}",
            group=MAPPINGS_GROUP,
            topic=LOG_SHARDS,
            name=self.member,
            session_timeout_s=SESSION_TIMEOUT_S,
        )
        assignor = Assignor("edgewater-mappings", self._encode_offer, _assign_owners)
        self._lease = GroupLease(settings)
        self._membership = GroupMembership(settings, assignor, self._take_assignment, needs_rejoin=self._needs_rejoin)
        self._waiting_since_s = time.monotonic()
        self._membership.start()

    # The group's threads call the following methods, also while the main loop hangs.

    def _note_outage(self) -> None:
        _, election = self._latest
        if election is not None and len(election.offers) > 1 and not self.is_confirmed:
            self._all_back_by_s = time.monotonic() + RETURN_TIMEOUT_S

    def _encode_offer(self) -> bytes:
        offer = self.offer
        nonce = offer.hash_claims() + secrets.token_hex(4)
        return msgspec.json.encode(msgspec.structs.replace(offer, report=self._watchdog.announce(), nonce=nonce))

    def _take_assignment(self) -> None:
        assert self._membership is not None
        assert self._lease is not None
        if self._membership.failure is not None or self._membership.latest is None:
            return

        self._note_outage()
        generation, assignment = self._membership.latest
        try:
            self._latest = generation, msgspec.json.decode(assignment, type=prepare_type(Election))
        except DECODE_ERRORS as error:
            _log.warning("the assignment of group %s cannot be read (%s); asking for another", MAPPINGS_GROUP, error)
            self._membership.outdated = GroupAssignment(generation, assignment)
        else:
            self._lease.note_assignment(assignment)

    def _needs_rejoin(self) -> bool:
        report = self._watchdog.check()
        _, election = self._latest
        if election is None or election.offers.keys() == {self.member}:
            return False  # When another member joins, all send new offers.

        # After a quick restart, the group still has the offer of the previous process.
        sent = election.offers.get(self.member, Offer(""))
        offer = self.offer
        has_new_claims = not sent.nonce.startswith(offer.hash_claims())
        if has_new_claims or (sent.relay_address, sent.report.broken) != (offer.relay_address, report.broken):
            return True
        is_awaited = any(other.report.broken for other in election.offers.values())
        return self._watchdog.needs_rejoin(is_awaited=is_awaited)


def _choose_member_name(settings: MappingSettings) -> str:
    """Return a name that survives a restart, so that a killed service need not wait for its own session to time out."""
    if not settings.run_dir:
        return secrets.token_hex(8)
    place = (socket.gethostname(), os.path.abspath(settings.run_dir), qualify_name(settings.name))
    return hashlib.sha256(repr(place).encode()).hexdigest()[:16]


def _assign_owners(members: Mapping[str, bytes]) -> dict[str, bytes]:
    offers = {}
    for member, metadata in members.items():
        try:
            offers[member] = msgspec.json.decode(metadata, type=prepare_type(Offer))
        except DECODE_ERRORS as error:
            _log.warning("member %s of group %s gets no mapping: %s", member, MAPPINGS_GROUP, error)
    return dict.fromkeys(members, msgspec.json.encode(elect_owners(offers)))
