"""Find the problems of a cluster's hosts: one that is away, a cut link, a wrong clock, and no contact with the CA.

Each has the same key from every host, so that it keeps its alarm when another host takes the alarms over.
"""

from collections.abc import Iterable, Iterator

from edgewater.status.conditions import Condition
from edgewater.status.ingest import BridgeStatus
from edgewater.status.services import CaStatus, UpStatus
from edgewater.text.units import format_duration
from stream_jobs.cluster.hosts import FIRST_HOST, qualify_name
from stream_jobs.shared_status.records import ROSTER_WINDOW_S

from .host_view import ClockOffset, HostState, HostView
from .observation import StackObservation

_LINK_GRACE_S = 10.0
"""A link counts as cut only if its other end is still heard this much later, and has had this long to accept it."""
_CA_GRACE_S = 35.0
"""A host asks the CA every 10 s."""
_CLOCK_DIFFERENCE_MAX_S = 2.0
_FIRST_HOST_ONLY = "the console, the CA (enrolling, renewing and revoking), deployments, backups and the local agent"


def add_host_problems(observation: StackObservation, conditions: list[Condition]) -> list[Condition]:
    """Return the problems of the hosts, followed by those `conditions` that they do not explain."""
    hosts = observation.hosts
    if not hosts or (observation.cluster is not None and observation.cluster.problem):
        return conditions

    away = [host for host in hosts if host.state.is_away]
    links, explained = _find_cut_links(observation)
    starting_parts = {name for host in away for name in host.services}
    is_rebalancing = any(
        host.state is HostState.STARTING or host.is_being_taken_over(observation.at_s) for host in away
    )

    def is_explained(condition: Condition) -> bool:
        if condition.cause == "missing":
            return is_rebalancing
        is_starting = condition.kind == "service" and condition.part in starting_parts
        return is_starting or condition.key in explained

    return [
        *(_describe_absence(host, observation.at_s) for host in away),
        *links,
        *_find_ca_problems(observation, links),
        *_find_wrong_clocks(hosts),
        *(condition for condition in conditions if not is_explained(condition)),
    ]


def _make_problem(host: HostView, text: str, cause: str, since: float | None) -> Condition:
    return Condition("", f"host {host.name}", text, cause, kind="host", name=host.name, since=since)


def _describe_absence(host: HostView, now_s: float) -> Condition:
    """A host that is lost or stopped and then starts again has one problem throughout."""
    if host.state is HostState.STARTING:
        return _make_problem(host, "is starting", "away", None)

    if host.heard_at is None:
        is_new = now_s - host.entry.joined_s < ROSTER_WINDOW_S
        text = "is lost: it has not been heard from " + ("since it joined" if is_new else "for over a day")
    elif host.state is HostState.STOPPED:
        text = f"has ended: {host.failure}" if host.failure else "is stopped"
    else:
        text = f"is lost: it was last heard from {format_duration(now_s - host.heard_at)} ago"

    text += "; any messages of sensors that are left in its journal are stored when it returns"
    if host.is_first:
        text += f"; until then, {_FIRST_HOST_ONLY} are unavailable"
        remedy = "replace it with `edgewater restore`"
    else:
        remedy = f"run `edgewater ca revoke host:{host.name}` on the first host"
    action = "start `edgewater up` there" if host.state is HostState.STOPPED else "check its `up` and its network"
    return _make_problem(host, f"{text}; {action}, or if it is gone for good, {remedy}", "away", host.heard_at)


def _find_cut_links(observation: StackObservation) -> tuple[list[Condition], set[str]]:
    """Return a problem for each pair of hosts, and the keys of the bridges' own problems with other hosts' brokers."""
    running = {host.name: host for host in observation.hosts if not host.state.is_away}
    links: dict[str, Condition] = {}
    explained = set()
    for source in running:
        part = qualify_name("bridge", source)
        bridge = observation.select_alive(BridgeStatus).get(part, BridgeStatus())
        for broker in bridge.brokers:
            target = running.get(broker.get("host", ""))
            if target is None or target.name == source or broker["state"] == "connected":
                continue
            if broker["state"] == "paused":
                continue  # The bridge has stopped reading, which its own problem says.

            own = bridge.add_start(Condition(part, "", "", f"broker-{broker['broker']}"))
            explained.add(own.key)
            if _is_link_cut(observation, target, own.since or bridge.at):
                name = "/".join(sorted((source, target.name)))
                text = (
                    f"cannot reach host {target.name}: its broker {broker['broker']} is {broker['state']}, although "
                    "both hosts run; some agents may keep their rows meanwhile; check the network between the two"
                )
                link = Condition("", f"host {source}", text, "cut", kind="link", name=name, since=own.since)
                links.setdefault(name, link)
    return [*links.values()], explained


