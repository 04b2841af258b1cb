"""Tests for `WorkerService` on an in-memory log and lake: timing, limits, rebalances, fencing and outages."""

import asyncio
import math
import random
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from edgewater import Job
from edgewater.errors import FencedError, RetryError, StopError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.protocol.wire import decode_header
from edgewater.status.health import ProcessHealth
from edgewater.system.clock import ManualClock
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.work_size import function_time
from stream_jobs.threshold_watch import ReadingThresholds, ThresholdWatch, write_thresholds
from stream_jobs.worker.consuming.read_positions import SEEKS_MAX
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.service import WorkerService
from stream_jobs.worker.settings import WorkerSettings
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.cases import extended_except
from tests.support.fakes.worker_fakes import NAMES, Link, MemoryLake, MemoryLog, expected_rows, readings_message
from tests.support.wait import DEADLINE_S, PATIENCE, until_async

MIB = 1 << 20


class World:
    """A worker with its log and lake. It also acts as the worker's record source."""

    def __init__(
        self, partitions: int = 1, lake: MemoryLake | None = None, job: Job = default_job, **settings: Any
    ) -> None:
        self.job = job
        self.log = MemoryLog(partitions)
        self.lake = lake or MemoryLake()
        self.sought: list[dict[int, int]] = []
        self.reports: list[Mapping[str, Any]] = []
        self.settings = WorkerSettings(**{"commit_interval_s": 0.01, "stop_timeout_s": 2.0 * PATIENCE, **settings})
        self.positions: dict[int, int] = {}
        self.ends: dict[int, int] = {}
        self.outage = ""
        self.service = self.worker()

    def worker(self) -> WorkerService:
        """Create another worker on the same log and lake."""

        def make_writer(clock: Any, alarm: Callable[[str], None]) -> LakeWriter:
            return LakeWriter(
                job=self.job, lake=self.lake, link=Link, open_log=lambda: self.log, clock=clock, alarm=alarm
            )

        return WorkerService(self.settings, make_writer, self, self.reports.append, describe_outage=lambda: self.outage)

    async def seek(self, positions: Mapping[int, int]) -> None:
        """Record the worker's seek and move to those offsets."""
        self.sought.append(dict(positions))
        self.positions.update(positions)

    def end_offset(self, partition: int) -> int | None:
        """Return the log's end offset, unless the test has overridden it."""
        return self.ends.get(partition, self.log.offsets(LOG_BATCHES, partition)[1])

    async def deliver(self, service: WorkerService | None = None) -> None:
        """Offer all records from the current positions on."""
        for partition in sorted(self.positions):
            for record in list(self.log.read(LOG_BATCHES, partition, self.positions[partition], 1 << 60)):
                await (service or self.service).offer(
                    ConsumedRecord(partition, record.offset, record.append_time_ms, record.value)
                )
                self.positions[partition] = record.offset + 1

    def batches(self, count: int, rows: int = 3) -> list[tuple[str, int, int]]:
        """Append batches of two devices, and return (device, seq, rows) for each."""
        made = [(f"dev-{n % 2}", n // 2 + 1, rows) for n in range(count)]
        for device, seq, n in made:
            self.log.append(0, readings_message(device, seq, rows=n))
        return made

    def written(self, expected: list[tuple[str, int, int]]) -> bool:
        """Return True if the lake has at least the expected number of rows."""
        return self.lake.row_count("readings") >= sum(rows for _, _, rows in expected)


def run(world: World, scenario: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run the worker during a test scenario, then stop it."""

    async def both() -> None:
        task = asyncio.create_task(world.service.run())
        try:
            await asyncio.wait_for(scenario(), DEADLINE_S)
        finally:
            await world.service.stop()
            await asyncio.wait_for(task, DEADLINE_S)

    asyncio.run(both())


def test_offered_records_are_written_and_reported_in_the_status() -> None:
    world = World()
    made = world.batches(10)

    async def scenario() -> None:
        assert await world.service.on_assigned([0]) == {0: 0}
        world.positions = {0: 0}
        await world.deliver()
        await until_async(lambda: world.written(made), "the rows")
        await until_async(lambda: world.service.get_consumed_offsets([0]) == {0: 10}, "the position")

    run(world, scenario)
    assert world.lake.identities() == expected_rows(made)
    assert world.lake.closed == 1
    last = world.reports[-1]
    assert last["state"] == "stopped"
    assert last["rows_landed"] == 30
    assert last["partitions"] == {"0": {"offset": 10, "end": 10, "lag": 0}}
    assert last["dead_letters"] == 0
    assert last["freshness"]["p50_s"] is not None


@pytest.mark.parametrize("interruption", ["none", "stop", "rebalance"])
def test_step_that_waits_for_its_service_is_reported_and_loses_no_rows(interruption: str) -> None:
    job = Job("enrich")
    is_down = True

    @job.step(stream="readings", table="first")
    def first(rows: Any) -> Any:
        return rows

    @job.step(stream="readings", table="second", wait="1 hour")
    def second(rows: Any) -> Any:
        if is_down and 1 in rows["seq"].to_pylist():
            raise ConnectionRefusedError("nobody listens")
        return rows

    world = World(job=job, stop_timeout_s=2 * DEADLINE_S)

    async def start() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()

    def is_waiting() -> bool:
        world.service.write_status()
        return world.reports[-1]["state"] == "waiting"

    async def finish() -> None:
        nonlocal is_down
        is_down = False
        if interruption != "none":
            await start()
        await until_async(lambda: world.service.get_consumed_offsets([0]) == {0: 2}, "the position")
        assert not is_waiting()

    async def scenario() -> None:
        world.log.append(0, readings_message("pump", 1, rows=3))
        await start()
        await until_async(is_waiting, "the wait")
        assert "step second" in world.reports[-1]["waiting_for"]
        assert "ConnectionRefusedError: nobody listens" in world.reports[-1]["waiting_for"]

        # The step accepts this batch, so a last micro-batch could commit a position after the one that waits.
        world.log.append(0, readings_message("pump", 2, rows=3))
        await world.deliver()
        if interruption != "stop":
            await finish()

    run(world, scenario)
    if interruption == "stop":
        assert not is_waiting()
        world.service = world.worker()
        run(world, finish)
    assert [world.lake.row_count(table) for table in ("first", "second", "dead_letters")] == [6, 6, 0]


def test_no_status_is_reported_before_the_first_assignment() -> None:
    world = World()

    async def scenario() -> None:
        await asyncio.sleep(0.02)
        world.service.write_status()
        assert world.reports == []
        await world.service.on_assigned([])
        assert world.reports[-1]["partitions"] == {}

    run(world, scenario)


def test_repeated_records_are_dropped_and_a_skipped_one_causes_a_seek() -> None:
    world = World()
    made = world.batches(6)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        records = [ConsumedRecord(0, r.offset, r.append_time_ms, r.value) for r in world.log.records(0)]
        for offset in (0, 1, 0, 1, 4, 5):
            await world.service.offer(records[offset])
        assert world.sought == [{0: 2}]
        await world.deliver()
        await until_async(lambda: world.written(made), "the rows")

    run(world, scenario)
    assert world.lake.identities() == expected_rows(made)


def test_full_buffer_blocks_offer_until_the_lake_recovers() -> None:
    world = World(buffer_bytes_max=2 * MIB, transaction_bytes_max=MIB)
    made = world.batches(150, rows=1000)
    world.lake.prepare_errors = [RetryError("disk full")] * 10_000

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        delivery = asyncio.create_task(world.deliver())
        await until_async(lambda: bool(world.service.writer.waiting_for), "a lake that cannot")
        await until_async(lambda: world.service._buffer.full, "a full buffer")
        held = world.service._buffer.bytes
        assert 2 * MIB <= held < 2 * MIB + 100_000
        assert not delivery.done()
        world.service.write_status()
        assert (world.reports[-1]["state"], world.reports[-1]["waiting_for"]) == ("waiting", "the lake: disk full")
        world.lake.prepare_errors.clear()
        await asyncio.wait_for(delivery, DEADLINE_S)
        await until_async(lambda: world.written(made), "the rows")

    run(world, scenario)
    assert world.lake.row_count("readings") == 150_000
    assert world.reports[-1]["waiting_for"] == ""


def test_fenced_worker_restores_its_partitions_and_writes_no_duplicates() -> None:
    world = World()
    made = world.batches(8)

    async def scenario() -> None:
        other = world.worker()
        world.positions = await world.service.on_assigned([0])
        stale = dict(world.positions)
        await other.on_assigned([0])
        other_run = asyncio.create_task(other.run())
        world.positions = {0: 0}
        await world.deliver(other)
        await until_async(lambda: world.written(made), "the other's rows")
        await other.stop()
        await other_run
        more = readings_message("dev-0", 5)
        world.log.append(0, more)
        world.positions = stale
        await world.deliver()
        await until_async(lambda: world.sought == [{0: 8}], "the seek to the chain's offset")
        await world.deliver()
        await until_async(lambda: world.written([*made, ("dev-0", 5, 3)]), "the last batch")

    run(world, scenario)
    assert world.lake.identities() == expected_rows([*made, ("dev-0", 5, 3)])
    assert world.reports[-1]["fenced"] == 1


def test_idle_worker_catches_up_with_another_workers_position() -> None:
    world = World()
    made = world.batches(4)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        other = world.worker()
        await other.on_assigned([0])
        other_run = asyncio.create_task(other.run())
        await world.deliver(other)
        await until_async(lambda: world.written(made), "the other's rows")
        await other.stop()
        await other_run
        world.service._check._next_idle_check_s = 0.0
        await until_async(lambda: world.sought == [{0: 4}], "the seek to the chain's offset")

    run(world, scenario)


def test_revocation_aborts_a_micro_batch_that_waits_for_the_lake() -> None:
    world = World()
    made = world.batches(4)
    world.lake.decide_errors = [RetryError("no answer")] * 3

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()
        await until_async(lambda: bool(world.service.writer.waiting_for), "a lake that cannot")
        world.service.on_revoked()
        world.positions = await world.service.on_assigned([0])
        assert world.positions == {0: 0}
        await world.deliver()
        await until_async(lambda: world.written(made), "the rows")

    run(world, scenario)
    assert world.lake.identities() == expected_rows(made)


def test_failed_publish_is_retried_without_new_records() -> None:
    world = World()
    made = world.batches(2)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await until_async(lambda: world.service.writer._publisher._future is not None, "the first applying")
        world.lake.apply_errors = [RetryError("lease"), FencedError("lease")]
        await world.deliver()
        await until_async(lambda: world.written(made), "the decision")
        await until_async(lambda: world.lake.applied == 1, "the applying")

    run(world, scenario)
    assert world.reports[-1]["waiting_for"] == ""


def test_assignment_retries_an_unavailable_log_until_the_timeout() -> None:
    world = World(lake_timeout_s=DEADLINE_S)
    world.log.failures = 2

    async def scenario() -> None:
        assert await world.service.on_assigned([0]) == {0: 0}

    run(world, scenario)
    hasty = World(lake_timeout_s=1.0)
    hasty.log.failures = 1000

    async def giving_up() -> None:
        with pytest.raises(StopError, match="could not be restored within 1 s"):
            await hasty.service.on_assigned([0])

    run(hasty, giving_up)


def test_assignment_during_a_known_outage_outlasts_the_timeout_and_seeks_afterwards() -> None:
    world = World(lake_timeout_s=1.0)
    world.outage = "the lake"
    world.log.failures = 1000

    async def scenario() -> None:
        assert await world.service.on_assigned([0]) == {}
        await asyncio.sleep(2 * world.settings.lake_timeout_s)
        failures = world.log.failures
        await until_async(lambda: world.log.failures < failures, "an attempt after the timeout")

        world.outage = ""
        world.log.failures = 0
        await until_async(lambda: world.sought == [{0: 0}], "the seek")

    run(world, scenario)


def test_tick_after_the_writer_was_closed_starts_nothing() -> None:
    writer = World().service.writer
    writer.close()
    writer.publish_pending()
    assert writer._publisher._future is None


def test_new_assignment_aborts_the_pending_one() -> None:
    world = World(2)
    world.log.failures = 10_000

    async def scenario() -> None:
        first = asyncio.create_task(world.service.on_assigned([0]))
        await until_async(lambda: world.log.failures < 10_000, "the first attempt")
        second = asyncio.create_task(world.service.on_assigned([1]))
        assert await first == {}
        world.log.failures = 0
        assert await second == {1: 0}

    run(world, scenario)


def test_rewound_log_raises_an_alert_and_is_reread_without_duplicates() -> None:
    world = World()
    made = world.batches(6)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()
        await until_async(lambda: world.written(made), "the rows")
        await until_async(lambda: world.service.get_consumed_offsets([0]) == {0: 6}, "the position")
        world.log.truncate(0, 3)
        await until_async(lambda: world.sought == [{0: 0}], "the seek to the log's start")
        world.log.append(0, *(readings_message(device, seq) for device, seq, _ in made[3:]))
        world.log.append(0, readings_message("dev-0", 4))
        await world.deliver()
        await until_async(lambda: world.written([*made, ("dev-0", 4, 3)]), "the new batch")

    run(world, scenario)
    assert world.lake.identities() == expected_rows([*made, ("dev-0", 4, 3)])
    assert "rewound" in world.reports[-1]["alarms"][0]["text"]


def test_running_worker_reports_unread_records_that_were_deleted_and_continues(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stream_jobs.worker.consuming.read_positions._SEEK_INTERVAL_S", 0.0)
    world = World()
    first, last = ("first", 1, 3), ("last", 1, 3)
    world.log.append(0, readings_message("first", 1))

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()
        await until_async(lambda: world.service.get_consumed_offsets([0]) == {0: 1}, "the position")
        world.log.append(0, readings_message("deleted", 1), readings_message("last", 1))
        world.log.delete_before(0, 2)

        # After each seek to a deleted offset, a consumer continues at the start of the log.
        for _ in range(SEEKS_MAX + 1):
            world.positions = {0: 2}
            await world.deliver()
        assert world.sought == [{0: 1}] * SEEKS_MAX + [{0: 2}]

        world.positions = {0: 2}
        await world.deliver()
        await until_async(lambda: world.written([first, last]), "the rows after the deleted ones")

    run(world, scenario)
    assert world.lake.identities() == expected_rows([first, last])
    assert "deleted" in world.reports[-1]["alarms"][0]["text"]


def test_records_dropped_by_the_consumer_are_refetched_when_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    """No later record arrives to reveal the gap."""
    monkeypatch.setattr("stream_jobs.worker.assignment_check._IDLE_CHECK_INTERVAL_S", 0.01)
    world = World()

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        made = world.batches(3)
        await until_async(lambda: {0: 0} in world.sought, "the seek")
        await world.deliver()
        await until_async(lambda: world.written(made), "the rows")

    run(world, scenario)


def test_idle_worker_reports_that_it_cannot_reach_the_log_until_it_can(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its lag is 0 meanwhile, because it does not learn of new records."""
    monkeypatch.setattr("stream_jobs.worker.assignment_check._IDLE_CHECK_INTERVAL_S", 0.01)
    world = World()

    def refuse(*_: object) -> None:
        raise RetryError("connection refused")

    async def scenario() -> None:
        await world.service.on_assigned([0])
        with monkeypatch.context() as outage:
            outage.setattr(world.log, "end", refuse)
            await until_async(lambda: "connection refused" in world.reports[-1]["stalled"], "the report")
        await until_async(lambda: not world.reports[-1]["stalled"], "the recovery")

    run(world, scenario)


def test_recreated_topic_is_reread_from_the_start_without_duplicates() -> None:
    world = World()
    made = world.batches(4)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()
        await until_async(lambda: world.service.get_consumed_offsets([0]) == {0: 4}, "the position")
        world.log.log.topic_id = "another"
        assert await world.service.on_assigned([0]) == {0: 0}
        world.positions = {0: 0}
        await world.deliver()
        await until_async(lambda: world.service.get_consumed_offsets([0]) == {0: 4}, "the position again")

    run(world, scenario)
    assert world.lake.identities() == expected_rows(made)
    assert world.reports[-1]["alarm_count"] == 1
    assert world.reports[-1]["outcomes"] == {"accepted": 4, "duplicate": 4}


@pytest.mark.parametrize("seed", extended_except(range(8), 0, 1))
def test_each_row_is_written_once_despite_random_kills_and_lake_failures(seed: int) -> None:
    print(f"seed {seed}")
    rng = random.Random(seed)
    lake = MemoryLake()
    made: list[tuple[str, int, int]] = []

    async def life(world: World, last: bool) -> None:
        services = [world.service] if last else [world.service, world.worker()]
        tasks = [asyncio.create_task(service.run()) for service in services]
        for service in services:
            await service.on_assigned([0])
        for service in services if rng.random() < 0.5 or last else services[:1]:
            world.positions = service.get_consumed_offsets([0])
            await world.deliver(service)  # a worker that is fenced meanwhile seeks, for a later delivery
        if last:
            while not world.written(made):
                await world.deliver()
                await asyncio.sleep(0.01)
        else:
            await asyncio.sleep(rng.choice([0, 0.002, 0.02]))
        for service, task in zip(services, tasks, strict=True):
            if last or rng.random() < 0.3:
                await service.stop()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            service.on_revoked()

    log = MemoryLog()
    for turn in range(8):
        world = World(lake=lake)
        world.log = log
        for _ in range(rng.randrange(1, 12)):
            seq = sum(1 for entry in made if entry[0] == "pi") + 1
            message = readings_message("pi", seq, rows=2)
            made.append(("pi", seq, 2))
            log.append(0, *[message] * rng.choice([1, 1, 2]))
        lake.prepare_errors = [RetryError("full")] * rng.choice([0, 0, 1])
        lake.decide_errors = [FencedError("moved")] * rng.choice([0, 0, 1])
        asyncio.run(asyncio.wait_for(life(world, turn == 7), DEADLINE_S))
    assert lake.identities() == expected_rows(made)


def test_micro_batch_that_is_queued_at_shutdown_is_not_an_error() -> None:
    world = World()

    async def scenario() -> None:
        await world.service.on_assigned([0])
        await world.service.stop()
        await asyncio.wait_for(world.service.run(), DEADLINE_S)

    asyncio.run(scenario())


def test_stop_error_in_a_micro_batch_propagates_from_run() -> None:
    world = World()
    world.batches(2)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        running = asyncio.create_task(world.service.run())
        world.lake.prepare_errors = [StopError("the lake is damaged")]
        await world.deliver()
        with pytest.raises(StopError, match="damaged"):
            await asyncio.wait_for(running, DEADLINE_S)
        await world.service.stop()

    asyncio.run(scenario())


@pytest.mark.parametrize(("rows", "intervals"), [(1, 4), (8_000, 1)])
def test_low_traffic_spaces_micro_batches_further_apart(rows: int, intervals: int) -> None:
    world, clock = World(commit_interval_s=0.05), ManualClock()
    world.service._clock = world.service._schedule._clock = clock

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        made = world.batches(1)
        await world.deliver()
        clock.advance(0.05)
        await until_async(lambda: world.written(made), "the first rows, at once after a pause")
        world.log.append(0, readings_message("dev-0", 2, rows=rows))
        await world.deliver()
        due_s = world.service._schedule._get_next_due_s()
        assert due_s == pytest.approx(clock.monotonic_s() + intervals * 0.05)
        clock.advance(due_s - clock.monotonic_s() + 0.001)
        await until_async(lambda: world.lake.row_count("readings") == 3 + rows, "the other rows")

    run(world, scenario)


def test_reading_that_crosses_a_threshold_does_not_wait_for_the_next_micro_batch(tmp_path: Path) -> None:
    """The clock stands still, so no micro-batch becomes due."""
    world, checked = World(), list[int]()

    class CountingWatch(ThresholdWatch):
        def is_urgent(self, messages: Iterable[bytes]) -> bool:
            messages = list(messages)
            checked.extend(decode_header(message)[0].seq_first for message in messages)
            return super().is_urgent(messages)

    write_thresholds(tmp_path, {NAMES[0]: ReadingThresholds([math.inf])})
    world.service._clock = world.service._schedule._clock = ManualClock()
    world.service._schedule._thresholds = CountingWatch(tmp_path)

    async def deliver(seq: int) -> None:
        world.log.append(0, readings_message("dev-0", seq, rows=1))
        await world.deliver()
        await until_async(lambda: seq in checked, "the check of the record")

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await deliver(1)
        await until_async(lambda: world.lake.row_count("readings") == 1, "the first value of the series")
        await deliver(2)
        await deliver(3)
        assert (checked, world.lake.row_count("readings")) == ([1, 2, 3], 1)

    run(world, scenario)


@pytest.mark.parametrize(
    ("lake", "setting_s", "intervals_s"),
    [("lake", 0, (0.5, 2)), ("s3://plant/lake", 0, (2, 30)), ("s3://plant/lake", 0.5, (0.5, 2)), ("lake", 5, (5, 2))],
)
def test_only_the_default_commit_interval_is_longer_in_an_object_store(
    lake: str, setting_s: float, intervals_s: tuple[float, float]
) -> None:
    assert WorkerSettings(lake=lake, commit_interval_s=setting_s).micro_batch_intervals_s == intervals_s


@pytest.mark.parametrize(
    ("runs_user_code", "waiting_for", "problem"),
    [(False, "", "the micro-batch thread has been stuck for 200 s"), (False, "the lake", ""), (True, "", "")],
)
def test_a_blocked_micro_batch_thread_is_stuck_unless_it_waits_for_a_server_or_runs_user_code(
    runs_user_code: bool, waiting_for: str, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, world, released = ManualClock(), World(), threading.Event()
    monkeypatch.setattr(
        "stream_jobs.worker.writing.micro_batch_thread.process_health", health := ProcessHealth(clock.monotonic_s)
    )

    async def block_the_thread() -> None:
        world.service.beat(runs_user_code=runs_user_code)
        action = asyncio.create_task(world.service._thread.run(lambda: released.wait(DEADLINE_S)))
        await asyncio.sleep(0)
        world.service.writer.waiting_for = waiting_for
        clock.advance(200)
        world.service.beat(runs_user_code=runs_user_code)
        found = health.find_liveness_problem(120)
        released.set()
        await action
        assert (found, health.find_liveness_problem(120)) == (problem, "")

    asyncio.run(block_the_thread())


def test_backlog_of_a_slow_step_is_committed_in_seconds_of_work_also_after_records_that_cost_nothing() -> None:
    job = Job("slow")
    stored_at_calls = []

    @job.step(stream="readings", table="scores")
    def scores(rows: Any) -> Any:
        stored_at_calls.append(world.lake.row_count("scores"))
        function_time.seconds += 0.005 * rows.num_rows
        return rows

    world = World(job=job)
    for _ in range(50):
        world.log.append(0, b"not a batch" * 1000)
    world.batches(60, rows=50)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()
        await until_async(lambda: world.lake.row_count("scores") == 3000, "all results")

    run(world, scenario)
    sizes = [after - before for before, after in pairwise([*stored_at_calls, 3000])]
    assert 200 <= max(sizes) <= 400


def test_assignment_during_a_long_call_is_reported_as_stalled_and_completes_afterwards(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    job = Job("slow")
    called, released = threading.Event(), threading.Event()

    @job.step(stream="readings", table="scores")
    def scores(rows: Any) -> Any:
        called.set()
        released.wait(DEADLINE_S)
        return rows

    world = World(job=job)
    world.batches(10, rows=50)
    monkeypatch.setattr("stream_jobs.worker.consuming.assignment_wait.REPORTED_AFTER_S", 0.0)

    async def scenario() -> None:
        world.positions = await world.service.on_assigned([0])
        await world.deliver()
        await until_async(called.is_set, "the call")

        monkeypatch.setattr("stream_jobs.worker.assignment._MICRO_BATCH_WAIT_S", 0.01)
        assert await world.service.on_assigned([0]) == {}
        await until_async(lambda: "its share of the partitions" in world.reports[-1]["stalled"], "the problem")

        released.set()
        await until_async(lambda: world.sought, "the seek")
        await world.deliver()
        await until_async(lambda: world.lake.row_count("scores") == 500, "all results")

    run(world, scenario)
    assert world.reports[-1]["stalled"] == ""
