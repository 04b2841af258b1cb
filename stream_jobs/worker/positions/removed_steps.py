"""Record that a job has lost its last stateless step, so that nothing waits for it to read the log.

The job keeps its position. Its coverage gets no outputs and an open gap, as `step_catch_up.py` records it for a job
that still has other steps. A step that returns therefore gets each row once, or reports the rows that it has missed.
"""

import logging
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING

import msgspec

from edgewater.errors import EdgewaterError, FencedError, RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.topics import LOG_BATCHES
from lake.tables.staging import PositionUpdate
from stream_jobs.jobs.job import DEFAULT_JOB
from stream_jobs.jobs.step_coverage import COVERAGE, Coverage, LogPoint, apply_edit, decode_coverage

if TYPE_CHECKING:
    from lake.commits import Commits

    from .lake_view import LakeView
    from .resume_position import LogView

_log = logging.getLogger("edgewater.worker")

_ATTEMPTS_MAX = 10


def list_jobs_without_steps(lake: Commits) -> set[str]:
    """Return the ids of the jobs that have a position in the log, but no longer read it."""
    jobs = {job for (job, _), position in lake.list_positions().items() if position.topic_id} - {DEFAULT_JOB}
    return {job for job in jobs if not any(has_steps(lake, job, number) for number in _list_partitions(lake, job))}


def record_removed_steps(lake: Commits, job: str, open_log: Callable[[], LogView], now_us: int) -> None:
    """Commit that the job with this id has no stateless step now. Do nothing if it had none before."""
    for _ in range(_ATTEMPTS_MAX):
        numbers = [number for number in _list_partitions(lake, job) if has_steps(lake, job, number)]
        if not numbers:
            return

        lake.flush_uncommitted([(job, number) for number in numbers])
        times_us = _read_position_times(lake, job, numbers, open_log)
        updates = []
        for number in numbers:
            updates += _build_updates(lake, job, number, times_us.get(number, now_us))
        try:
            lake.write({}, updates)
        except FencedError:
            continue
        return
    raise RetryError(f"another process still runs the removed steps of job {job}; stop it")


def _list_partitions(lake: Commits, job: str) -> list[int]:
    """Return the partitions in which the job has a position or a coverage. A deleted job has neither."""
    numbers = set()
    for (name, number), position in lake.list_positions().items():
        if (name == job and position.topic_id) or (name == job + COVERAGE and position.state.base is not None):
            numbers.add(number)
    return sorted(numbers)


def has_steps(lake: LakeView, job: str, number: int) -> bool:
    """Return False if the lake records that the job has no stateless step in this partition."""
    stored = lake.read_position(job + COVERAGE, number)
    coverage = decode_coverage(stored.state if stored else b"")
    return coverage is None or bool(coverage.outputs)  # Earlier releases stored no coverage.


def _read_position_times(
    lake: Commits, job: str, numbers: list[int], open_log: Callable[[], LogView]
) -> dict[int, int]:
    """Return the arrival time of each partition's first unread record. Only reports use it, so the log may be down."""
    times_us = {}
    try:
        with closing(open_log()) as log:
            for number in numbers:
                offset = lake.read_position(job, number).offset
                for record in log.read(LOG_BATCHES, number, offset, min(offset + 1, log.end(LOG_BATCHES, number))):
                    times_us[number] = record.append_time_ms * 1000
    except EdgewaterError as error:
        _log.info("cannot find out when job %s stopped reading the log: %s", job, error)
    return times_us


def _build_updates(lake: Commits, job: str, number: int, time_us: int) -> list[PositionUpdate]:
    head = lake.read_position(job, number)
    state = PartitionDedup.from_bytes(head.state).to_bytes() if head.state else b""
    point = LogPoint(head.offset, head.topic_id, head.last_record_crc or 0, time_us, state)

    stored = lake.read_position(job + COVERAGE, number)
    coverage = decode_coverage(stored.state) or Coverage(frozenset())
    coverage = apply_edit(coverage, frozenset(), point, tables=(), other_partitions=(), other_jobs=(), now_us=time_us)

    # Repeating the job's position fences a process that still runs the steps.
    fence = PositionUpdate(
        job=job,
        partition=number,
        origin_transaction=head.transaction,
        offset=head.offset,
        topic_id=head.topic_id,
        last_record_crc=head.last_record_crc,
        state=state,
    )
    edit = PositionUpdate(
        job=job + COVERAGE,
        partition=number,
        origin_transaction=stored.transaction,
        offset=0,
        topic_id="",
        last_record_crc=None,
        state=msgspec.msgpack.encode(coverage),
    )
    return [fence, edit]
