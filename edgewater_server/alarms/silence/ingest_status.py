"""Read the parts of the stack's status that show whether data arrives."""

import math
from collections.abc import Callable, Collection
from datetime import datetime, timedelta
from pathlib import Path
from typing import NotRequired, TypedDict

from edgewater.limits import SHARDS
from edgewater.status.ingest import CLIENT_ID_REFUSED, BridgeStatus, MappingEntry, MappingStatus, SourceStatus
from edgewater.status.jobs import WorkerStatus
from edgewater.status.kinds import get_service_kind
from edgewater_server.status.device_stats import DevicePresence, PresenceList, read_presence_list
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.problem_list import ProblemList, list_all_problems
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import describe_services
from edgewater_server.status.report_types import (
    BridgeStats,
    PartitionProgress,
    ProcessStatus,
    StatusReport,
)
from stream_jobs.jobs.job import DEFAULT_JOB

_RESTART_S = 45.0
"""How long a cluster's service may take to return after a clean stop. It is below the built-in alarm's delay."""


class IngestStatus(TypedDict):
    """The parts of the stack's status that show whether data arrives. `partitions` are those of the default job."""

    at: float
    processes: list[ProcessStatus]
    bridges: list[BridgeStats]
    devices: PresenceList
    partitions: dict[int, PartitionProgress]
    problems: ProblemList
    """It has the problems of devices only if the devices are listed."""
    disconnected: NotRequired[list[str]]
    """The bridges and mapping services that lack a connection to a broker or to the log."""
    mappings: NotRequired[dict[tuple[str, str], MappingEntry]]
    """The mappings that report their own outages, by service and name. A standby's entry is that of the owner."""
    reporting_outages: NotRequired[set[str]]
    """The services that have such mappings. Their connections concern only the devices of each mapping."""
    gaps: NotRequired[list[str]]
    """On a cluster, the ways of data about which no service reports."""
    shards: NotRequired[str]
    """On a cluster, the shards of each bridge."""
    partitions_age_s: NotRequired[float]
    """On a cluster, how long ago the workers reported `partitions`."""
    workers_age_s: NotRequired[float]
    """How long ago the default job's slowest worker reported. It is infinite while a partition has no worker."""
    hold_s: NotRequired[float]
    """For how long mappings may hold rows before the log has them, and so before `partitions` show them."""
    mqtt_connects: NotRequired[int]
    """How often `bridges`, except for those in `reporting_outages`, have connected to their brokers."""


StatusSource = Callable[[bool], IngestStatus]
"""A function that returns the current status. Its argument says whether the devices must be listed."""


def read_ingest_status(directory: Path, needs_devices: bool) -> IngestStatus:
    """Return the stack's status. The devices are listed only if `needs_devices` is true."""
    stack = observe_stack(directory)
    report = describe_services(stack, None)
    running = {process["name"] for process in report["processes"] if process["state"] == "running"}
    partitions = {}
    for worker in report["workers"]:
        if worker["name"] in running and worker["job"] == DEFAULT_JOB:
            for partition in worker["partitions"]:
                partitions[partition["partition"]] = partition

    status: IngestStatus = {
        "at": report["at"],
        "processes": report["processes"],
        "bridges": report["bridges"],
        "devices": read_presence_list(stack) if needs_devices else {"at": report["at"], "known": 0, "devices": []},
        "partitions": partitions,
        "disconnected": [name for name, source in stack.select(SourceStatus).items() if source.is_disconnected],
        "problems": list_all_problems(stack, report, with_devices=needs_devices),
    }
    status["workers_age_s"] = _measure_workers_age_s(report, status["partitions"].keys())
    status["hold_s"] = max((service.hold_s for service in stack.select(MappingStatus).values()), default=0.0)
    status = _adapt_to_bridges(_adapt_to_hosts(_adapt_to_cluster(status, stack), stack), stack)

    needed = {bridge["name"] for bridge in status["bridges"]}
    reporting = {
        name: service
        for name, service in stack.select(MappingStatus).items()
        if name in needed and service.reports_outages
    }
    status["reporting_outages"] = set(reporting)
    status["mappings"] = _index_mappings(reporting)

    sources = [
        source for name, source in stack.select(SourceStatus).items() if name in needed and name not in reporting
    ]
    status["mqtt_connects"] = sum(source.mqtt_connects for source in sources)
    return status


