"""Tests for `LakeWriter`: concurrent schema changes, restarts of the log, failing steps and users' jobs."""

import inspect
from collections.abc import Iterator
from concurrent.futures import wait
from dataclasses import replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pytest

import lake
from edgewater.errors import FencedError, RejectError, RetryError, StopError
from edgewater.protocol import wire
from edgewater.protocol.columns import Column, float_column, integer_column, string_column, timestamp_column
from edgewater.protocol.topics import LOG_CHECKPOINTS
from edgewater.protocol.wire import GapReason
from edgewater.system.clock import ManualClock
from lake.tables import staging
from stream_jobs.checkpoints.records import encode_checkpoint
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.writing.lake_writer import REJECTIONS_MAX, LakeWriter
from tests.support.fakes.worker_fakes import (
    NOW_US,
    Link,
    MemoryLake,
    MemoryLog,
    epoch,
    readings_message,
    records_of,
    value_of,
)


class World:
    """A writer on an in-memory lake."""

    def __init__(
        self, job: Job = default_job, check: Any = None, clock: ManualClock | None = None, **more: Any
    ) -> None:
        self.log, self.lake = MemoryLog(), MemoryLake()
        self.alarms: list[str] = []
        self.writer = LakeWriter(
            job=job, lake=self.lake, link=Link, open_log=lambda: self.log, clock=clock or ManualClock(),
            alarm=self.alarms.append, check=check, **more,
        )  # fmt: skip

    def write(self, *messages: bytes) -> None:
        """Restore partition 0, then write `messages` from it."""
        partitions = self.writer.restore_partitions([0], lambda: False)
        records = records_of(0, messages, partitions[0].offset)
        for message in messages:
            self.log.append(0, message)
        self.writer.write_micro_batch(partitions, {0: records}, lambda: False)


@pytest.fixture
def world() -> Iterator[World]:
    """Create a writer for the default job."""
    found = World()
    yield found
    found.writer.close()


def test_rejected_commit_is_retried_and_stops_the_worker_only_if_it_persists(world: World) -> None:
    for _ in range(2):
        world.lake.prepare_errors = [RejectError("table readings has no column 'value'")]
        with pytest.raises(FencedError, match="a table was changed during the micro-batch: table readings has no"):
            world.write(readings_message("pi", 1))
    world.write(readings_message("pi", 1))
    assert world.lake.row_count("readings") == 3
    world.lake.prepare_errors = [RejectError("no")] * REJECTIONS_MAX
    for _ in range(REJECTIONS_MAX - 1):
        with pytest.raises(FencedError):
            world.write(readings_message("pi", 2))
    with pytest.raises(StopError, match="the lake rejects rows that passed its schema check: no; please report it"):
        world.write(readings_message("pi", 2))


@pytest.mark.parametrize("log_start", [0, 2, 3])
def test_state_that_a_repair_has_cleared_is_rebuilt_from_the_log(world: World, log_start: int) -> None:
    world.write(*(readings_message("pi", seq) for seq in (1, 2, 3)))
    checkpoint = encode_checkpoint(world.log.id, world.log.log.deduplicate(0, 3), world.log.records(0)[2].crc32)
    world.log.log.append(LOG_CHECKPOINTS, 0, None, checkpoint)
    world.log.delete_before(0, log_start)
    key = default_job.name, 0
    world.lake.heads[key] = replace(world.lake.heads[key], state=b"")

    assert world.writer.restore_partitions([0], lambda: False)[0].offset == 3
    world.write(*(readings_message("pi", seq) for seq in (2, 3, 4)))
    assert world.lake.row_count("readings") == 4 * 3
    assert world.alarms == []


def test_unavailable_schema_check_is_retried_without_dead_letters() -> None:
    failures = [RetryError("the disk is slow")] * 2

    def check(table: str, rows: Any) -> Any:
        if failures:
            raise failures.pop()
        return rows

    world = World(check=check)
    world.write(readings_message("pi", 1))
    world.writer.close()
    assert world.lake.row_count("readings") == 3
    assert "dead_letters" not in world.lake.tables


def test_records_read_before_a_log_restart_are_dropped(world: World) -> None:
    """After a power loss, the truncated log has grown past the worker's offset. Only the reconnect reveals that."""
    first, others = (
        [readings_message("pi", seq) for seq in (1, 2, 3)],
        [readings_message("esp", n) for n in range(1, 6)],
    )
    world.write(*first)
    partitions = world.writer.restore_partitions([0], lambda: False)
    world.log.truncate(0, 1)
    world.log.append(0, *others)
    assert partitions[0].offset == 3
    assert len(world.log.records(0)) == 6
    late = {0: records_of(0, others[2:], 3)}
    assert world.writer.split_at_handovers(partitions, late, lambda: False)[0] == late, "nobody knows yet"
    world.log.restart()
    with pytest.raises(FencedError, match="reconnected to the log, which may have been truncated meanwhile"):
        world.writer.split_at_handovers(partitions, late, lambda: False)
    partitions = world.writer.restore_partitions([0], lambda: False)
    assert partitions[0].offset == 0
    assert "another record at 2 than the lake consumed there: the log was rewound" in world.alarms[-1]
    told = len(world.alarms)
    partitions = world.writer.restore_partitions([0], lambda: False)
    assert len(world.alarms) == told, "it is told once, however often the group moves"
    again = {0: records_of(0, [first[0], *others])}
    ready, _ = world.writer.split_at_handovers(partitions, again, lambda: False)
    world.writer.write_micro_batch(partitions, ready, lambda: False)
    found = [(row["device"], row["seq"]) for row in world.lake.rows("readings")]
    assert sorted(set(found)) == [("esp", n) for n in range(1, 6)] + [("pi", n) for n in (1, 2, 3)]
    assert len(found) == 3 * 8


