"""Sort the services in `edgewater.status` by the hosts of a cluster, and decide which hosts are away. No I/O.

Every host sees the same names, so its own services get its name too, as in `bridge.b`. The services of a host that is
away, and the connections to its broker, are left out of the observation, so that they cause no problems of their own.
"""

import dataclasses
import itertools
import math
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec

from edgewater.status.base import Status
from edgewater.status.decoding import DEVICES_SUFFIX
from edgewater.status.ingest import BridgeStatus
from edgewater.status.services import UpStatus
from stream_jobs.cluster.hosts import Host, qualify_name
from stream_jobs.shared_status.records import HEARTBEAT_S

from .host_view import HostState, HostView, Membership, RemoteService
from .observation import StackObservation
from .remote_services import DOWN_AFTER_S

_LOST_AFTER_S = DOWN_AFTER_S - 1.5 * HEARTBEAT_S
"""Its services send at different moments, and the host must be lost before the first of them counts as down."""
_START_S = 120.0
"""After this long, the services of a host that is still starting show their own problems."""


class HostSelection(NamedTuple):
    """A `Selection`, with the hosts in `local`. `problem` says why the other hosts' state is unknown, or is ""."""

    local: StackObservation
    remote: dict[str, RemoteService]
    problem: str


def select_hosts(
    local: StackObservation, membership: Membership, services: Collection[RemoteService], problem: str
) -> HostSelection | None:
    """Return what an observation consists of, or None if nothing is known to run. `problem` is that of the log."""
    cluster = membership.cluster
    own_up = local.get_running_up()
    by_host = _group_by_host(services, cluster.own_name, local.get_status("up", UpStatus))
    own_services = by_host[cluster.own_name]
    if own_up is None and (problem or not any(service.is_alive for service in services)):
        return None

    hosts = [_describe_host(host, by_host[host.name], local.at_s) for host in cluster.others]
    is_own_heard = _measure_quiet_s(own_services) < _LOST_AFTER_S - HEARTBEAT_S
    if own_up and own_up.state == "running" and not is_own_heard and all(host.state.is_away for host in hosts):
        problem = problem or "no status arrives in the log, not even that of this host"
    if problem:
        hosts = [host._replace(state=HostState.UNKNOWN) for host in hosts]
    hosts.append(_describe_own_host(local, membership, own_services))
    hosts.sort(key=lambda host: (not host.is_first, host.name))

    running = {host.name for host in hosts if not host.state.is_away}
    local = _qualify_files(local, cluster.own_name, own_services, running)
    remote = {name: item for host in hosts if not host.is_own for name, item in _select_present(host).items()}

    # Of a retired host nothing remains. One that has only just joined may be missing from this host's list.
    listed = {host.name for host in hosts}
    for host_name, strangers in by_host.items():
        for service in strangers if host_name not in listed else ():
            if service.is_alive or not host_name:
                names = (f"{service.name}~{number}" if number > 1 else service.name for number in itertools.count(1))
                remote[next(name for name in names if name not in remote and name not in local.files)] = service

    remote = {name: item._replace(status=_drop_brokers(item.status, running)) for name, item in remote.items()}
    return HostSelection(dataclasses.replace(local, hosts=tuple(hosts)), remote, problem)


def _group_by_host(
    services: Collection[RemoteService], own_name: str, own_up: UpStatus | None
) -> defaultdict[str, list[RemoteService]]:
    """A process that ended before the cluster began names no host, but its stack does. Other services are under ""."""
    hosts_by_stack = {service.stack_id: service.cluster_host for service in services if service.cluster_host}
    if own_up is not None and own_up.stack_id:
        hosts_by_stack[own_up.stack_id] = own_name

    by_host = defaultdict[str, list[RemoteService]](list)
    for service in services:
        by_host[service.cluster_host or hosts_by_stack.get(service.stack_id, "")].append(service)
    return by_host


def _measure_quiet_s(services: Collection[RemoteService]) -> float:
    return min((service.unheard_s for service in services if service.is_alive), default=math.inf)