def _index_mappings(services: dict[str, MappingStatus]) -> dict[tuple[str, str], MappingEntry]:
    entries = {(name, entry["mapping"]): entry for name, service in services.items() for entry in service.mappings}
    index = {key: entry for key, entry in entries.items() if entry.get("role") != "standby"}

    # After a handover, devices are listed under their former service until the new owner has taken them over.
    for standby, mapping in sorted(entries.keys() - index.keys()):
        source_ids = entries[standby, mapping].get("source_ids", ())
        for name, service in services.items():
            if service.owns_mapping(mapping, source_ids):
                index[standby, mapping] = entries[name, mapping]
    return index


def _adapt_to_bridges(status: IngestStatus, stack: StackObservation) -> IngestStatus:
    """Leave out the bridges that no device needs, and count silence only up to when the others heard their brokers."""
    bridges = stack.select_alive(BridgeStatus)
    serving = [bridge for bridge in bridges.values() if bridge.shards]
    if sum(bridge.shards for bridge in serving) < SHARDS:
        idle = set()
    else:
        idle = {name for name, bridge in bridges.items() if not bridge.shards}

    heard_at = [bridge.at - bridge.brokers_quiet_s for bridge in serving if bridge.brokers_quiet_s]
    return status | {
        "processes": [process for process in status["processes"] if process["name"] not in idle],
        "bridges": [bridge for bridge in status["bridges"] if bridge["name"] not in idle],
        "devices": status["devices"] | {"at": min([status["devices"]["at"], *heard_at])},
    }


def _measure_workers_age_s(report: StatusReport, reported: Collection[int]) -> float:
    workers = {worker["name"]: worker for worker in report["workers"] if worker["job"] == DEFAULT_JOB}
    assigned = {partition["partition"] for worker in workers.values() for partition in worker["partitions"]}
    if not assigned.issubset(reported):
        return math.inf

    running = [process for process in report["processes"] if process["state"] == "running"]
    ages_s = [report["at"] - (process["wrote"] or 0.0) for process in running if process["name"] in workers]
    return max([0.0, *ages_s])


def _adapt_to_cluster(status: IngestStatus, stack: StackObservation) -> IngestStatus:
    """Leave out the services that were replaced or stopped for good, and add what no listed service accounts for."""
    if stack.cluster is None:
        return status
    from edgewater_server.status.coverage import count_missing_shards

    if stack.cluster.problem:
        return status | {"processes": [], "bridges": [], "gaps": ["the message log"]}

    gone = {
        name
        for name, service in stack.cluster.services.items()
        if service.is_replaced or (service.status.state == "stopped" and service.unheard_s > _RESTART_S)
    }
    bridges = [bridge for bridge in status["bridges"] if bridge["name"] not in gone]
    workers = {name for name, worker in stack.select(WorkerStatus).items() if worker.job == DEFAULT_JOB}
    shard_ranges = {name: bridge.shard_ranges for name, bridge in stack.select(BridgeStatus).items()}
    written_at = [
        process["wrote"] or 0.0
        for process in status["processes"]
        if process["state"] == "running" and process["name"] in workers
    ]

    return status | {
        "partitions_age_s": status["at"] - min([status["at"], *written_at]),
        "processes": [process for process in status["processes"] if process["name"] not in gone],
        "bridges": bridges,
        "gaps": ["a bridge"] if count_missing_shards(stack) else [],
        "shards": " ".join(shard_ranges.get(bridge["name"], "") for bridge in bridges),
    }