def test_replaced_log_client_counts_as_a_reconnect(world: World) -> None:
    """The log may have been truncated while it was unreachable."""
    world.write(readings_message("pi", 1))
    partitions = world.writer.restore_partitions([0], lambda: False)
    world.writer._restorer.close_log_client()
    with pytest.raises(FencedError, match="may have been truncated"):
        world.writer.split_at_handovers(partitions, {0: records_of(0, [b"x"], 1)}, lambda: False)
    partitions = world.writer.restore_partitions([0], lambda: False)
    assert world.writer.split_at_handovers(partitions, {0: records_of(0, [b"x"], 1)}, lambda: False)[0]


def _message(stream: str, seq: int, *columns: Column) -> bytes:
    body = wire.encode_columns([timestamp_column("ts", [1]), *columns])
    return wire.encode_batch(body, device="pi", epoch=epoch(), seq=seq, rows=1, stream=stream)


def test_user_job_stores_only_its_own_dead_letters() -> None:
    job = Job("gas", {"gas": {"ts": "timestamp", "level": "int64"}})
    job.step(stream="gas", table="levels")(lambda rows: rows)
    job.step(stream="readings", table="r")(print)
    messages = [
        b"nonsense",
        _message("gas", 1, integer_column("level", [7])),
        _message("gas", 2, string_column("grade", ["high"])),
        _message("doors", 3, integer_column("x", [1])),
        _message("readings", 4, float_column("only", [1.0])),
        wire.encode_skip(device="pi", epoch=epoch(), seq_first=5, seq_last=5, reason=GapReason.LOST),
        wire.encode_batch(b"no columns", device="pi", epoch=epoch(), seq=6, rows=1, stream="gas"),
    ]
    world = World(job)
    world.write(*messages)
    world.writer.close()
    assert {table: world.lake.row_count(table) for table in world.lake.tables} == {"levels": 1, "dead_letters": 1}
    (letter,) = world.lake.rows("dead_letters")
    assert (letter["job"], letter["seq"]) == ("gas", 2)
    assert "are not the columns ['level', 'ts']" in letter["reason"]
    default = World()
    default.write(*messages)
    default.writer.close()
    assert [(row["seq"], row["job"]) for row in default.lake.rows("dead_letters")] == [
        (None, None), (4, "readings"), (6, None),
    ]  # fmt: skip
    assert {table: default.lake.row_count(table) for table in ("doors", "gas", "skipped")} == {
        "doors": 1, "gas": 2, "skipped": 1,
    }  # fmt: skip


def test_partial_aggregates_of_a_job_are_merged_when_read(tmp_path: Path) -> None:
    job = Job("sums")
    folded = [("device", pa.string(), b"key"), ("total", pa.float64(), b"sum"), ("batches", pa.int64(), b"sum")]
    schema = pa.schema([pa.field(name, kind, metadata={b"edgewater.fold": fold}) for name, kind, fold in folded])

    @job.step(stream="readings", table="totals")
    def totals(rows: Any) -> Any:
        total = pc.sum(rows["value"]).as_py()
        return pa.table({"device": ["pi"], "total": [total], "batches": [1]}, schema=schema)

    with lake.open(tmp_path, create=True) as here:
        log = MemoryLog()
        writer = LakeWriter(
            job=job, lake=here._commits, link=staging.PositionUpdate, open_log=lambda: log, clock=ManualClock(),
            alarm=print, check=here.check,
        )  # fmt: skip
        for seq in (1, 2, 3):
            partitions = writer.restore_partitions([0], lambda: False)
            message = readings_message("pi", seq)
            log.append(0, message)
            writer.write_micro_batch(partitions, {0: records_of(0, [message], seq - 1)}, lambda: False)
        writer.close()
        (row,) = here.snapshot().query("SELECT * FROM totals").arrow().to_pylist()
    values = [value_of("pi", seq, row) for seq in (1, 2, 3) for row in range(3)]
    assert row == {"device": "pi", "total": pytest.approx(sum(values)), "batches": 3}


