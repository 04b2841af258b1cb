"""Test overlapping imports, replacing and undoing. `tests/property/test_import_model.py` combines them at random."""

import sqlite3
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import lake
from edge_agent.file_import.imports import lake_deletions
from edge_agent.file_import.imports.import_store import ImportStore
from edgewater.errors import StopError
from edgewater.limits import EPOCH_FORGET_AFTER_S
from edgewater.protocol import columns, wire
from edgewater.protocol.import_folders import DeletionNote, noting_deletion
from edgewater.protocol.names import new_epoch
from edgewater.system.clock import ManualClock
from lake.devices.corrections import Correction
from lake.devices.period_correction import correct_period
from lake.devices.period_deletion import DevicePeriod, delete_period
from stream_jobs.engine.registration import register_job
from tests.support.cases import as_extended
from tests.support.data.level_files import MINUTE_US, START_US, ask, levels, run, write
from tests.support.data.registered_jobs import HOURLY, build_job, query, refresh
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness


@pytest.fixture
def harness(tmp_path: Path) -> ImportHarness:
    return MemoryImportHarness(tmp_path)


def test_identical_readings_are_skipped_and_stay_until_both_imports_are_undone(harness: ImportHarness) -> None:
    run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3}))
    assert run(harness, write(harness, "b.csv", {4: 4, 3: 3, 2: 2})).identical == 2
    assert harness.undo(1) == (1, 0, 2)
    assert levels(harness) == [(2, 2), (3, 3), (4, 4)]
    assert harness.undo(1) is None
    assert harness.undo(2) == (3, 0, 0)
    assert levels(harness) == []


def test_undo_keeps_corrected_readings_that_another_import_has_too(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3, 4: 4}))
    run(harness, write(harness, "b.csv", {2: 2, 3: 3, 5: 5}))
    harness.run_worker()
    for correction in (Correction(shift=10, new_name="depth"), Correction(new_name="level")):
        correct_period(harness.lake, DevicePeriod("pump"), correction, allows_repeat=False)

    harness.undo(1)
    assert levels(harness) == [(2, 12), (3, 13), (5, 15)]
    harness.undo(2)
    assert levels(harness) == []


def test_undo_does_not_wait_for_a_session_that_has_been_forgotten(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    run(harness, write(harness, "a.csv", {1: 1}))
    run(harness, write(harness, "b.csv", {2: 2}))
    [(first_epoch,)] = harness.query("SELECT min(epoch) FROM readings")
    harness.append(wire.encode_close(device="pump", epoch=first_epoch, seq_last=1, from_file=True))
    harness.clock.advance(2 * EPOCH_FORGET_AFTER_S)
    harness.send_live(("pump", "level", START_US + 3 * MINUTE_US, 3.0))

    harness.undo(1)
    assert levels(harness) == [(2, 2), (3, 3)]


def test_different_readings_ask_and_an_undone_replacement_lets_the_old_file_in_again(harness: ImportHarness) -> None:
    run(harness, old := write(harness, "a.csv", {1: 1, 2: 2}))
    subject, answers = ask(harness, new := write(harness, "b.csv", {2: 2.5, 3: 3}))
    assert "level of pump at 2026-03-14 08:02:00 UTC is 2.5 here and 2.0 in import 1" in subject
    assert answers == ["--only-new", "--replace", "--again"]
    assert (levels(harness), len(harness.list_imports())) == ([(1, 1), (2, 2)], 1)
    assert run(harness, new, "replace").replaced == 1
    assert run(harness, old, "replace").readings == 0, "a folder with both files can be imported repeatedly"
    assert levels(harness) == [(1, 1), (2, 2.5), (3, 3)]
    harness.undo(2)
    assert levels(harness) == [(1, 1)]
    assert run(harness, old).identical == 1
    assert levels(harness) == [(1, 1), (2, 2)]
    harness.undo(3)
    assert levels(harness) == []


def test_again_sends_everything_and_its_undo_leaves_the_first_copy(harness: ImportHarness) -> None:
    run(harness, path := write(harness, "a.csv", {1: 1, 2: 2}))
    run(harness, path, "again")
    assert levels(harness) == [(1, 1), (1, 1), (2, 2), (2, 2)]
    harness.undo(2)
    assert levels(harness) == [(1, 1), (2, 2)]


@pytest.mark.parametrize(
    "options", [{"timezone": "Europe/Berlin"}, *as_extended({"device": "tank"}, {"missing": ("2",)})]
)
def test_corrected_option_asks_and_replaces_the_whole_import(
    harness: ImportHarness, tmp_path: Path, options: dict[str, Any]
) -> None:
    run(harness, path := write(harness, "a.csv", {1: 1, 2: 2}))
    assert "imported before with other options, as import 1" in ask(harness, path, **options)[0]
    run(harness, path, "replace", **options)
    run(fresh := MemoryImportHarness(tmp_path / "fresh"), path, **options)
    assert harness.rows() == fresh.rows()
    assert [entry.state for entry in harness.list_imports()] == ["replaced", "imported"]


def test_upload_that_comes_again_with_another_device_asks(harness: ImportHarness) -> None:
    # The console gives each upload a folder of its own, and deletes it after the import.
    for folder in ("first", "second", "third"):
        (harness.directory / folder).mkdir()
    first, second = (write(harness, f"{folder}/a.csv", {1: 1, 2: 2}) for folder in ("first", "second"))
    run(harness, first, device="pmup")
    first.unlink()
    assert ask(harness, second, device="pump")[1] == ["--replace", "--again"]
    run(harness, second, "replace", device="pump")
    assert {device for device, *_ in harness.rows()} == {"pump"}
    # While both files exist, they are those of two devices.
    assert run(harness, write(harness, "third/a.csv", {1: 1, 2: 2}), device="fan").readings == 2


def test_other_columns_of_the_same_file_are_no_correction(harness: ImportHarness) -> None:
    path = harness.directory / "a.csv"
    path.write_text("time,a,b,c\n2026-03-14 08:00,1,2,3\n2026-03-14 08:01,4,5,6\n")
    run(harness, path, columns=("a", "b"))
    assert run(harness, path, columns=("b", "c")).identical == 2
    assert sorted(value for *_, value in harness.rows().elements()) == [1, 2, 3, 4, 5, 6]


def test_edit_of_appended_rows_is_compared_and_not_appended_again(harness: ImportHarness) -> None:
    run(harness, write(harness, "a.csv", {1: 1, 2: 2}))
    run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3, 4: 4}))
    assert "is 5.0 here and 4.0" in ask(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3, 4: 5}))[0]


