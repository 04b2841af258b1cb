"""After any edit of a job, each stateless step gets every row once, or the rows that it misses are reported."""

import contextlib
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from edgewater import Job
from edgewater.errors import FencedError
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.devices.tombstones import build_tombstone_update
from lake.tables.staging import PositionUpdate
from stream_jobs.checkpoints.records import encode_checkpoint
from stream_jobs.engine.management import delete_job
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.table_status import describe_tables
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.positions import step_catch_up
from stream_jobs.worker.positions.removed_steps import list_jobs_without_steps, record_removed_steps
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.cases import extended_except
from tests.support.fakes.worker_fakes import NOW_US, Link, MemoryLake, MemoryLog, readings_message

FIRST = "first readings a"
SECOND = "second readings b"


def never() -> bool:
    return False


def build_job(name: str, steps: tuple[str, ...]) -> Job:
    """Each step is given as "function stream table...", and copies the identity of its rows to each table."""
    job = Job(name)
    for step in steps:
        function, stream, *tables = step.split()

        def copy(rows: Any, tables: list[str] = tables) -> Any:
            copies = rows.select(["device", "seq"])
            return dict.fromkeys(tables, copies) if len(tables) > 1 else copies

        copy.__name__ = function
        job.step(stream=stream, tables=tables)(copy)
    return job


class Plant:
    """A log and a lake in memory, and the worker that was started last."""

    def __init__(self, partitions: int = 1) -> None:
        self.log = MemoryLog(partitions)
        self.lake: Any = MemoryLake()
        self.options: dict[str, Any] = {"link": Link, "tables": lambda: self.lake.tables}
        self.clock = ManualClock(NOW_US + 3600 * 10**6)
        self.numbers = [*range(partitions)]
        self.sent: Counter[str] = Counter()
        self.alerts: list[str] = []
        self.writers: list[LakeWriter] = []

    def send(self, stream: str = "readings", device: str = "pi", *, again: bool = False) -> None:
        self.sent[device] += not again
        partition = next(number for number in self.numbers if self.log.log.deduplicate(number, 0).owns(device))
        self.log.append(partition, readings_message(device, self.sent[device], rows=1, stream=stream))

    def start(self, *steps: str, name: str = "plant", numbers: list[int] | None = None) -> None:
        self.job = build_job(name, steps)
        self.writer = LakeWriter(
            job=self.job,
            lake=self.lake,
            open_log=lambda: self.log,
            clock=self.clock,
            alarm=self.alerts.append,
            **self.options,
        )
        self.writers.append(self.writer)
        self.partitions = self.writer.restore_partitions(numbers or self.numbers, never)

    def consume(self) -> None:
        for number, partition in self.partitions.items():
            unread = self.log.read(LOG_BATCHES, number, partition.offset, self.log.end(LOG_BATCHES, number))
            if records := [ConsumedRecord(number, item.offset, item.append_time_ms, item.value) for item in unread]:
                self.writer.write_micro_batch(self.partitions, {number: records}, never)

    def catch_up(self, parts_max: int = 1000) -> None:
        for _ in range(parts_max):
            if self.writer.catch_up.is_pending:
                self.writer.write_missed_records(self.partitions, never)

    def run(self, *steps: str, name: str = "plant") -> None:
        """Run a version of the job, during which one row arrives."""
        self.start(*steps, name=name)
        self.send()
        self.consume()
        self.catch_up()

    def remove_steps(self) -> None:
        record_removed_steps(self.lake, "plant", lambda: self.log, self.clock.time_us())

    def trim(self, offset: int) -> None:
        state = self.log.log.deduplicate(0)
        self.log.log.append(
            LOG_CHECKPOINTS, 0, None, encode_checkpoint(self.log.id, state, self.log.records(0)[-1].crc32)
        )
        self.log.delete_before(0, offset)

    def seqs(self, table: str, device: str = "pi") -> list[int]:
        if isinstance(self.lake, MemoryLake):
            rows = [row for chunk in self.lake.tables.get(table, ()) for row in chunk.to_pylist()]
        else:
            self.writer.close()
            rows = self.lake.snapshot().query(f"FROM {table}").dicts()
        return sorted(row["seq"] for row in rows if row["device"] == device)

    def notices(self) -> list[tuple[str, str]]:
        return [(notice["level"], notice["name"]) for notice in self.writer.catch_up.list_notices("plant")]

    def close(self) -> None:
        for writer in self.writers:
            writer.close()


@pytest.fixture
def plant() -> Iterator[Plant]:
    with contextlib.closing(Plant()) as plant:
        yield plant


