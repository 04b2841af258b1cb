"""Tests of erasing a device beside real workers, which read an in-memory message log."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater.errors import FencedError
from edgewater.protocol import wire
from edgewater.protocol.columns import float_column, string_column, timestamp_column
from edgewater.system.clock import ManualClock, SystemClock
from lake.commits import open_commits
from lake.devices.completeness import read_lake_status
from lake.devices.erasure import count_device_rows, erase_device, find_unerasable_tables
from lake.devices.registry import read_registry, update_registry
from lake.refresh.stored_tables import EngineContext, StoredTable
from lake.snapshot import unwrap_snapshot
from lake.snapshots.catalog import CatalogEntry, encode_catalog
from lake.tables.schema import READINGS
from lake.tables.staging import PositionUpdate
from stream_jobs.engine.sql_engine import DEFAULT_LIMITS, SqlEngine
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.writing.lake_writer import LakeWriter
from tests.support.data.keyed_steps import catch_up, start_steps
from tests.support.data.minutes import assert_minutes_match_readings, ingest
from tests.support.fakes.worker_fakes import NOW_US, MemoryLog, epoch, readings_message, records_of


class World:
    """A lake and a log, whose record at offset n was appended n seconds after NOW_US."""

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.commits = cleanup.enter_context(open_commits(folder, create=True))
        self.lake = lake.Lake(self.commits)
        self.log = MemoryLog()
        self._cleanup = cleanup

    def start_worker(self, job: Job = default_job, commit_delay_max_s: float = 0.0) -> Callable[[], None]:
        """Return a function that makes a new worker write the rest of the log."""
        writer = LakeWriter(
            job=job, lake=self.commits, link=PositionUpdate, open_log=lambda: self.log, clock=SystemClock(),
            alarm=pytest.fail, check=self.commits.check, commit_delay_max_s=commit_delay_max_s,
        )  # fmt: skip
        self._cleanup.callback(writer.close)
        partitions = writer.restore_partitions([0], lambda: False)

        def write() -> None:
            offset = partitions[0].offset
            messages = [record.value for record in self.log.records(0)[offset:]]
            writer.write_micro_batch(partitions, {0: records_of(0, messages, offset)}, lambda: False)
            self.commits.publish()

        return write

    def erase(self, device: str) -> int:
        """Erase `device` just after the last record of the log."""
        clock = ManualClock(time_us=NOW_US + len(self.log.records(0)) * 1_000_000 - 500_000)
        return erase_device(self.commits, device, clock)

    def batches(self, table: str = "readings") -> list[tuple[str, int]]:
        rows = self.lake.query(f"SELECT DISTINCT device, seq FROM {table} ORDER BY ALL").dicts()
        return [(row["device"], row["seq"]) for row in rows]


@pytest.fixture
def world(tmp_path: Path) -> Iterator[World]:
    with ExitStack() as cleanup:
        yield World(tmp_path, cleanup)


def _job(step: Callable[[Any], Any] = lambda rows: rows) -> Job:
    job = Job("late")

    @job.step(stream="readings", table="kept")
    def keep(rows: Any) -> Any:
        return step(rows)

    return job


def _shared_message(seq: int, *devices: str) -> bytes:
    count = len(devices)
    columns = [
        timestamp_column("ts", [NOW_US] * count),
        string_column("name", ["a"] * count),
        float_column("value", [1.0] * count),
        string_column("device", devices),
    ]
    body = wire.encode_columns(columns)
    return wire.encode_batch(body, device="hub", epoch=epoch(), seq=seq, rows=count, stream="readings", shared=True)


def test_erase_removes_the_device_from_every_table_in_one_transaction(world: World) -> None:
    world.log.append(0, readings_message("7", 1), readings_message("bob", 1), readings_message("7", 2)[:-1])
    write = world.start_worker(commit_delay_max_s=300)
    write()
    update_registry(world.commits, {"7": {"owner": "Anna", "a.unit": "kg"}, "bob": {"site": "x"}}, datetime.now(UTC))
    dead_letters = pa.table({"device": ["7"], "reason": ["why"]})
    world.lake.commit(
        {"loaded": pa.table({"Device": [7, 8]}), "totals": pa.table({"n": [1]}), "dead_letters": dead_letters}
    )
    assert count_device_rows(unwrap_snapshot(world.lake.snapshot()), "7").keys() == {
        "readings", "readings_1m", "dead_letters", "loaded", "edgewater_devices", "edgewater_limits",
    }  # fmt: skip

    number = world.erase("7")

    snapshot = unwrap_snapshot(world.lake.snapshot())
    assert count_device_rows(snapshot, "7") == {}
    assert world.batches() == [("bob", 1)]
    assert snapshot.scan("loaded").to_pylist() == [{"Device": 8}]
    assert [*read_registry(snapshot)] == ["bob"]
    assert find_unerasable_tables(snapshot) == ["totals"]
    assert_minutes_match_readings(world.lake)
    changes = [(record.number, getattr(record.body, "changes", {})) for record, _ in world.commits.records()]
    assert [at for at, tables in changes if any(change.removes for change in tables.values())] == [number]


def test_erase_removes_held_rows_and_keeps_those_of_other_devices(world: World) -> None:
    write = world.start_worker(commit_delay_max_s=300)
    for seq in (1, 2):
        world.log.append(0, readings_message("anna", seq), readings_message("bob", seq))
        write()
    assert unwrap_snapshot(world.lake.snapshot()).has_uncommitted_rows
    world.erase("anna")
    assert world.batches() == [("bob", 1), ("bob", 2)]


def test_workers_drop_earlier_records_and_accept_later_ones_without_a_gap(world: World) -> None:
    world.log.append(0, readings_message("anna", 1), readings_message("bob", 1))
    world.start_worker()()
    started_before = world.start_worker(_job())
    world.log.append(0, readings_message("anna", 2))
    world.erase("anna")
    world.log.append(0, readings_message("anna", 3), readings_message("anna", 2), readings_message("bob", 1))
    world.start_worker()()
    started_before()
    assert world.batches() == world.batches("kept") == [("anna", 3), ("bob", 1)]
    status = read_lake_status(world.commits)
    assert (status.gaps, [(device.batches, device.dead_letters) for device in status.devices]) == ([], [(3, 0), (1, 0)])


def test_micro_batch_that_is_running_during_the_erasure_is_fenced(world: World) -> None:
    def erase_during_step(rows: Any) -> Any:
        if "anna" in rows["device"].to_pylist():
            world.erase("anna")
        return rows

    write = world.start_worker(_job(erase_during_step))
    world.log.append(0, readings_message("bob", 1))
    write()
    world.log.append(0, readings_message("anna", 1), readings_message("bob", 2))
    with pytest.raises(FencedError):
        write()
    world.start_worker(_job())()
    assert world.batches("kept") == [("bob", 1), ("bob", 2)]


def test_rows_in_batches_of_several_devices_are_dropped_also_from_dead_letters(world: World) -> None:
    world.log.append(0, _shared_message(1, "anna"), _shared_message(2, "bob", "anna", "cleo"))
    world.erase("anna")
    world.log.append(0, _shared_message(3, "anna"))
    world.start_worker()()
    assert world.lake.query('SELECT device, seq, "row" FROM readings ORDER BY seq, "row"').dicts() == [
        {"device": "bob", "seq": 2, "row": 0},
        {"device": "cleo", "seq": 2, "row": 2},
        {"device": "anna", "seq": 3, "row": 0},
    ]
    world.start_worker(_job(lambda rows: rows["missing"]))()
    assert world.batches("dead_letters") == [("anna", 3), ("bob", 2), ("cleo", 2)]


def test_fencing_keeps_a_state_that_consists_of_deltas(world: World) -> None:
    number = 0
    for state, is_change in ((b"b" * 20_000, False), (b"f" * 5000, True), (b"inline", True)):
        link = PositionUpdate(
            job="j", partition=0, origin_transaction=number, offset=9, topic_id="t", last_record_crc=4, state=state,
            is_change=is_change,
        )  # fmt: skip
        number = world.commits.write({}, [link])
    before = world.commits.read_position("j", 0)
    world.erase("anna")
    after = world.commits.read_position("j", 0)
    assert after.transaction > before.transaction
    assert (after.offset, after.topic_id, after.last_record_crc, after.state) == (9, "t", 4, before.state)


def _store_query(world: World, name: str, query: str) -> None:
    entry = CatalogEntry(name=name, job="j", job_name="j", kind="stored", query=query, reads=("readings",))
    world.commits.write({"job_catalog": encode_catalog([entry])})


def _ingest(world: World, *rows: tuple[str, int, float]) -> None:
    """Write readings that are given as (device, hours before now, value)."""
    now_us = SystemClock().time_us()
    columns = [{"device": row[0], "ts": now_us - row[1] * 3_600_000_000, "name": "a", "value": row[2]} for row in rows]
    ingest(world.lake, pa.Table.from_pylist([row | {"received_at": row["ts"]} for row in columns], READINGS))


def _refresh(world: World, retention_s: dict[str, int] | None = None) -> None:
    for _ in range(3):
        SqlEngine(world.commits, SystemClock(), retention_s=retention_s).step()


def _stored_rows(world: World, sql: str) -> list[tuple[Any, ...]]:
    return [tuple(row.values()) for row in world.commits.snapshot(held=False).query(sql).dicts()]


def test_erase_removes_frozen_results_and_carried_rows(world: World) -> None:
    _store_query(world, "steps", "SELECT ts, device, value, lag(value) OVER (ORDER BY ts) AS before FROM readings")
    _ingest(world, ("bob", 50, 1), ("anna", 49, 2))
    _ingest(world, ("bob", 1, 3))
    retention_s = {"readings": 86_400}
    _refresh(world, retention_s)
    world.lake.maintain(retention_s)
    results = "SELECT device, value, before FROM steps ORDER BY ts"
    assert _stored_rows(world, "SELECT value FROM readings") == [(3,)]
    assert _stored_rows(world, results) == [("bob", 1, None), ("anna", 2, 1), ("bob", 3, 2)]

    world.erase("anna")

    assert [len(rows) for rows in world.commits.snapshot().progress.read_carry("steps").values()] == [0]
    _refresh(world, retention_s)
    assert _stored_rows(world, results) == [("bob", 1, None), ("bob", 3, None)]


def test_erase_removes_step_state_and_a_running_engine_starts_the_device_again(world: World) -> None:
    job = Job("totals")

    @job.step(stream="readings", table="totals", key="device", state={"total": 0.0})
    def add(row: Any, state: dict[str, float]) -> dict[str, float]:
        state["total"] += row["value"]
        return state

    clock = ManualClock(SystemClock().time_us())
    engine = start_steps(world.commits, job, clock)
    _ingest(world, ("anna", 5, 1), ("bob", 5, 10))
    catch_up(engine)
    engine.close()
    _ingest(world, ("anna", 4, 2))
    clock.advance(60)
    catch_up(engine)
    entries = "SELECT count(*) > 0 FROM job_memory_partials WHERE contains(entry, 'anna')"
    assert _stored_rows(world, entries) == [(True,)]

    world.erase("anna")

    assert _stored_rows(world, entries) == [(False,)]
    _ingest(world, ("anna", 3, 4), ("bob", 3, 20))
    clock.advance(60)
    catch_up(engine)
    results = _stored_rows(world, "SELECT device, total FROM totals ORDER BY ALL")
    assert results == [("anna", 4), ("bob", 10), ("bob", 30)]


def test_refresh_that_started_before_the_erasure_is_fenced(world: World) -> None:
    _store_query(world, "copies", "SELECT ts, device, value FROM readings")
    _ingest(world, ("bob", 2, 1))
    _refresh(world)
    _ingest(world, ("anna", 1, 2))
    snapshot = world.commits.snapshot(merged=False)
    world.erase("anna")
    table = StoredTable(EngineContext(world.commits, SystemClock(), {}, DEFAULT_LIMITS), snapshot.catalog[0])
    with pytest.raises(FencedError):
        table.run(snapshot)
    assert _stored_rows(world, "SELECT device FROM copies") == [("bob",)]


def test_erase_completes_beside_an_engine_that_commits_during_every_long_transaction(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    _store_query(world, "copies", "SELECT ts, device, value FROM readings")
    _ingest(world, ("anna", 2, 1), ("bob", 2, 1))
    _refresh(world)
    prepare = world.commits.prepare

    def prepare_beside_engine(appends: Any, links: Any = (), *, removals: Any = None) -> Any:
        if "readings" in (removals or {}):
            store = world.commits.snapshot().progress
            link = store.update_progress("copies", store.read_progress("copies"))
            world.commits.write({"copies": pa.table({"device": ["anna"]})}, [link])
        return prepare(appends, links, removals=removals)

    monkeypatch.setattr(world.commits, "prepare", prepare_beside_engine)
    world.erase("anna")
    assert count_device_rows(world.commits.snapshot(held=False), "anna") == {}
    assert _stored_rows(world, "SELECT device FROM copies") == [("bob",)]