def test_file_that_is_imported_after_every_byte_ends_up_as_if_imported_once(harness: ImportHarness) -> None:
    path = write(harness, "log.csv", {1: 10.5, 2: 11.5, 3: 12.5})
    for byte in b"2026-03-14 08:14,-13.5\r\n":
        with path.open("ab") as file:
            file.write(bytes([byte]))
        run(harness, path)
    assert levels(harness) == [(1, 10.5), (2, 11.5), (3, 12.5), (14, -13.5)]
    assert (harness.rows().total(), harness.dead_letters()) == (4, {})
    assert [(entry.rows, entry.readings) for entry in harness.list_imports()] == [(4, 4)]


def test_without_the_lake_a_changed_line_is_deleted_later_and_nothing_else_can_be(harness: ImportHarness) -> None:
    harness.has_lake = False
    run(harness, write(harness, "log.csv", {1: 11, 2: 1}, end=""))
    path = write(harness, "log.csv", {1: 11, 2: 12, 3: 13})
    assert run(harness, path).withdrawn == 1
    assert "first version of a last line" in harness.warnings[0]
    assert levels(harness) == [(1, 11), (2, 1), (2, 12), (3, 13)]
    subject, answers = ask(harness, other := write(harness, "b.csv", {3: 14, 4: 15}))
    assert ("EDGEWATER_WORKER__LAKE" in subject, answers) == (True, ["--only-new", "--again"])
    with pytest.raises(StopError, match="only where the lake can be opened"):
        harness.run_import(other, "replace")
    with pytest.raises(StopError, match="only where the lake can be opened"):
        harness.undo(1)
    harness.has_lake = True
    run(harness, path)
    assert (levels(harness), harness.warnings) == ([(1, 11), (2, 12), (3, 13)], [])


@pytest.mark.parametrize(
    ("note", "identical"),
    [
        (DeletionNote("pump", (START_US, START_US + 2 * MINUTE_US)), 2),
        (DeletionNote("pump"), 0),
        (DeletionNote("p*", (START_US, START_US + 3 * MINUTE_US), ("lev*",)), 1),
        (DeletionNote("p*", (START_US, START_US + 3 * MINUTE_US), ("flow*",)), 3),
    ],
)
def test_readings_that_were_deleted_by_period_or_erased_are_not_skipped(
    harness: ImportHarness, note: DeletionNote, identical: int
) -> None:
    run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3}))
    with (
        noting_deletion(harness.directory, note),
        pytest.raises(StopError, match="another import"),
    ):
        harness.list_imports()
    assert run(harness, write(harness, "b.csv", {3: 3, 2: 2, 1: 1})).identical == identical