@pytest.fixture
def real_plant(plant: Plant, tmp_path: Path) -> Plant:
    """The same with a real lake, in which small micro-batches stay uncommitted."""
    plant.lake = open_commits(tmp_path, create=True)
    plant.options = {"link": PositionUpdate, "tables": lambda: plant.lake.snapshot().tables, "commit_delay_max_s": 60}
    return plant


@pytest.mark.parametrize(
    "versions",
    [
        pytest.param([[SECOND], [], [SECOND]], id="removed and restored"),
        pytest.param([[], [], [SECOND]], id="added"),
        pytest.param([[SECOND], ["renamed readings b"], [SECOND]], id="renamed and back"),
        pytest.param([[SECOND], [], ["renamed readings b"]], id="restored under another name"),
        pytest.param([[SECOND], ["second reading b"], [SECOND]], id="another stream and back"),
        pytest.param([["second reading b"], ["second reading b"], [SECOND]], id="corrected stream"),
        pytest.param([[SECOND], ["second readings c"], [SECOND]], id="another table and back"),
        pytest.param([["second readings b c"], [SECOND], ["second readings b c"]], id="table that stayed"),
        pytest.param(
            [["second readings b c"], ["second readings c"], ["second readings b c"]], id="table that returned"
        ),
    ],
)
def test_edited_step_and_its_sibling_get_every_row_once(plant: Plant, versions: list[list[str]]) -> None:
    for steps in versions:
        plant.run(FIRST, *steps)
    assert plant.seqs("a") == plant.seqs("b") == [1, 2, 3]
    assert plant.notices() == []


def test_one_of_two_steps_with_the_same_table_catches_up_alone(plant: Plant) -> None:
    plant.run(FIRST, "second readings a")
    plant.run(FIRST)
    plant.run(FIRST, "second readings a")
    assert plant.seqs("a") == [1, 1, 2, 2, 3, 3]


def test_new_table_of_a_running_step_gets_only_new_rows_and_says_so(plant: Plant) -> None:
    plant.run(FIRST)
    plant.run("first readings a b")
    assert (plant.seqs("a"), plant.seqs("b")) == ([1, 2], [2])
    assert plant.notices() == [("note", "b")]


def test_upgrade_repeats_no_row_and_reports_a_step_that_was_removed_before_it(plant: Plant) -> None:
    plant.run(FIRST, SECOND)
    del plant.lake.heads["plant/coverage", 0]
    plant.run(FIRST)
    assert plant.notices() == []

    plant.run(FIRST, SECOND)
    assert (plant.seqs("a"), plant.seqs("b")) == ([1, 2, 3], [1, 3])
    assert plant.notices() == [("note", "b")]


def test_step_that_moves_to_another_job_and_back_repeats_no_row(plant: Plant) -> None:
    other = "other readings c"
    for here, there in (([SECOND], []), ([], [SECOND]), ([SECOND], [])):
        plant.run(other, *there, name="other")
        plant.start(FIRST, *here)
        plant.consume()
        plant.catch_up()
    assert plant.seqs("b") == [1, 2, 3]
    assert plant.notices() == [("note", "b")]


@pytest.mark.parametrize(("log_start", "expected"), [(2, [1, 3, 4]), (3, [1, 4])])
def test_rows_that_the_log_has_deleted_are_reported(real_plant: Plant, log_start: int, expected: list[int]) -> None:
    plant = real_plant
    plant.run(FIRST, SECOND)
    plant.send()
    plant.run(FIRST)
    plant.trim(log_start)
    plant.run(FIRST, SECOND)

    plant.start(FIRST, SECOND)
    assert (plant.seqs("a"), plant.seqs("b")) == ([1, 2, 3, 4], expected)
    assert plant.notices() == [("alert", "b")]

    register_job(plant.lake, plant.job)
    notes = {table.entry.name: table.to_json(NOW_US)["notes"] for table in describe_tables(plant.lake.snapshot())}
    assert notes["a"] == []
    assert (
        "step second of job plant has missed the rows of readings that arrived from 2026-09-21 14:13:21Z"
        in notes["b"][0]
    )


