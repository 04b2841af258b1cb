"""Tests for group commit: batching of syncs, acknowledgement order and sync failures."""

import asyncio
import errno
import threading
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from edgewater_server.brokers.log_server.batches import validate_batch
from edgewater_server.brokers.log_server.error_codes import ErrorCode
from edgewater_server.brokers.log_server.group_commit import SYNCS_AT_ONCE, GroupCommitter, run_sync_job
from edgewater_server.brokers.log_server.partition import LogPartition, SyncJob
from tests.support.wait import DEADLINE_S

from .log_records import make_batch, make_partition

BATCH = make_batch([b"x"])


class HeldSync:
    """A fake sync function that blocks until the test releases it, then succeeds or fails."""

    def __init__(self) -> None:
        self.begun = threading.Semaphore(0)
        self.go = threading.Semaphore(0)
        self.error: OSError | None = None
        self.jobs: list[SyncJob] = []

    def __call__(self, job: SyncJob) -> OSError | None:
        self.jobs.append(job)
        self.begun.release()
        assert self.go.acquire(timeout=DEADLINE_S)
        return self.error or run_sync_job(job)


def run(scenario: Callable[[GroupCommitter, HeldSync], Coroutine[Any, Any, None]]) -> None:
    """Run `scenario` in an event loop, with a group committer whose syncs block."""

    async def main() -> None:
        held = HeldSync()
        durability = GroupCommitter(asyncio.get_running_loop(), held)
        try:
            await scenario(durability, held)
        finally:
            for _ in range(20):
                held.go.release()
            durability.stop()

    asyncio.run(main())


def partition_of(directory: Path, durability: GroupCommitter) -> LogPartition:
    """Create a partition whose appends are synced by `durability`."""
    partition = make_partition(directory)
    partition.mark_dirty = durability.mark_dirty
    return partition


async def begun(held: HeldSync) -> None:
    """Wait until the sync thread has started a sync."""
    assert await asyncio.to_thread(held.begun.acquire, timeout=DEADLINE_S)


def append(partition: LogPartition, told: list[ErrorCode]) -> None:
    """Append one batch with acks=all."""
    partition.when_synced(partition.append(validate_batch(BATCH), BATCH, None).next_offset, told.append)


def test_appends_are_not_acknowledged_or_readable_before_their_sync(tmp_path: Path) -> None:

    async def scenario(durability: GroupCommitter, held: HeldSync) -> None:
        partition = partition_of(tmp_path / "t-0", durability)
        told: list[ErrorCode] = []
        for _ in range(3):
            append(partition, told)
        await begun(held)
        append(partition, told)
        assert told == []
        assert partition.read(0, 1000, whole_first=True) == b""
        held.go.release()
        await begun(held)
        assert told == [ErrorCode.NONE] * 3
        assert len(partition.read(0, 1000, whole_first=True)) == 3 * len(BATCH)
        held.go.release()
        await durability.drain()
        assert told == [ErrorCode.NONE] * 4
        assert durability.counters.rounds == len(held.jobs) == 2

    run(scenario)


def test_failed_sync_is_not_retried_and_fails_only_its_partition(tmp_path: Path) -> None:

    async def scenario(durability: GroupCommitter, held: HeldSync) -> None:
        bad, good = (partition_of(tmp_path / f"t-{number}", durability) for number in range(2))
        told_bad: list[ErrorCode] = []
        told_good: list[ErrorCode] = []
        append(bad, told_bad)
        await begun(held)
        held.error = OSError(errno.EIO, "Input/output error")
        held.go.release()
        await durability.drain()
        assert told_bad == [ErrorCode.KAFKA_STORAGE_ERROR]
        held.error = None
        append(good, told_good)
        await begun(held)
        held.go.release()
        await durability.drain()
        assert told_good == [ErrorCode.NONE]
        assert len(held.jobs) == 2
        assert durability.counters.failures == 1

    run(scenario)


def test_drain_returns_immediately_when_idle() -> None:

    async def scenario(durability: GroupCommitter, held: HeldSync) -> None:
        await durability.drain()
        assert durability.round_s == 0.0
        assert held.jobs == []

    run(scenario)


def test_sync_job_returns_the_error_instead_of_raising(tmp_path: Path) -> None:
    partition = make_partition(tmp_path / "t-0")
    job = SyncJob(partition, 1, (10_000,), None, ())
    error = run_sync_job(job)
    assert error is not None
    assert error.errno == errno.EBADF


def test_round_with_more_partitions_than_threads_gives_each_its_own_result(tmp_path: Path) -> None:
    count = 3 * SYNCS_AT_ONCE
    all_threads = threading.Barrier(SYNCS_AT_ONCE, timeout=DEADLINE_S)
    codes: list[ErrorCode] = []

    def fail_first_partition(job: SyncJob) -> OSError | None:
        all_threads.wait()
        return OSError(errno.EIO, "Input/output error") if job.partition.directory.name == "t-0" else None

    async def main() -> None:
        committer = GroupCommitter(asyncio.get_running_loop(), fail_first_partition)
        for number in range(count):
            append(partition_of(tmp_path / f"t-{number}", committer), codes)
        await asyncio.wait_for(committer.drain(), DEADLINE_S)
        committer.stop()
        assert committer.counters.rounds == 1

    asyncio.run(main())
    assert codes == [ErrorCode.KAFKA_STORAGE_ERROR] + [ErrorCode.NONE] * (count - 1)
