"""Choose an owner for each mapping from the offers of the mapping services. No I/O.

An owner keeps its mapping until it leaves the group, or yields by the rule in `stream_jobs/failover.py`. HTTP mappings
share a port, so they gather at one service.

Services load a saved file at different times. Claims therefore compete if they have any name in common, including the
names from before a rename. Mappings that read different sources are independent, whatever their names.
"""

import hashlib
from collections.abc import Mapping

import msgspec

from stream_jobs.failover import LinkReport, select_able_members
from stream_jobs.ingest.mappings.decoding.device_owners import DeviceOwner
from stream_jobs.ingest.mappings.decoding.time_verdicts import TimeVerdict
from stream_jobs.ingest.mappings.subscription_record import SubscriptionRecord

from .shared_owners import select_shared, select_shared_verdicts


class Claim(msgspec.Struct, frozen=True, omit_defaults=True):
    """A mapping that a service can run. `sessions` has what the service knows of its session at each broker."""

    name: str
    former_names: tuple[str, ...] = ()
    is_http: bool = False
    links: tuple[str, ...] = ()
    sessions: dict[str, SubscriptionRecord] = {}
    brokers: tuple[str, ...] = ()
    """The addresses of its MQTT brokers, or of its Kafka if that is not the log."""
    source_ids: tuple[str, ...] = ()
    """See `source_ids.py`. Version 0.4 sends none, and drops those of all members while it leads the group."""

    @property
    def knows_sessions(self) -> bool:
        """False until the service has subscribed at its MQTT brokers, or has followed an owner that has."""
        return not self.sessions or any(record.filters for record in self.sessions.values())

    def competes_with(self, other: Claim) -> bool:
        if {self.name, *self.former_names}.isdisjoint((other.name, *other.former_names)):
            return False
        if self.source_ids and other.source_ids:
            return not set(self.source_ids).isdisjoint(other.source_ids)
        if self.brokers and other.brokers:
            return not set(self.brokers).isdisjoint(other.brokers)
        return True  # Nothing shows that their sources differ.


class Offer(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member's metadata. `owned` are the mappings that it had in the group's generation `generation`."""

    service: str
    claims: tuple[Claim, ...] = ()
    owned: tuple[str, ...] = ()
    generation: int = 0
    report: LinkReport = LinkReport()
    relay_address: tuple[str, int] | None = None
    device_owners: tuple[DeviceOwner, ...] = ()
    """See `shared_owners.py`."""
    nonce: str = ""
    """It differs at each join, because Kafka rebalances only if a follower's metadata has changed.

    It begins with `hash_claims()`, by which a member recognizes its claims after an older leader has dropped fields.
    """
    time_verdicts: tuple[TimeVerdict, ...] = ()

    def hash_claims(self) -> str:
        claims = msgspec.json.encode((*self.claims, *self.device_owners, *self.time_verdicts), order="deterministic")
        return hashlib.sha256(claims).hexdigest()[:16]

    def find_rival(self, claim: Claim) -> Claim | None:
        """Return this member's claim to the same mapping, preferring one of the same name."""
        rivals = [other for other in self.claims if other.competes_with(claim)]
        return min(rivals, key=lambda other: other.name != claim.name, default=None)


class Election(msgspec.Struct, frozen=True):
    """The assignment that all members get. For each member, `owners` names the member that runs each of its claims."""

    offers: dict[str, Offer] = {}
    owners: dict[str, dict[str, str]] = {}
    device_owners: tuple[DeviceOwner, ...] = ()
    """Those of all members. They are removed from `offers`, which would repeat them."""
    time_verdicts: tuple[TimeVerdict, ...] = ()


def elect_owners(offers: Mapping[str, Offer]) -> Election:
    candidates = [(member, claim) for member, offer in offers.items() for claim in offer.claims]
    candidates.sort(key=lambda candidate: _rank_candidate(offers, *candidate))

    owners: dict[str, dict[str, str]] = {member: {} for member in offers}
    winners: list[tuple[str, Claim]] = []
    for member, claim in candidates:
        owner = next((winner for winner, won in winners if winner != member and won.competes_with(claim)), member)
        owners[member][claim.name] = owner
        if owner == member:
            winners.append((member, claim))

    device_owners = select_shared(owner for offer in offers.values() for owner in offer.device_owners)
    verdicts = select_shared_verdicts(verdict for offer in offers.values() for verdict in offer.time_verdicts)
    short_offers = {
        member: msgspec.structs.replace(offer, device_owners=(), time_verdicts=()) for member, offer in offers.items()
    }
    return Election(short_offers, owners, device_owners, verdicts)


def _rank_candidate(offers: Mapping[str, Offer], member: str, claim: Claim) -> tuple[bool, int, int, bool, str]:
    """Return a key that sorts the best candidate first."""
    reports = {}
    for name, other in offers.items():
        if (rival := other.find_rival(claim)) is not None:
            reports[name] = _restrict_report(other.report, rival.links)
    must_yield = member not in select_able_members(reports)

    offer = offers[member]
    related = {other.name for other in offer.claims if other.is_http} if claim.is_http else {claim.name}
    owned_count = len(related.intersection(offer.owned))
    # A member that was cut off still takes itself for the owner, but in an older generation.
    owned_in = offer.generation if owned_count else -1
    return must_yield, -owned_in, -owned_count, not claim.knows_sessions, member


def _restrict_report(report: LinkReport, links: tuple[str, ...]) -> LinkReport:
    broken = tuple(link for link in report.broken if link in links)
    return LinkReport(broken, tuple(link for link in report.doubtful if link in links))