def _describe_host(host: Host, services: Collection[RemoteService], now_s: float) -> HostView:
    by_name = {item.name: item for item in sorted(services, key=lambda item: (item.is_alive, -item.unheard_s))}
    latest = min(services, key=lambda service: service.unheard_s, default=None)
    if latest is None:
        state = HostState.STARTING if now_s - host.joined_s < _START_S else HostState.LOST
        return HostView(host, state, {})

    up = by_name.get(qualify_name("up", host.name))
    up_state = up.status.state if up is not None and up.unheard_s < latest.unheard_s + DOWN_AFTER_S else ""
    running_since = min((item.status.started_at or 0.0 for item in services if item.is_alive), default=0.0)
    if up_state in ("stopping", "stopped") or (not up_state and all(s.status.state == "stopped" for s in services)):
        state = HostState.STOPPED
    elif _measure_quiet_s(services) >= _LOST_AFTER_S:
        state = HostState.LOST
    elif up_state != "running" and now_s - running_since < _START_S:
        state = HostState.STARTING
    else:
        state = HostState.RUNNING
    return HostView(host, state, by_name, latest.release, max(service.status.at for service in services))


def _describe_own_host(
    local: StackObservation, membership: Membership, services: Collection[RemoteService]
) -> HostView:
    """The local status of `up` is newer than any record."""
    name = membership.cluster.own_name
    entry = next((host for host in membership.cluster.hosts if host.name == name), Host(name, ""))
    host = _describe_host(entry, services, local.at_s)._replace(is_own=True)
    if local.get_running_up() is not None:
        return host._replace(state=HostState.RUNNING, heard_at=local.at_s)

    up = local.get_status("up", UpStatus)
    if up is None:
        return host
    state = HostState.STOPPED if up.state == "stopped" else HostState.LOST
    return host._replace(state=state, heard_at=up.at, failure=up.failure)


def _qualify_files(
    local: StackObservation, own_name: str, own_services: Collection[RemoteService], running: Collection[str]
) -> StackObservation:
    """Rename the files of this host's services. The topic has the devices of those that it shows as alive."""
    shared = {service.name for service in own_services if service.is_alive}
    names = {}
    for name in local.files if own_name in running else ():
        if not name.endswith(DEVICES_SUFFIX):
            names[name] = qualify_name(name, own_name)
        elif qualify_name(name.removesuffix(DEVICES_SUFFIX), own_name) not in shared:
            names[name] = name

    def rename[T](values: Mapping[str, T]) -> dict[str, T]:
        return {names[name]: value for name, value in values.items() if name in names}

    files = {name: _drop_brokers(status, running) for name, status in rename(local.files).items()}
    return dataclasses.replace(local, files=files, alive=rename(local.alive), memory_bytes=rename(local.memory_bytes))


def _select_present(host: HostView) -> dict[str, RemoteService]:
    """Return the services of another host that run, and those that should."""
    if host.state is HostState.STARTING:
        return {name: item for name, item in host.services.items() if item.is_alive and item.status.state == "running"}
    if host.state.is_away:
        return {}

    up = host.services.get(qualify_name("up", host.name))
    up_status = up.status if up is not None and up.is_alive and isinstance(up.status, UpStatus) else None
    supervised = {qualify_name(entry["name"], host.name): entry for entry in up_status.services} if up_status else {}

    def is_missed(name: str, status: Status) -> bool:
        if up_status is None:
            return status.state != "stopped" and not isinstance(status, UpStatus)
        if (entry := supervised.get(name)) is None:
            return False

        # A successor that waits for its first client publishes nothing. One that follows a crash does not wait.
        has_successor = entry["pid"] not in (0, status.pid) or status.at < (up_status.started_at or 0.0)
        if has_successor and not entry["restarts"]:
            return False
        # Only a later status of `up` shows whether the whole host is stopping.
        return status.state != "stopped" or status.at < up_status.at

    return {
        name: service._replace(is_replaced=False)
        for name, service in host.services.items()
        if service.is_alive or is_missed(name, service.status)
    }


def _drop_brokers(status: Status, running: Collection[str]) -> Status:
    """Keep only the brokers of `running` hosts. Another host may not have learned yet that one was retired."""
    if not isinstance(status, BridgeStatus):
        return status
    brokers = [item for item in status.brokers if not item.get("host") or item.get("host") in running]
    return msgspec.structs.replace(status, brokers=brokers)
