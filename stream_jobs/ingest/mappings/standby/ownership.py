"""Offer a service's mappings to the group, and give each the role that was elected.

Guarantees: a mapping that another service has too starts only while the group confirms this one as its owner. Without
that confirmation, HTTP and Kafka mappings stop. An open MQTT connection stays, because the broker closes it when
another owner connects. Any other mapping keeps running when the log is lost.

A standby follows the owner's record of each session, so it continues with the same client id, removes earlier filters,
and notices if the broker has lost the session.

A lone `edgewater up` elects only the mappings of Kafka. Its broker is its own, and an equal address or token does not
prove that another site has the same source. The hosts of a cluster also elect those of outside brokers; see
`placement.py`. A service without an elected mapping joins the group only in a cluster, to agree with the other hosts on
which sender has each device's name, and whose clock is right (`shared_owners.py`).
"""

import logging
import os
import time
from pathlib import Path

from edgewater.status.ingest import MappingStatus
from edgewater.status.notices import Notice
from stream_jobs.cluster.digests import PROJECT_LINK
from stream_jobs.cluster.hosts import FIRST_HOST, get_host_name, is_in_cluster, qualify_name
from stream_jobs.failover import LinkWatchdog
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.placement import Placement, place_mapping
from stream_jobs.ingest.mappings.settings import NAME_DEFAULT, MappingSettings
from stream_jobs.ingest.mappings.source import Role
from stream_jobs.ingest.mappings.sources import MappingSources
from stream_jobs.shared_status.stack_id import get_stack_id

from .conflicts import describe_namesakes
from .election import Claim, Election, Offer
from .group import MappingGroup
from .links import SERVICE_LINKS, MappingLinks
from .shared_owners import SharedOwners
from .source_ids import compute_source_ids, read_network_id

_log = logging.getLogger(__name__)

FIRST_OWNER_WAIT_S = 60.0
"""How long a further host leaves a session that it does not know to the first host, which may not have joined yet."""


