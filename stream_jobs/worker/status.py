"""Build the fields of the worker's status file: offsets, counters, latency, time per phase and memory."""

import os
import time
from collections.abc import Mapping
from typing import Any

from edgewater.status.jobs import PartitionEntry
from stream_jobs.jobs.outages import describe_waiting_steps
from stream_jobs.process_usage import memory_bytes
from stream_jobs.worker.writing.lake_writer import LakeWriter


def build_status_fields(
    writer: LakeWriter, written: Mapping[int, int], ends: Mapping[int, int | None], now_s: float, outage: str = ""
) -> dict[str, Any]:
    """Return JSON-serializable fields. `written` has the lake's offset of each partition, and `ends` the log's."""
    counts = writer.counts
    problem = writer.waiting_for or writer.publish_problem
    waiting_for = f"the lake: {problem}" if problem else outage or describe_waiting_steps()
    return {
        "state": "waiting" if waiting_for else "running",
        "waiting_for": waiting_for,
        "job": writer.job_name,
        "partitions": {str(number): _describe_partition(written[number], ends[number]) for number in sorted(written)},
        "rows_landed": counts.rows,
        "batches_landed": counts.batches,
        "transactions": counts.transactions,
        "last_transaction": writer.last_transaction,
        "applied_transaction": writer.applied_transaction,
        "dead_letters": counts.dead_letters,
        "failing": writer.failing.list_entries(),
        "skipped_rows": counts.skipped_rows,
        "rows_past_retention": writer.expired_rows.rows,
        "outcomes": dict(counts.outcomes),
        "freshness": writer.freshness.compute_quantiles(now_s),
        "cpu_s": _round_phase_times(writer.phases.cpu_s),
        "elapsed_s": _round_phase_times(writer.phases.elapsed_s),
        "process_cpu_s": round(time.process_time(), 3),
        "rss_bytes": memory_bytes(os.getpid()),
    }


def _describe_partition(offset: int, end: int | None) -> PartitionEntry:
    return {"offset": offset, "end": end, "lag": None if end is None else max(0, end - offset)}


def _round_phase_times(seconds: Mapping[str, float]) -> dict[str, float]:
    # Iterate over a copy, because other threads may add a phase concurrently.
    return {phase: round(value, 4) for phase, value in sorted(dict(seconds).items())}
