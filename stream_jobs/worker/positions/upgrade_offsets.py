"""Find the batches that a named job skipped while it ran a release without children, arrays and bytes.

Such a release cannot decode those batches. Its default job stores them as dead letters, and its other jobs skip them.
The jobs read the log independently, so an upgrade finds each at a different offset. Each named job therefore stores
its *upgrade offset* for each partition, before it reads anything. It has skipped the new batches below that offset,
and reads the others itself.

A skipped batch reaches the job through exactly one dead letter. If the old default job read the batch, that is the
default job's letter, and a replay asks `list_skipping_jobs`. Otherwise the new default job stores the batch, and adds a
letter for each job that had run ahead.

Limits: the default job looks at the other jobs when it takes up a partition. It does not see what a job skips after
that, so no named job may be upgraded later than the default job.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from edgewater.errors import RejectError
from stream_jobs.jobs.job import DEFAULT_JOB

from .resume_position import AssignedPartition

Positions = Mapping[tuple[str, int], Any]
"""The lake's positions, by job and partition."""

_SUFFIX = "/upgrade"


def build_upgrade_updates(
    positions: Positions, job: str, partitions: Iterable[AssignedPartition], link: Callable[..., Any]
) -> list[Any]:
    """Return the updates that a named job must commit before it reads `partitions`. Usually there are none.

    The offset is lowered if the job starts again from an earlier one, as in a log that was made anew.
    """
    updates = []
    for partition in partitions:
        stored = positions.get((job + _SUFFIX, partition.number))
        if stored is None or stored.offset > partition.offset:
            update = link(
                job=job + _SUFFIX,
                partition=partition.number,
                origin_transaction=0 if stored is None else stored.transaction,
                offset=partition.offset,
                topic_id="",  # A position with a topic would keep the log from being trimmed.
                last_record_crc=None,
                state=b"",
            )
            updates.append(update)
    return updates


def list_old_positions(positions: Positions, partitions: Iterable[int]) -> list[tuple[str, int]]:
    """Return each named job and partition that has no upgrade offset. Uncommitted rows may yet advance it."""
    jobs = _list_named_jobs(positions)
    return [(job, number) for number in partitions for job in jobs if (job + _SUFFIX, number) not in positions]


def find_jobs_ahead(positions: Positions, partition: AssignedPartition) -> dict[str, int]:
    """Return the upgrade offsets, by job, that are beyond the default job's position in `partition`."""
    offsets = {}
    for job in _list_named_jobs(positions):
        position = positions.get((job, partition.number))
        if position is not None and position.topic_id == partition.topic_id:
            offset = positions.get((job + _SUFFIX, partition.number), position).offset
            if offset > partition.offset:
                offsets[job] = offset
    return offsets


def list_skipping_jobs(positions: Positions, partition: int, offset: int) -> list[str]:
    """Return the named jobs that have skipped the new batch at `offset`. The others read it from the log.

    Raise RejectError if that is still open for some job.
    """
    jobs = []
    for job in _list_named_jobs(positions):
        upgrade = positions.get((job + _SUFFIX, partition))
        position = upgrade or positions.get((job, partition))
        if position is not None and offset < position.offset:
            jobs.append(job)
        elif upgrade is None:
            raise RejectError(f"job {job} has not run since the upgrade; start it, or use `edgewater jobs delete`")
    return jobs


def _list_named_jobs(positions: Positions) -> list[str]:
    return sorted({job for (job, _), position in positions.items() if position.topic_id} - {DEFAULT_JOB})