def test_step_failures_are_logged_at_once_and_then_rate_limited(caplog: pytest.LogCaptureFixture) -> None:
    job = Job("j")

    @job.step(stream="readings", table="t")
    def fails(rows: Any) -> Any:
        raise ValueError("always")

    line = inspect.getsourcelines(fails)[1] + 2
    clock = ManualClock()
    world = World(job, clock=clock)
    with caplog.at_level("WARNING", "edgewater.worker"):
        world.write(readings_message("pi", 1), readings_message("pi", 2))
        world.write(readings_message("pi", 3))
        clock.advance(11)
        world.write(readings_message("pi", 4))
    world.writer.close()
    tail = f"batches (see the table dead_letters); last error: ValueError: always ({__file__}:{line})"
    assert [record.getMessage() for record in caplog.records] == [
        f"step fails failed for 2 {tail}", f"step fails failed for 2 {tail}",
    ]  # fmt: skip
    assert world.lake.row_count("dead_letters") == 4


def test_step_is_reported_as_failing_until_it_succeeds_for_a_while() -> None:
    job = Job("j")
    well = False

    @job.step(stream="readings", table="t")
    def moody(rows: Any) -> Any:
        if not well:
            raise ValueError("no")

    clock = ManualClock()
    world = World(job, clock=clock)
    world.write(readings_message("pi", 1))
    world.write(readings_message("pi", 2))
    (failing,) = world.writer.failing.list_entries()
    assert (failing["step"], failing["batches"]) == ("moody", 2)
    assert failing["last_error"].startswith("ValueError: no (")
    well = True
    world.write(readings_message("pi", 3))
    world.writer.close()
    assert world.writer.failing.list_entries()
    clock.advance(61)
    assert not world.writer.failing.list_entries()


def test_rows_that_would_exceed_the_table_limit_become_dead_letters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stream_jobs.worker.writing.lake_writer.TABLES_MAX", 3)
    with lake.open(tmp_path, create=True) as here:
        here.commit({"gas": pa.table({"level": [0.5]}), "old": pa.table({"a": [1]})})
        log = MemoryLog()
        writer = LakeWriter(
            job=default_job, lake=here._commits, link=staging.PositionUpdate, open_log=lambda: log, clock=ManualClock(),
            alarm=print, check=here.check, tables=lambda: here.snapshot().tables,
        )  # fmt: skip
        names = ["gas_1", "gas_2", "gas", "gas_1", "gas_3"]
        messages = [_message(name, seq, float_column("level", [1.0])) for seq, name in enumerate(names, 1)]
        writer.write_micro_batch(
            writer.restore_partitions([0], lambda: False), {0: records_of(0, messages)}, lambda: False
        )
        writer.close()
        assert here.snapshot().query("SELECT seq FROM gas_1 ORDER BY seq").arrow()["seq"].to_pylist() == [1, 4]
        assert here.snapshot().query("SELECT max(seq) AS seq FROM gas").arrow()["seq"].to_pylist() == [3]
        letters = here.snapshot().query("SELECT seq, reason FROM dead_letters ORDER BY seq").arrow().to_pylist()
    assert [letter["seq"] for letter in letters] == [2, 5]
    assert "tables of the lake of 4 exceeds its limit of 3; gas_2 would be a new one" in letters[0]["reason"]


def test_unexpected_publish_error_stops_the_worker_even_when_idle(world: World) -> None:
    world.lake.apply_errors = [ValueError("a bug")]
    world.writer.publish_pending()
    assert world.writer._publisher._future is not None
    wait([world.writer._publisher._future])
    with pytest.raises(ValueError, match="a bug"):
        world.writer.publish_pending()


def test_idle_worker_detects_a_log_restart_or_another_writer(world: World) -> None:
    """Another worker may be waiting for its writes at an IN marker, and no record would trigger the check."""
    world.write(readings_message("pi", 1))
    partitions = world.writer.restore_partitions([0], lambda: False)
    world.writer.check_idle(partitions)
    world.log.restart()
    with pytest.raises(FencedError, match="reconnected to the log"):
        world.writer.check_idle(partitions)
    partitions = world.writer.restore_partitions([0], lambda: False)
    other = LakeWriter(
        job=default_job, lake=world.lake, link=Link, open_log=lambda: world.log, clock=ManualClock(), alarm=print
    )
    world.log.append(0, readings_message("pi", 2))
    other.write_micro_batch(
        other.restore_partitions([0], lambda: False), {0: records_of(0, [readings_message("pi", 2)], 1)}, lambda: False
    )
    other.close()
    with pytest.raises(FencedError, match="another worker has written records of partition 0"):
        world.writer.check_idle(partitions)


def test_expired_rows_are_written_and_raise_one_alert_per_device() -> None:
    clock = ManualClock(NOW_US + 40 * 86_400_000_000)
    world = World(clock=clock, retention_s={"readings": 30 * 86_400})
    for seq in (1, 2):
        world.write(readings_message("pi", seq))
    world.write(readings_message("esp", 1))
    world.writer.close()
    assert world.writer.expired_rows.rows == world.lake.row_count("readings") == 9
    assert [alarm[:40] for alarm in world.alarms] == [
        "3 rows of 'pi' are older than the 30 day",
        "3 rows of 'esp' are older than the 30 da",
    ]
