"""Decide whether the living services of a cluster do all the work, since no supervisor lists what should run."""

import contextlib
from collections.abc import Collection, Iterable

from edgewater.errors import SettingsError
from edgewater.limits import SHARDS
from edgewater.protocol.topics import LOG_STATUS
from edgewater.status.base import Status
from edgewater.status.conditions import Condition
from edgewater.status.ingest import BridgeStatus, MappingEntry, MappingStatus
from edgewater.status.jobs import EngineStatus, WorkerStatus
from edgewater.status.services import AlarmsStatus
from stream_jobs.shard_sets import parse_shards

from .observation import StackObservation

_DEFAULT_JOB = "readings"
_ADVICE = f"start one, or see in its log why it cannot publish to {LOG_STATUS}"


def find_missing_services(observation: StackObservation) -> list[Condition]:
    """Return a problem for each kind of service without which rows do not reach the lake."""
    problems = []
    if shards := count_missing_shards(observation):
        problems.append(
            Condition("bridge", "no bridge", f"serves {shards} of the {SHARDS} shards: {_ADVICE}", cause="missing")
        )
    if not any(worker.job == _DEFAULT_JOB for worker in observation.select_alive(WorkerStatus).values()):
        problems.append(Condition("worker", "no worker", f"writes to the lake: {_ADVICE}", cause="missing"))
    return problems


def count_missing_shards(observation: StackObservation) -> int:
    """Return the number of shards whose devices nobody hears. A cluster that has only mappings needs no bridge."""
    if observation.select_alive(MappingStatus) and not observation.select(BridgeStatus):
        return 0
    return _count_unserved_shards(observation.select_alive(BridgeStatus).values())


def _count_unserved_shards(bridges: Iterable[BridgeStatus]) -> int:
    served: set[int] = set()
    for bridge in bridges:
        with contextlib.suppress(SettingsError):  # It has no shards.
            served |= parse_shards(bridge.shard_ranges)
    return SHARDS - len(served)


def is_replaced(ended: Status, live: Collection[Status]) -> bool:
    """Return True if the `live` services do all the work of the one that has `ended`."""
    match ended:
        case BridgeStatus():
            return not _count_unserved_shards(status for status in live if isinstance(status, BridgeStatus))
        case MappingStatus():
            return all(_has_owner(entry, live) for entry in ended.mappings)
        case AlarmsStatus():
            return any(isinstance(status, AlarmsStatus) and status.alarms_open is not None for status in live)
        case WorkerStatus():
            return any(isinstance(status, WorkerStatus) and status.job == ended.job for status in live)
        case EngineStatus():
            return True  # An engine is started by its worker, which is listed itself.
    return any(status.name == ended.name for status in live)


def _has_owner(entry: MappingEntry, statuses: Iterable[Status]) -> bool:
    services = [status for status in statuses if isinstance(status, MappingStatus)]
    return any(service.owns_mapping(entry["mapping"], entry.get("source_ids", ())) for service in services)