class MappingOwnership:
    """The roles of one service. Only its main loop calls these methods."""

    def __init__(self, settings: MappingSettings, sources: MappingSources) -> None:
        self._settings = settings
        self._sources = sources
        self._is_under_up = bool(get_stack_id())
        self._is_in_cluster = is_in_cluster()
        self._host = get_host_name()
        self._service = qualify_name(settings.name)
        self._placements: dict[str, Placement] = {}
        """The placement of each mapping in a cluster. Without a cluster, it is empty."""
        self._placed: list[Mapping] = []
        self._unknown_since_s: dict[str, float] = {}
        """When a further host began to offer each mapping whose sessions it does not know."""
        self._shared_owners = SharedOwners(sources.owner_file.owners)
        self._adopted: Election | None = None
        self._links = MappingLinks()
        self._watchdog = LinkWatchdog(self._links.measure_failures)
        self._group = MappingGroup(settings, self._watchdog)
        self._network_id = read_network_id()
        self._partners: dict[str, Offer] = {}
        self._partner_file = Path(settings.run_dir, settings.partner_file_name) if settings.run_dir else None
        self.has_had_partner = self._partner_file is not None and os.path.exists(self._partner_file)
        self._assumes_no_partner = False
        self._owners: dict[str, str | None] = {}
        """The member that was last elected for each mapping."""
        self.source_ids: dict[str, tuple[str, ...]] = {}
        """The ids of each mapping's source, also if it is not elected."""

    @property
    def may_share_sessions(self) -> bool:
        """Return True if another mapping service may take over this one's MQTT sessions."""
        return self._is_in_cluster or (self.has_had_partner and not self._is_under_up)

    def tick(self, *, is_log_ready: bool) -> None:
        """Follow the group, and start or stop the sources whose role has changed."""
        sources = self._sources
        self._place_mappings()
        elected = {mapping.name for mapping in sources.mappings if self._is_elected(mapping)}
        failing_links = set[str]()
        for source in sources:
            failing_links |= source.check_links(elected, has_partner=bool(self._partners))
        self._links.tick(failing_links, is_log_ready=is_log_ready)
        if self._partners and not self._group.is_confirmed:
            # Otherwise an outage for all would make the owner yield to whichever service recovers first.
            self._links.restart_timers()
        if not is_log_ready and not self.has_had_partner:
            # Nobody can be asked. A service with a name of its own may be a new standby, so it has to wait.
            self._assumes_no_partner = self._settings.name == NAME_DEFAULT and not self._is_in_cluster

        all_claims = {mapping.name: self._make_claim(mapping) for mapping in sources.mappings}
        self.source_ids = {name: claim.source_ids for name, claim in all_claims.items()}
        claims = tuple(claim for name, claim in all_claims.items() if name in elected)
        self._time_unknown_sessions(claims, is_log_ready=is_log_ready)
        self._shared_owners.update(time.monotonic())
        self._group.is_needed_for_names = self._is_in_cluster and any(
            mapping.has_owners or mapping.judges_clocks for mapping in sources.mappings
        )
        self._update_offer(claims)
        self._group.tick(is_log_ready=is_log_ready)
        self._adopt_device_owners()
        self._partners = self._group.list_partners()
        if self._partners and not self.has_had_partner:
            self._remember_partner()
        self._owners = {claim.name: self._find_owner(claim) for claim in claims}
        self._update_offer(claims)

        roles = {claim.name: self._decide_role(claim) for claim in claims}
        for name, role in roles.items():
            if role is not sources.get_role(name) and (self._partners or sources.get_role(name) is Role.STANDBY):
                _log.info("mapping %s: the role of this service is now %s", name, role.value)
        fixed_roles = {name: Role.STANDBY if self._is_left_to_first(name) else Role.OWNER for name in all_claims}
        sources.set_roles(fixed_roles | roles)
        for claim in claims:
            self._follow_sessions(claim)
        if not self._is_under_up:
            self._route_http(claims)

    def close(self) -> None:
        """Hand over. Call this after the sources are closed."""
        self._group.close()

    def _adopt_device_owners(self) -> None:
        election = self._group.election
        if election is not None and election is not self._adopted:
            self._adopted = election
            if len(election.offers) > 1:  # A lone service's offer may have names that it has freed since.
                self._sources.owner_file.owners.adopt(election.device_owners)
                self._sources.owner_file.owners.verdicts.adopt(election.time_verdicts)

    def _place_mappings(self) -> None:
        if self._is_in_cluster and (mappings := self._sources.mappings) != self._placed:
            urls = self._settings.mqtt, self._settings.embedded_mqtt
            self._placements = {mapping.name: place_mapping(mapping, *urls) for mapping in mappings}
            self._placed = mappings

    def _is_left_to_first(self, name: str) -> bool:
        return self._host != FIRST_HOST and self._placements[name] is Placement.FIRST_HOST

    def _is_elected(self, mapping: Mapping) -> bool:
        if self._is_left_to_first(mapping.name):
            return False
        if not self._is_under_up or mapping.source_kind == "kafka":
            return True
        return self._placements.get(mapping.name) is Placement.ELECTED

    def _time_unknown_sessions(self, claims: tuple[Claim, ...], *, is_log_ready: bool) -> None:
        if self._host == FIRST_HOST:
            return
        now_s = time.monotonic()
        earlier = self._unknown_since_s if is_log_ready else {}
        names = [claim.name for claim in claims if not claim.knows_sessions]
        self._unknown_since_s = {name: earlier.get(name, now_s) for name in names}

    def _awaits_first_owner(self, claim: Claim) -> bool:
        """Return True if the first host may still hold the mapping's session, as it did before there was a cluster."""
        since_s = self._unknown_since_s.get(claim.name)
        if since_s is None or time.monotonic() - since_s >= FIRST_OWNER_WAIT_S:
            return False
        # Another new host is no better informed. The first host's service has an unqualified name.
        informed = [
            rival.knows_sessions or offer.service == self._settings.name
            for offer in self._partners.values()
            if (rival := offer.find_rival(claim))
        ]
        return not any(informed)

    def _remember_partner(self) -> None:
        self.has_had_partner = True
        self._assumes_no_partner = False
        if self._partner_file is not None:
            try:
                self._partner_file.touch()
            except OSError as error:
                _log.warning("%s; if this service restarts without the log, it may take its partner's sessions", error)

    def _make_claim(self, mapping: Mapping) -> Claim:
        origin = self._sources.get_source(mapping.name).describe_input(mapping)
        site = self._settings.site
        if self._placements.get(mapping.name) is Placement.EVERY_HOST:
            site = f"{get_stack_id()} {self._host}"  # No other host can stand in for this one.
        source_ids = compute_source_ids(
            mapping, brokers=origin.brokers, tokens=origin.tokens, site=site, network_id=self._network_id
        )
        if self._is_left_to_first(mapping.name):
            source_ids = ()  # Only the first host can compute them.
        return Claim(
            mapping.name,
            self._sources.former_names[mapping.name],
            is_http=bool(mapping.http_token),
            links=(*SERVICE_LINKS, *origin.links),
            sessions=origin.sessions,
            brokers=tuple(sorted(origin.brokers)),
            source_ids=source_ids,
        )

    def _update_offer(self, claims: tuple[Claim, ...]) -> None:
        group = self._group
        owned = tuple(claim.name for claim in claims if self._find_owner(claim) == group.member)
        relay_address = next((source.relay_address for source in self._sources if source.relay_address), None)
        group.offer = Offer(
            self._service,
            claims,
            owned,
            group.generation,
            relay_address=relay_address,
            device_owners=self._shared_owners.offered,
            time_verdicts=self._shared_owners.offered_verdicts,
        )

    def _find_owner(self, claim: Claim) -> str | None:
        member = self._group.member
        election = self._group.election
        if self._awaits_first_owner(claim):
            return None
        if election is None:
            may_run_alone = self._host == FIRST_HOST and (self._group.problem or self._assumes_no_partner)
            return member if may_run_alone else None

        offered = election.offers.get(member, Offer("")).find_rival(claim)
        if offered is None:
            # The mapping was saved since the election. A partner is probably loading it too.
            return None if self._group.list_partners() else member

        # The earlier owner may still have its MQTT connection, and a takeover would lose or repeat messages.
        earlier_owner = self._owners.get(claim.name)
        if claim.sessions and earlier_owner and self._group.may_return(earlier_owner):
            return earlier_owner
        return election.owners[member][offered.name]

    def _is_shared(self, claim: Claim) -> bool:
        return any(offer.find_rival(claim) for offer in self._partners.values())

    def _decide_role(self, claim: Claim) -> Role:
        owner = self._owners[claim.name]
        if owner is None or (self._is_shared(claim) and not self._group.is_confirmed):
            return Role.UNDECIDED
        return Role.OWNER if owner == self._group.member else Role.STANDBY

    def _get_owning_partner(self, claim: Claim) -> Offer | None:
        return self._partners.get(self._owners[claim.name] or "")

    def _get_owners_claim(self, claim: Claim) -> Claim | None:
        owner = self._get_owning_partner(claim)
        return None if owner is None else owner.find_rival(claim)

    def _follow_sessions(self, claim: Claim) -> None:
        if (owners_claim := self._get_owners_claim(claim)) is None:
            return
        records = owners_claim.sessions
        if len(records) == len(claim.sessions) == 1:  # The owner may have another address for the same broker.
            records = dict(zip(claim.sessions, records.values(), strict=True))
        self._sources.get_source(claim.name).follow_owner(claim.name, records)

    def _route_http(self, claims: tuple[Claim, ...]) -> None:
        owners = [self._get_owning_partner(claim) for claim in claims if claim.is_http]
        addresses = {owner.relay_address if owner else None for owner in owners}
        partner_hosts = frozenset(offer.relay_address[0] for offer in self._partners.values() if offer.relay_address)
        owner_address = addresses.pop() if len(addresses) == 1 else None
        for source in self._sources:
            source.set_relay(owner_address, partner_hosts)

    def add_to_status(self, status: MappingStatus) -> None:
        """Add the roles of the mappings that other services have too, and what stands in the way of a takeover."""
        claims = {claim.name: claim for claim in self._group.offer.claims}
        for entry in status.mappings:
            name = entry["mapping"]
            if name in self.source_ids:
                entry["source_ids"] = self.source_ids[name]
            role = self._sources.get_role(name)
            if role is not Role.OWNER or (name in claims and self._is_shared(claims[name])):
                entry["role"] = role.value
            if role is Role.UNDECIDED and status.log == "connected" and not status.waiting_for:
                status.waiting_for = f"the election of an owner for mapping {name}"
        if self._partners:
            # The worker reports a project that differs, as one problem for the host.
            status.broken_links = tuple(link for link in self._watchdog.check().broken if link != PROJECT_LINK)

        status.notices = [*status.notices, *self._list_notices()]

    def _list_notices(self) -> list[Notice]:
        service = self._service
        notices = []
        if self._group.problem:
            text = f"{service} can neither have nor be a standby: {self._group.problem}"
            is_needed = self._is_in_cluster or not self._is_under_up
            notices.append(Notice(level="warning" if is_needed else "note", kind="standby", name=service, text=text))

        if not self._settings.site:  # With the setting, nothing was guessed.
            election = self._group.election or Election()
            others = [offer for member, offer in election.offers.items() if member != self._group.member]
            for claim in self._group.offer.claims:
                notices += describe_namesakes(service, claim, others)
        return notices
