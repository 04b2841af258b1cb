"""Test that the checker used by the fault tests detects each kind of violation, by corrupting its inputs directly."""

import copy
import shutil
import signal
import sqlite3
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

import lake
from edge_agent.spool.spool import SpoolSettings
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.wire import decode_header
from edgewater_server.operations.demo.verify import ledger_rows
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS
from lake.tables.staging import PositionUpdate
from tests.faults.chain import FUNCTION
from tests.support.cases import extended_except
from tests.support.data.lake_rows import START_US
from tests.support.data.spooled import DEVICE, append_batches, batch, open_spool
from tests.support.faults.chaos_checker import (
    LogFacts,
    SnapshotWatch,
    end_violations,
    snapshot_violations,
    spool_epochs,
)
from tests.support.faults.chaos_runs import CALLS_IN_FLIGHT_MAX, RUNS_VARIABLE, WAVE, Run, RunWatch
from tests.support.processes import Product, edgewater
from tests.support.wait import until

BATCHES = 4
ROWS = 3


def _rows(spool: Path) -> pa.Table:
    """Return the ledger's rows in the schema of the `readings` table."""
    rows = list(ledger_rows(spool))
    count = len(rows)
    columns = {
        "device": [row[0] for row in rows],
        "epoch": [row[1] for row in rows],
        "seq": [row[2] for row in rows],
        "row": [row[3] for row in rows],
        "ts": [row[4] for row in rows],
        "name": [row[5] for row in rows],
        "value": [row[6] for row in rows],
        "function": ["tank"] * count,
        "function_version": ["0" * 16] * count,
        "received_at": [START_US] * count,
        "trace": [None] * count,
        "unset_clock": [None] * count,
    }
    return pa.table({field.name: pa.array(columns[field.name]).cast(field.type) for field in READINGS})