def _is_link_cut(observation: StackObservation, target: HostView, since_s: float) -> bool:
    """Return False if the other host may be about to count as lost, or if its broker is the problem."""
    name = qualify_name("mqtt", target.name)
    if (broker := observation.files.get(name)) is not None:
        if not observation.alive.get(name):
            return False
        return broker.at > max(since_s, broker.started_at or 0.0) + _LINK_GRACE_S
    return (target.heard_at or 0.0) > since_s + _LINK_GRACE_S


def _find_wrong_clocks(hosts: Iterable[HostView]) -> Iterator[Condition]:
    """Compare the hosts with each other, because the log's clock may be the wrong one. It only decides a tie."""
    running = {host.name: host for host in hosts if not host.state.is_away}
    offsets = {name: offset for name, host in running.items() if (offset := _measure_clock(host)) is not None}

    def list_differing(name: str) -> list[str]:
        return [other for other in offsets if _measure_gap_s(offsets[name], offsets[other]) > _CLOCK_DIFFERENCE_MAX_S]

    if not offsets:
        return
    reference = min(offsets, key=lambda name: (len(list_differing(name)), abs(offsets[name].low_s)))
    for name in list_differing(reference):
        gap = format_duration(_measure_gap_s(offsets[name], offsets[reference]))
        direction = "behind" if offsets[name].low_s > offsets[reference].low_s else "ahead of"
        text = (
            f"has a clock that is {gap} {direction} that of host {reference}, so readings may get wrong times, and "
            "controls may refuse every value but Off; synchronize the clocks of all hosts, for example with chrony"
        )
        yield _make_problem(running[name], text, "clock", None)


def _measure_clock(host: HostView) -> ClockOffset | None:
    offsets = [item.clock_offset for item in host.services.values() if item.is_alive and item.clock_offset is not None]
    if not offsets:
        return None
    return ClockOffset(min(offset.low_s for offset in offsets), max(offset.high_s for offset in offsets))


def _measure_gap_s(first: ClockOffset, second: ClockOffset) -> float:
    """Return the difference that two clocks have had throughout. It is negative if they may have agreed."""
    return max(first.low_s - second.high_s, second.low_s - first.high_s)


def _find_ca_problems(observation: StackObservation, links: Iterable[Condition]) -> Iterator[Condition]:
    """While the CA does not run, that is the problem."""
    ca = observation.select_alive(CaStatus).get("ca")
    if ca is None or observation.membership is None or ca.at - (ca.started_at or 0.0) < _CA_GRACE_S:
        return

    running = [host for host in observation.hosts if not host.state.is_away and not host.is_first]
    failures = {host.name: _find_ca_failure(observation, host, ca) for host in running}
    # A further host's copy of the list is only as new as its own last contact.
    is_list_current = not failures.get(observation.membership.cluster.own_name)
    is_overdue = is_list_current and observation.at_s - observation.membership.changed_at > _CA_GRACE_S
    cut = {link.name for link in links}

    for host in running:
        failure = failures[host.name]
        is_behind = is_overdue and not host.entry.is_up_to_date
        if is_behind:
            text = "has not fetched the CA's last change, so it may admit what was revoked and refuse what is new"
            text += f": {failure}" if failure else "; see the output of its `up`"
            yield _make_problem(host, text, "ca", None)
        elif failure and "/".join(sorted((FIRST_HOST, host.name))) not in cut:
            text = f"cannot reach the CA, so it learns of no revocations and no new passwords: {failure}"
            yield _make_problem(host, text, "ca", None)


def _find_ca_failure(observation: StackObservation, host: HostView, ca: CaStatus) -> str:
    up = observation.get_status(qualify_name("up", host.name), UpStatus)
    if up is None or up.host_sync is None:
        return ""
    # The CA's own status must be that new too, or the first host may be about to count as lost.
    failing_s = min(up.at, ca.at) - (up.host_sync["contact_at"] or up.started_at or 0.0)
    return up.host_sync["error"] if failing_s > _CA_GRACE_S else ""
