"""Choose between the status files of a directory and the services in `edgewater.status`. No I/O.

The files of a running `up` are newer than its services' records, and do not depend on the log. So the topic only adds
the other users of the log, and an `up` without any is reported as if it shared nothing.
"""

import dataclasses
import itertools
from collections.abc import Mapping
from typing import NamedTuple

from edgewater.status.decoding import DEVICES_SUFFIX
from edgewater.status.services import UpStatus

from .host_view import RemoteService
from .observation import StackObservation


class Selection(NamedTuple):
    """The local files that count, and the services that the topic adds to them, by name."""

    local: StackObservation
    remote: dict[str, RemoteService]


def select_services(local: StackObservation, services: Mapping[str, RemoteService]) -> Selection | None:
    """Return what an observation consists of, or None if the files of `up` tell everything."""
    up = local.get_status("up", UpStatus)
    # Only the hosts of a cluster read each other's `up`. To an `up` that has left one, its hosts are retired.
    services = {
        name: service
        for name, service in services.items()
        if not isinstance(service.status, UpStatus) and (up is None or not _is_of_former_host(service, up))
    }
    if up is None:
        return _prefer_topic(local, services)

    others = [service for service in services.values() if service.stack_id != up.stack_id]
    if local.get_running_up() is not None:
        return _add_to_up(local, up, services) if others else None

    living = _keep_files(local, {name for name in local.files if local.alive.get(name) and name != "up"})
    has_successor = bool(living.files) or any(service.status.state != "stopped" for service in others)
    return _prefer_topic(living, services) if has_successor else None


def _is_of_former_host(service: RemoteService, up: UpStatus) -> bool:
    return bool(service.cluster_host) and service.stack_id != up.stack_id and not service.is_alive


def _prefer_topic(local: StackObservation, services: Mapping[str, RemoteService]) -> Selection:
    """Replace a file of the same name, whose pid may be that of another container, unless only its process is alive."""
    remote = {name: service for name, service in services.items() if service.is_alive or not local.alive.get(name)}
    names = {name for name in local.files if name.removesuffix(DEVICES_SUFFIX) not in remote}
    return Selection(_keep_files(local, names), remote)


def _add_to_up(local: StackObservation, up: UpStatus, services: Mapping[str, RemoteService]) -> Selection:
    """The services of `up` keep their names, so a namesake elsewhere is `bridge~2`."""
    own = [service for service in services.values() if service.stack_id == up.stack_id]
    own_names = {entry["name"] for entry in up.services} | ({service.name for service in own} & local.files.keys())
    others: dict[str, RemoteService] = {}
    for service in services.values():
        if service.stack_id != up.stack_id:
            names = (f"{service.name}~{number}" if number > 1 else service.name for number in itertools.count(1))
            others[next(name for name in names if name not in own_names and name not in others)] = service

    # The topic's list has these devices already.
    shared_lists = {service.name + DEVICES_SUFFIX for service in own if service.is_alive}
    return _prefer_topic(_keep_files(local, local.files.keys() - shared_lists), others)


def _keep_files(local: StackObservation, names: set[str]) -> StackObservation:
    return dataclasses.replace(
        local,
        files={name: file for name, file in local.files.items() if name in names},
        alive={name: is_alive for name, is_alive in local.alive.items() if name in names},
    )