class DrainedPipeline:
    """A spool whose batches are all in the log and in the lake, a transaction each."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.lake = directory / "lake"
        self.spool = directory / "spool.sqlite"
        spool = open_spool(directory, settings=SpoolSettings(ledger=True))
        positions = [append_batches(spool, batch(float(n), rows=ROWS))[0] for n in range(BATCHES)]
        self.epoch = positions[0].epoch
        messages = [entry.message for entry in spool.read(self.epoch, 1, 1 << 20, 100)]
        spool.trim(self.epoch, BATCHES)
        spool.close()
        self.dedup = PartitionDedup(0, [0] * 256)
        rows = _rows(self.spool)
        data_lake = lake.open(self.lake, create=True)
        for number, message in enumerate(messages):
            self.dedup.apply(number, START_US // 1000, decode_header(message)[0])
            part = rows.filter(pc.equal(rows["seq"], number + 1))
            data_lake._commits.write({"readings": part, "readings_1m": partials_from(part)}, [self._link(number)])
        data_lake.close()
        self.log = LogFacts({0: BATCHES}, {0: self.dedup}, {(DEVICE, self.epoch): BATCHES})

    def _link(self, number: int) -> PositionUpdate:
        return PositionUpdate(
            job="readings",
            partition=0,
            origin_transaction=self._head(),
            offset=number + 1,
            topic_id="t",
            last_record_crc=None,
            state=self.dedup.to_bytes(),
        )

    def _head(self) -> int:
        with lake.open(self.lake) as data_lake:
            return data_lake._commits.read_position("readings", 0).transaction

    def snapshot(self) -> lake.Snapshot:
        """Return the latest snapshot."""
        return lake.open(self.lake).snapshot()

    def end(self) -> str:
        """Return the violations of the final check as one string."""
        return "\n".join(end_violations({DEVICE: self.spool}, self.lake, self.log).violations)

    def rewrite(self, table: str, change: Callable[[pa.Table], pa.Table], file: int = 0) -> None:
        """Replace the rows of a data file with the result of `change`."""
        path = sorted(self.snapshot().files(table))[file]
        pq.write_table(change(pq.read_table(path)), path)


@pytest.fixture(scope="module")
def intact_pipeline(tmp_path_factory: pytest.TempPathFactory) -> DrainedPipeline:
    """Build a consistent spool, log and lake once for the module."""
    return DrainedPipeline(tmp_path_factory.mktemp("whole"))


@pytest.fixture
def pipeline(intact_pipeline: DrainedPipeline, tmp_path: Path) -> DrainedPipeline:
    """Return a copy of `intact_pipeline` that the test may corrupt."""
    duplicate = copy.copy(intact_pipeline)
    duplicate.directory = shutil.copytree(intact_pipeline.directory, tmp_path / "copy")
    duplicate.lake, duplicate.spool = duplicate.directory / "lake", duplicate.directory / "spool.sqlite"
    return duplicate


def _with_column(table: pa.Table, column: str, values: pa.Array) -> pa.Table:
    return table.set_column(table.schema.get_field_index(column), table.schema.field(column), values)


def test_checker_finds_no_violation_in_a_consistent_lake(pipeline: DrainedPipeline) -> None:
    assert snapshot_violations(pipeline.snapshot()) == ([], BATCHES * ROWS)
    assert SnapshotWatch().violations(pipeline.snapshot()) == []
    end = end_violations({DEVICE: pipeline.spool}, pipeline.lake, pipeline.log)
    assert (end.violations, end.accepted, end.landed_once) == ((), BATCHES * ROWS, BATCHES * ROWS)


SABOTAGES: dict[str, tuple[Callable[[DrainedPipeline], None], str]] = {
    "a row is gone": (lambda pipeline: pipeline.rewrite("readings", lambda rows: rows.slice(1)), "one is ahead"),
    "the last row of a batch is gone": (
        lambda pipeline: pipeline.rewrite("readings", lambda rows: rows.slice(0, ROWS - 1)),
        "one is ahead",
    ),
    "a row is there twice": (
        lambda pipeline: pipeline.rewrite("readings", lambda rows: pa.concat_tables([rows, rows.slice(0, 1)])),
        "one is ahead",
    ),
    "a row is there instead of another": (
        lambda pipeline: pipeline.rewrite(
            "readings", lambda rows: pa.concat_tables([rows.slice(0, 2), rows.slice(0, 1)])
        ),
        "twice|doubled",
    ),
    "a value is another": (
        lambda pipeline: pipeline.rewrite(
            "readings", lambda rows: _with_column(rows, "value", pc.add(rows["value"], 0.5))
        ),
        "extremes",
    ),
    "a batch is gone from both tables": (
        lambda pipeline: [
            pipeline.rewrite(table, lambda rows: rows.slice(0, 0), 1) for table in ("readings", "readings_1m")
        ],
        "epochs lack a batch|batches up to",
    ),
    "an aggregate's count is another": (
        lambda pipeline: pipeline.rewrite(
            "readings_1m", lambda rows: _with_column(rows, "count", pc.add(rows["count"], 1))
        ),
        "ahead",
    ),
    "an aggregate's sum is another": (
        lambda pipeline: pipeline.rewrite(
            "readings_1m", lambda rows: _with_column(rows, "sum", pc.add(rows["sum"], 1.0))
        ),
        "sum",
    ),
    "an aggregate's highest is another": (
        lambda pipeline: pipeline.rewrite(
            "readings_1m", lambda rows: _with_column(rows, "max", pc.add(rows["max"], 9.0))
        ),
        "extremes",
    ),
    "an aggregate is gone": (lambda pipeline: pipeline.rewrite("readings_1m", lambda rows: rows.slice(1)), "ahead"),
}


def _without_sizes(monkeypatch: pytest.MonkeyPatch) -> SnapshotWatch:
    """Return a watch that can detect corruption only by reading rows, without SQL or file size checks."""
    monkeypatch.setattr(SnapshotWatch, "_lost_files", lambda *_: ())
    return SnapshotWatch(transactions=1)


@pytest.mark.parametrize(
    "name", extended_except(SABOTAGES, "a row is gone", "a row is there twice", "an aggregate is gone")
)
def test_checker_detects_corrupted_rows_by_sql_by_file_and_at_the_end(
    name: str, pipeline: DrainedPipeline, monkeypatch: pytest.MonkeyPatch
) -> None:
    sabotage, expected = SABOTAGES[name]
    sabotage(pipeline)
    by_sql, _ = snapshot_violations(pipeline.snapshot())
    watch = _without_sizes(monkeypatch)
    by_files = watch.violations(pipeline.snapshot())
    assert by_sql
    assert by_files
    assert any(part in "\n".join(by_sql + by_files) for part in expected.split("|")), (by_sql, by_files)
    assert pipeline.end()


def test_watch_detects_raw_rows_committed_without_their_aggregates(pipeline: DrainedPipeline) -> None:
    with lake.open(pipeline.lake) as data_lake:
        rows = _rows(pipeline.spool)
        more = _with_column(rows.slice(0, ROWS), "seq", pa.array([BATCHES + 1] * ROWS, rows.schema.field("seq").type))
        data_lake.commit({"readings": more})
    assert "one is ahead" in "\n".join(SnapshotWatch(transactions=1).violations(pipeline.snapshot()))


@pytest.mark.parametrize("table", ["readings", "readings_1m"])
def test_watch_detects_a_truncated_or_missing_file_in_an_unchanged_snapshot(
    table: str, pipeline: DrainedPipeline
) -> None:
    watch = SnapshotWatch()
    assert watch.violations(pipeline.snapshot()) == watch.violations(pipeline.snapshot()) == []
    assert watch.snapshots == 2
    path = Path(pipeline.snapshot().files(table)[0])
    content = path.read_bytes()
    path.write_bytes(content[:-1])
    assert (
        f"{path} has {len(content) - 1} bytes, the table says {len(content)}"
        in watch.violations(pipeline.snapshot())[0]
    )
    path.unlink()
    assert f"{path} is gone" in watch.violations(pipeline.snapshot())[0]


def test_watch_detects_an_older_snapshot_after_a_newer_one(pipeline: DrainedPipeline) -> None:
    with lake.open(pipeline.lake) as data_lake:
        new, old = data_lake.snapshot(), data_lake.snapshot(2)
    watch = SnapshotWatch()
    assert watch.violations(new) == []
    violations = "\n".join(watch.violations(old))
    assert "came after" in violations
    assert "rows, the one before had" in violations
    assert "went from version" in violations


def test_end_check_detects_a_consistent_lake_that_differs_from_the_ledger(pipeline: DrainedPipeline) -> None:
    for table in ("readings", "readings_1m"):

        def rename_readings(rows: pa.Table) -> pa.Table:
            return _with_column(rows, "name", pa.array(["other"] * rows.num_rows).cast(rows.schema.field("name").type))

        pipeline.rewrite(table, rename_readings)
    assert snapshot_violations(pipeline.snapshot())[0] == []
    assert "ledgers and lake differ" in pipeline.end()


def test_end_check_detects_accepted_rows_that_never_landed(pipeline: DrainedPipeline) -> None:
    spool = open_spool(pipeline.spool.parent, settings=SpoolSettings(ledger=True), first_random=2)
    append_batches(spool, batch(9.0, rows=ROWS))
    spool.close()
    violations = pipeline.end()
    assert "ledgers and lake differ" in violations
    assert "though all is drained" in violations


def test_end_check_detects_a_spool_trimmed_beyond_the_log(pipeline: DrainedPipeline) -> None:
    pipeline.log = replace(pipeline.log, acknowledgements={(DEVICE, pipeline.epoch): BATCHES - 1})
    assert f"trimmed epoch {pipeline.epoch} up to {BATCHES}, the log has it up to {BATCHES - 1}" in pipeline.end()
    assert spool_epochs(pipeline.spool) == {pipeline.epoch: (BATCHES, BATCHES)}


def test_end_check_detects_offsets_and_dedup_state_that_differ_from_the_log(pipeline: DrainedPipeline) -> None:
    pipeline.log = replace(pipeline.log, ends={0: BATCHES - 1})
    assert "the lake is at offset 4, the log ends at 3" in pipeline.end()
    pipeline.log = replace(pipeline.log, ends={0: BATCHES + 1})
    assert "the lake is at offset 4 of 5" in pipeline.end()
    pipeline.log = replace(pipeline.log, ends={0: BATCHES}, dedups={0: PartitionDedup(0, [0] * 256)})
    assert "the lake's dedup state differs" in pipeline.end()


def test_end_check_detects_a_landed_batch_that_is_in_no_ledger(pipeline: DrainedPipeline) -> None:
    connection = sqlite3.connect(pipeline.spool)
    connection.execute("DELETE FROM ledger WHERE seq = ?", (BATCHES,))
    connection.commit()
    connection.close()
    assert "ledgers and lake differ" in pipeline.end()


def test_run_watch_detects_rows_missing_from_both_ledger_and_lake(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(RUNS_VARIABLE, str(tmp_path / DEVICE))
    run = Run()
    names = {n: run.name(WAVE if n % 2 else "other") for n in run.take(5)} | {n: run.name("other") for n in run.take(5)}
    rows = [(DEVICE, name, n / 7 if name.startswith(WAVE) else float(n)) for n, name in names.items()]
    watch = RunWatch()
    assert watch.holes(rows[:4]) + watch.holes(rows[4:]) + watch.lost_ends(tmp_path) == []
    assert "has no row 3" in "\n".join(RunWatch().holes(rows[:3] + rows[4:]))
    assert "has no row 0" in "\n".join(RunWatch().holes(rows[1:]))
    for _ in range(CALLS_IN_FLIGHT_MAX):
        run.take(5)
    assert watch.lost_ends(tmp_path) == []
    run.take(5)
    assert watch.lost_ends(tmp_path) == [f"run 0 of {DEVICE} made 195 rows, 10 have landed"]


@pytest.mark.extended
def test_run_watch_tolerates_the_worst_case_loss_of_a_killed_agent(embedded_mqtt, tmp_path: Path) -> None:
    """The agent is paused until its function blocks, and is then killed. Random faults rarely produce this case."""
    runs = tmp_path / "runs"
    options = ["--dir", tmp_path, "--run-dir", tmp_path / "run", "--ledger", "true"]
    command = edgewater("agent", "run", FUNCTION, "--device", DEVICE, "--mqtt", embedded_mqtt.url, *options)
    environment = {RUNS_VARIABLE: str(runs / DEVICE)}
    with Product(tmp_path / "run", f"agent-{DEVICE}", command, environment=environment) as agent:
        until(lambda: agent.ready()["rows_accepted"], what="the first rows")
        agent.signal(signal.SIGSTOP)
        until(lambda: time.time() - (runs / DEVICE / "0").stat().st_mtime > 1, what="ten calls to be left out")
        agent.kill()
    watch = RunWatch()
    assert watch.holes((row[0], row[5], row[6]) for row in ledger_rows(tmp_path / "spool.sqlite")) == []
    assert watch.lost_ends(runs) == []