@pytest.mark.parametrize(
    ("log_start", "step", "expected", "notices"),
    [(0, FIRST, [1, 2, 3, 4], []), (2, FIRST, [1, 3, 4], [("alert", "a")]), (2, SECOND, [3, 4], [])],
)
def test_job_without_steps_stops_reading_until_it_has_one_again(
    real_plant: Plant, log_start: int, step: str, expected: list[int], notices: list[tuple[str, str]]
) -> None:
    plant = real_plant
    plant.run(FIRST)
    plant.send()
    plant.remove_steps()
    assert list_jobs_without_steps(plant.lake) == {"plant"}

    plant.send()
    plant.trim(log_start)
    plant.run(step)
    assert list_jobs_without_steps(plant.lake) == set()
    assert (plant.seqs(step[-1]), plant.notices(), plant.alerts) == (expected, notices, [])
    for notice in plant.writer.catch_up.list_notices("plant"):
        assert "arrived from 2026-09-21 14:13:21Z" in notice["text"]


def test_removing_steps_commits_nothing_for_a_job_that_had_none(real_plant: Plant) -> None:
    def assert_nothing_is_committed() -> None:
        positions = real_plant.lake.list_positions()
        real_plant.remove_steps()
        assert real_plant.lake.list_positions() == positions

    assert_nothing_is_committed()
    real_plant.run(FIRST)
    real_plant.remove_steps()
    assert_nothing_is_committed()
    delete_job(real_plant.lake, "plant", data=True)
    assert_nothing_is_committed()


def test_trimmed_log_is_a_loss_only_for_a_job_that_was_reading_it(plant: Plant) -> None:
    plant.run(FIRST)
    plant.send()
    plant.send()
    plant.trim(2)

    plant.run(SECOND, name="new")
    assert (plant.seqs("b"), plant.alerts) == ([3, 4], [])
    plant.run(FIRST)
    assert "at most 1 batch is lost" in plant.alerts[0]


def test_log_that_is_rewound_during_a_catch_up_doubles_nothing_and_is_reported(plant: Plant) -> None:
    plant.run(FIRST, SECOND)
    plant.run(FIRST)
    plant.start(FIRST, SECOND)
    plant.log.truncate(0, 1)

    plant.run(FIRST, SECOND)
    assert plant.seqs("b") == [1, 3]
    assert plant.notices() == [("alert", "b")]


def test_catching_up_does_not_bring_back_an_erased_device(real_plant: Plant) -> None:
    real_plant.send(device="gone")
    real_plant.run(FIRST)
    real_plant.lake.write({}, [build_tombstone_update(real_plant.lake, "gone", real_plant.clock.time_us())])
    real_plant.run(FIRST, SECOND)
    assert (real_plant.seqs("b"), real_plant.seqs("b", "gone")) == ([1, 2], [])


def test_deleted_job_starts_without_its_gaps(real_plant: Plant) -> None:
    real_plant.run(FIRST)
    real_plant.start(FIRST, SECOND)
    register_job(real_plant.lake, real_plant.job)
    delete_job(real_plant.lake, "plant", data=True)

    real_plant.run(FIRST, SECOND)
    assert real_plant.seqs("b") == [1, 2]


def test_edit_fences_a_process_that_still_runs_the_previous_version(plant: Plant) -> None:
    plant.run(FIRST)
    previous = plant.writer, plant.partitions
    plant.start(FIRST, SECOND)

    plant.writer, plant.partitions = previous
    plant.send()
    with pytest.raises(FencedError):
        plant.consume()


@pytest.mark.parametrize("seed", extended_except(range(20), 0))
def test_random_edits_kills_and_duplicates_leave_every_row_once(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(step_catch_up, "PART_BYTES_MAX", 600)
    rng = random.Random(seed)
    streams = {"a": "readings", "b": "readings", "c": "doors"}
    devices = {f"{stream}-{number}": stream for stream in ("readings", "doors") for number in range(3)}

    def name_steps(tables: list[str]) -> list[str]:
        return [f"{table}_{rng.randrange(2)} {streams[table]} {table}" for table in tables]

    with contextlib.closing(Plant(partitions=2)) as plant:
        for _ in range(12):
            plant.start(*name_steps(rng.sample([*streams], rng.randint(1, 3))), numbers=rng.choice([[0], [1], [0, 1]]))
            for device in rng.choices([*devices], k=6):
                plant.send(devices[device], device, again=plant.sent[device] > 0 and rng.random() < 0.3)
            if rng.random() < 0.8:
                plant.consume()
            plant.catch_up(rng.randrange(3))

        plant.start(*name_steps([*streams]))
        plant.consume()
        plant.catch_up()

    assert plant.notices() == []
    for table, stream in streams.items():
        for device in (device for device in devices if devices[device] == stream):
            assert plant.seqs(table, device) == [*range(1, plant.sent[device] + 1)]