def test_undo_keeps_each_transaction_within_its_limit(
    harness: MemoryImportHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = harness.directory / "a.csv"
    lines = (f"2026-03-14 08:0{at},{machine},{at}\n" for machine in "abcde" for at in (1, 2))
    path.write_text("time,machine,level\n" + "".join(lines))
    run(harness, path, device_column="machine")
    delete, remaining = harness.delete, []

    def delete_and_count(ranges: Any) -> None:
        delete(ranges)
        remaining.append(harness.rows().total())

    monkeypatch.setattr(harness, "delete", delete_and_count)
    monkeypatch.setattr(lake_deletions, "TRANSACTION_ROWS", 5)
    harness.undo(1)
    assert remaining == [6, 2, 0]


def test_store_of_a_newer_release_is_refused_and_unlocked(tmp_path: Path) -> None:
    ImportStore(tmp_path).close()
    with closing(sqlite3.connect(tmp_path / "imports.sqlite")) as database:
        database.execute("PRAGMA user_version = 3")
    for _ in range(2):
        with pytest.raises(StopError, match="upgrade Edgewater"):
            ImportStore(tmp_path)


def send_live_reading(harness: ImportHarness, at: int, value: float) -> None:
    body = wire.encode_columns(
        [
            columns.timestamp_column("ts", [START_US + at * MINUTE_US]),
            columns.string_column("name", ["level"]),
            columns.float_column("value", [value]),
        ]
    )
    # Not even a function of that name may be taken for the import.
    epoch = new_epoch(START_US, 1, 0)
    harness.append(
        wire.encode_batch(body, device="pump", epoch=epoch, seq=1, rows=1, stream="readings", function="import")
    )


def test_undo_reaches_texts_dead_letters_and_derived_tables_but_not_live_readings(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    job = build_job(hourly=HOURLY)

    @job.step(stream="readings", table="copies")
    def copies(rows: Any) -> Any:
        return rows

    @job.step(stream="readings", table="bare")
    def bare(rows: Any) -> Any:
        return rows.select(["ts", "value"])

    @job.step(stream="readings_text", table="failing")
    def failing(rows: Any) -> Any:
        raise ValueError(rows.num_rows)

    register_job(harness.lake, job, clock=ManualClock(START_US))
    harness.jobs.append(job)
    send_live_reading(harness, 1, 1.0)
    path = tmp_path / "a.csv"
    lines = [f"2026-03-14 08:{at:02},{at},idle\n" for at in range(1, 12)]
    path.write_text("time,level,state\n" + "".join(lines[:5]) + "never,3,idle\n" + "".join(lines[5:]))
    run(harness, path)
    run(harness, write(harness, "b.csv", {2: 2, 3: 3}))
    assert harness.query("SELECT count(*), count(job) FROM dead_letters") == [(2, 1)]
    refresh(harness.lake, START_US + 600 * MINUTE_US)
    assert harness.undo(1) == (20, 1, 2)
    assert levels(harness) == [(1, 1), (2, 2), (3, 3)]
    assert harness.query("SELECT name, value FROM latest") == [("level", 3)]
    assert harness.query("SELECT sum FROM readings_1h") == harness.query("SELECT sum(value) FROM copies") == [(6,)]
    assert not harness.dead_letters()
    refresh(harness.lake, START_US + 601 * MINUTE_US)
    assert query(harness.lake, "SELECT total FROM hourly") == [(6,)]
    assert [warning.split(" are ")[0] for warning in harness.warnings] == ["results in bare"]


def test_undo_changes_nothing_while_rows_are_still_in_the_log(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    run(harness, write(harness, "a.csv", {1: 1, 2: 2}))
    harness.is_worker_running = False
    with pytest.raises(StopError, match="have not reached the lake"):
        harness.undo(1)
    assert harness.list_imports()[0].state == "imported"
    harness.is_worker_running = True
    harness.undo(1)
    assert levels(harness) == []


def test_undo_is_refused_while_minutes_of_expired_readings_remain(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    run(harness, write(harness, "a.csv", {1: 1, 2: 2}))
    harness.run_worker()
    harness.lake.close()
    with lake.open(tmp_path / "lake") as opened:
        opened.maintain({"readings": 86_400})
    assert harness.query("SELECT count(*) FROM readings") == [(0,)]
    with pytest.raises(StopError, match="delete-readings pump --from 2026-03-14T08:00:00Z --to 2026-03-14T09:00:00Z"):
        harness.undo(1)
    delete_period(harness.lake, DevicePeriod("pump", *(datetime(2026, 3, 14, hour, tzinfo=UTC) for hour in (8, 9))))
    harness.undo(1)
    assert harness.list_imports()[0].state == "undone"
