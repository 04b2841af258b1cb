"""Tests for `RecordIntake`, without a service, a log or a lake: offsets, the schedule and backpressure."""

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import pytest

from edgewater.limits import MIB
from edgewater.protocol.streams import MARKS
from edgewater.system.clock import ManualClock
from stream_jobs.service_alerts import DataLoss
from stream_jobs.threshold_watch import ReadingThresholds, ThresholdWatch, write_thresholds
from stream_jobs.worker.consuming.read_positions import SEEKS_MAX, ReadPositions
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, RecordBuffer
from stream_jobs.worker.record_intake import RecordIntake
from stream_jobs.worker.settings import WorkerSettings
from stream_jobs.worker.writing.micro_batch_schedule import MicroBatchSchedule
from tests.support.fakes.worker_fakes import NAMES, readings_message


class Consumer:
    """Delivers records of partition 0 to an intake, and records its seeks and alerts."""

    def __init__(self, *, log_lacks_offsets: bool = False, hurried: Sequence[str] = ()) -> None:
        self.seeks: list[dict[int, int]] = []
        self.alerts: list[str] = []
        self.clock = ManualClock()
        self.buffer = RecordBuffer(2 * MIB)
        self.buffer.reset({0: 0})
        self.schedule = MicroBatchSchedule(WorkerSettings(), self.buffer, self.clock, None, lambda: hurried)

        async def are_offsets_missing(_record: ConsumedRecord, _expected: int) -> bool:
            return log_lacks_offsets

        self.intake = RecordIntake(
            self.buffer,
            ReadPositions(self, self.buffer, self.clock),
            self.schedule,
            transaction_bytes_max=MIB,
            are_offsets_missing=are_offsets_missing,
            raise_alert=self.alerts.append,
        )

    async def seek(self, positions: Mapping[int, int]) -> None:
        self.seeks.append(dict(positions))

    def end_offset(self, _partition: int) -> None:
        return None

    async def deliver(self, *offsets: int, size_bytes: int = 1) -> None:
        await self.intake.offer(*(ConsumedRecord(0, offset, 0, bytes(size_bytes)) for offset in offsets))

    def deliver_once_a_second(self, *offsets: int) -> None:
        for offset in offsets:
            asyncio.run(self.deliver(offset))
            self.clock.advance(1)

    def take_offsets(self) -> list[int]:
        return [record.offset for record in self.buffer.take_micro_batch(4 * MIB).get(0, [])]


async def is_waiting(task: asyncio.Task[None]) -> bool:
    """Let the event loop run what is ready, and return True if `task` has not finished by then."""
    for _ in range(10):
        await asyncio.sleep(0)
    return not task.done()


def test_repeated_records_are_dropped_and_records_that_are_ahead_cause_one_seek() -> None:
    consumer = Consumer()
    asyncio.run(consumer.deliver(0, 1, 0, 4, 5, 2))

    assert consumer.take_offsets() == [0, 1, 2]
    assert consumer.seeks == [{0: 2}]


def test_offsets_that_the_log_lacks_are_reported_and_skipped_after_seeks_have_failed() -> None:
    consumer = Consumer(log_lacks_offsets=True)
    consumer.deliver_once_a_second(0, *[4] * (SEEKS_MAX + 1), 5)

    assert consumer.take_offsets() == [0, 4, 5]
    assert consumer.seeks == [{0: 1}] * SEEKS_MAX
    assert consumer.alerts == ["the log has no records 1 to 3 of partition 0; continuing at 4"]
    assert isinstance(consumer.alerts[0], DataLoss)


def test_offsets_that_the_log_has_are_never_skipped() -> None:
    consumer = Consumer(log_lacks_offsets=False)
    consumer.deliver_once_a_second(0, *[4] * 10)

    assert consumer.take_offsets() == [0]
    assert consumer.seeks == [{0: 1}] * 10
    assert consumer.alerts == []


