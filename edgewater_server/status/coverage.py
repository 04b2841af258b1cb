"""Decide whether the living services of a cluster do all the work, since no supervisor lists what should run."""

from __future__ import annotations

import contextlib
from collections.abc import Collection

from edgewater.errors import SettingsError
from edgewater.limits import SHARDS
from edgewater.protocol.topics import LOG_STATUS
from stream_jobs.shard_sets import parse_shards

from .problems import StackProblem
from .raw_values import StackObservation, StatusFields, as_mappings, as_string

__all__ = ["count_missing_shards", "find_missing_services", "is_replaced"]

_DEFAULT_JOB = "readings"
_ADVICE = f"start one, or see in its log why it cannot publish to {LOG_STATUS}"


def find_missing_services(observation: StackObservation) -> list[StackProblem]:
    """Return a problem for each kind of service without which rows do not reach the lake."""
    problems = []
    if shards := count_missing_shards(observation):
        problems.append(StackProblem("bridge", "no bridge", f"serves {shards} of the {SHARDS} shards: {_ADVICE}"))
    if not any(status.get("job") == _DEFAULT_JOB for status in _list_live_statuses(observation)):
        problems.append(StackProblem("worker", "no worker", f"writes to the lake: {_ADVICE}"))
    return problems


def count_missing_shards(observation: StackObservation) -> int:
    """Return the number of shards whose devices nobody hears. A cluster that has only mappings needs no bridge."""
    live = _list_live_statuses(observation)
    has_bridges = any("shard_ranges" in file for file in observation.files.values())
    return _count_unserved_shards(live) if has_bridges or not any("mappings" in status for status in live) else 0


def _list_live_statuses(observation: StackObservation) -> list[StatusFields]:
    return [file for name, file in observation.files.items() if observation.alive.get(name)]


def _count_unserved_shards(live: Collection[StatusFields]) -> int:
    """Return the number of shards that none of these services serves."""
    served: set[int] = set()
    for status in live:
        with contextlib.suppress(SettingsError):  # It is no bridge, or has no shards.
            served |= parse_shards(as_string(status.get("shard_ranges")))
    return SHARDS - len(served)


def is_replaced(ended: StatusFields, live: Collection[StatusFields]) -> bool:
    """Return True if the `live` services do all the work of the one that has `ended`."""
    if "shard_ranges" in ended:
        return not _count_unserved_shards(live)
    if "mappings" in ended:
        return _get_mappings(ended) <= {name for status in live for name in _get_mappings(status)}
    if "alarms_watched" in ended:
        return any("alarms_open" in status for status in live)
    if "slots" in ended:
        return True  # An engine is started by its worker, which is listed itself.
    key = "job" if "job" in ended else "name"
    return any(status.get(key) == ended.get(key) for status in live)


def _get_mappings(status: StatusFields) -> set[str]:
    return {as_string(mapping.get("mapping")) for mapping in as_mappings(status.get("mappings"))}