def _adapt_to_hosts(status: IngestStatus, stack: StackObservation) -> IngestStatus:
    """Wait for the takeover of a host that is away. The observation has none of its services, so they stop nothing."""
    partitions = dict(status["partitions"])
    devices = status["devices"]
    for host in stack.hosts:
        if not host.state.is_away:
            continue
        if host.heard_at is not None and host.is_being_taken_over(status["at"]):
            # Silence is measured up to this time, so its agents can move before any of them is overdue.
            devices = devices | {"at": min(devices["at"], host.heard_at)}

        # Rows may wait in its worker's partitions until another worker reports them.
        for service in host.services.values():
            if isinstance(service.status, WorkerStatus) and service.status.job == DEFAULT_JOB:
                for number in map(int, service.status.partitions):
                    partitions.setdefault(number, {"partition": number, "offset": None, "end": None, "lag": None})
    return status | {"partitions": partitions, "devices": devices}


def allow_for_unseen_rows(document: IngestStatus, committed_until: datetime | None) -> datetime | None:
    """Move `committed_until` back for the rows that show as no lag: those that are held, or whose worker hangs."""
    age_s = document.get("workers_age_s", 0.0)
    if committed_until is None or age_s == math.inf:
        return None
    return committed_until - timedelta(seconds=age_s + document.get("hold_s", 0.0))


def find_services_lacking_a_link(document: IngestStatus) -> set[str]:
    """Return the services that cannot reach a source or the log, so that rows may be waiting for them."""
    names = {service["name"] for service in _list_ingest_processes(document)}
    lacking = names.intersection(document.get("disconnected", ()))
    for bridge in document["bridges"]:
        if any(broker["state"] != "connected" for broker in bridge["brokers"]):
            lacking.add(bridge["name"])
    return {name for name in lacking if not _is_second_reader(document, name)}


def _is_second_reader(document: IngestStatus, service: str) -> bool:
    """Return True if the service lacks only mappings that a broker refuses it, and that another service runs."""
    entries = document.get("mappings", {})
    working = {mapping for (_, mapping), entry in entries.items() if not entry.get("outage")}
    failing = [entry for (name, _), entry in entries.items() if name == service and entry.get("outage")]
    return bool(failing) and all(
        entry.get("mqtt") == CLIENT_ID_REFUSED and entry["mapping"] in working for entry in failing
    )


def list_disconnected_services(document: IngestStatus) -> list[str]:
    """Return the services that should receive data from devices, but are not running or not connected.

    While there is one, no device counts as silent. So the list is empty if only single mappings have an outage.
    """
    services = _list_ingest_processes(document)
    down = {service["name"] for service in services if service["state"] != "running"}
    disconnected = find_services_lacking_a_link(document)

    if down or disconnected.difference(document.get("reporting_outages", ())):
        return sorted(down | disconnected)
    if gaps := document.get("gaps"):
        return gaps
    return [] if services else ["a bridge"]


def list_mapping_outages(document: IngestStatus) -> dict[tuple[str, str], str]:
    """Return the reason for each mapping that cannot hear its devices, by service and name."""
    return {key: entry["outage"] for key, entry in document.get("mappings", {}).items() if entry.get("outage")}


def measure_audible_s(document: IngestStatus, device: DevicePresence) -> float | None:
    """Return for how long the device's mapping has been able to hear it, or None during an outage of that mapping.

    The time is infinite if the device has no mapping, or if that has had no outage.
    """
    if "mapping" not in device or (entry := document.get("mappings", {}).get(device["mapping"])) is None:
        return math.inf
    return None if entry.get("outage") else entry.get("recovered_ago_s", math.inf)


def identify_ingest_processes(document: IngestStatus) -> str:
    """Return a string that changes when a service that receives data from devices restarts, or a shard moves."""
    processes = _list_ingest_processes(document)
    names = sorted(f"{process['name']} {process.get('pid')} {process.get('since')}" for process in processes)
    return ", ".join(names) + document.get("shards", "")


def _list_ingest_processes(document: IngestStatus) -> list[ProcessStatus]:
    return [service for service in document["processes"] if get_service_kind(service["kind"]).hears_devices]