def test_micro_batch_is_due_before_its_interval_once_it_fills_a_transaction() -> None:
    async def scenario() -> None:
        consumer = Consumer()
        due = asyncio.create_task(consumer.schedule.wait())
        await consumer.deliver(0)
        assert consumer.schedule.arrived.is_set()
        assert await is_waiting(due)

        await consumer.deliver(1, size_bytes=MIB)
        assert not await is_waiting(due)

    asyncio.run(scenario())


def process_micro_batch(buffer: RecordBuffer) -> None:
    buffer.take_micro_batch(4 * MIB)
    buffer.finish_micro_batch()


@pytest.mark.parametrize(
    "release",
    [
        pytest.param(process_micro_batch, id="micro-batch"),
        pytest.param(lambda buffer: buffer.reset({}), id="revocation"),
        pytest.param(lambda buffer: buffer.pause(0, 0), id="shard handover"),
        pytest.param(RecordBuffer.stop_waiting, id="shutdown"),
    ],
)
def test_full_buffer_blocks_the_consumer_until_it_is_released(release: Callable[[RecordBuffer], None]) -> None:
    async def scenario() -> None:
        consumer = Consumer()
        delivery = asyncio.create_task(consumer.deliver(0, 1, 2, size_bytes=MIB))
        assert await is_waiting(delivery)
        assert consumer.buffer.get_expected_offset(0) == 2

        release(consumer.buffer)
        assert not await is_waiting(delivery)

    asyncio.run(scenario())


@pytest.mark.parametrize(("held_s", "wait_s"), [(0, 2.0), (1.0, 1.0), (1.8, 0.2), (3600, 0.2)])
def test_time_for_which_a_mapping_has_held_a_record_shortens_its_wait(held_s: float, wait_s: float) -> None:
    consumer = Consumer()
    now_s = consumer.schedule._last_micro_batch_s = consumer.clock.monotonic_s()
    asyncio.run(consumer.intake.offer(ConsumedRecord(0, 0, 0, b"x"), ConsumedRecord(0, 1, 0, b"x", held_s)))
    assert consumer.schedule._get_next_due_s() == pytest.approx(now_s + wait_s)


def test_urgent_value_in_the_first_record_starts_a_micro_batch_without_a_wait(tmp_path: Path) -> None:
    consumer = Consumer()
    write_thresholds(tmp_path, {NAMES[0]: ReadingThresholds([math.inf])})
    consumer.schedule._thresholds = ThresholdWatch(tmp_path)

    async def scenario() -> None:
        await consumer.intake.offer(ConsumedRecord(0, 0, 0, readings_message("pump", 1, rows=1)))
        assert not await is_waiting(asyncio.create_task(consumer.schedule.wait()))

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("fields", "wait_s"),
    [
        ({"function": "mapping.shop"}, 0.05),
        ({"function": "mapping.sensors"}, 1.5),
        ({"function": "mapping.shop", "stream": MARKS}, 1.5),
    ],
    ids=["hurried", "other mapping", "mark"],
)
def test_only_the_rows_of_a_hurried_mapping_skip_the_intervals(fields: dict[str, str], wait_s: float) -> None:
    consumer = Consumer(hurried=["shop"])
    now_s = consumer.clock.monotonic_s()
    consumer.schedule._last_micro_batch_s = now_s - 0.5
    message = readings_message("pump", 1, **fields)
    asyncio.run(consumer.intake.offer(ConsumedRecord(0, 0, 0, b"x"), ConsumedRecord(0, 1, 0, message)))
    assert consumer.schedule._get_next_due_s() == pytest.approx(now_s + wait_s)


def test_hurried_record_ends_a_wait_that_has_begun() -> None:
    consumer = Consumer(hurried=["shop"])

    async def scenario() -> None:
        await consumer.deliver(0)
        waiting = asyncio.create_task(consumer.schedule.wait())
        assert await is_waiting(waiting)

        await consumer.intake.offer(ConsumedRecord(0, 1, 0, readings_message("pump", 1, function="mapping.shop")))
        consumer.clock.advance(0.05)
        assert not await is_waiting(waiting)

    asyncio.run(scenario())
