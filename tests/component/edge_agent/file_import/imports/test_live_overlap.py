"""Test imports of periods for which the lake has live readings."""

import shlex
from datetime import datetime
from pathlib import Path

import pytest

import lake
from edge_agent.file_import.imports import row_store
from edgewater.errors import RetryError
from edgewater.protocol.import_folders import DeletionNote, noting_deletion
from edgewater.protocol.time_units import datetime_to_us
from lake.devices.period_deletion import DevicePeriod, delete_period
from tests.support.data.level_files import MINUTE_US, START_US, ask, levels, run, write
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness


@pytest.fixture
def harness(tmp_path: Path) -> ImportHarness:
    return MemoryImportHarness(tmp_path)


def send(harness: ImportHarness, values: dict[int, object], device: str = "pump", name: str = "level") -> None:
    harness.send_live(*((device, name, START_US + at * MINUTE_US, value) for at, value in values.items()))


def test_filled_gap_gives_no_warning_and_only_again_doubles_live_readings(harness: ImportHarness) -> None:
    send(harness, {0: 9, 1: 1, 3: 3, 4: 9})
    counts = run(harness, path := write(harness, "a.csv", {1: 1, 2: 2, 3: 3}))
    assert (counts.skipped, counts.live.format_warnings(1), harness.rows().total()) == (2, [], 5)
    assert run(harness, path).readings == 0
    run(harness, path, "again")
    assert harness.rows().total() == 8


def test_live_reading_matches_one_row_even_if_its_repetition_is_appended_later(harness: ImportHarness) -> None:
    send(harness, {2: 2})
    run(harness, path := write(harness, "a.csv", {1: 1, 2: 2}))
    path.write_text(path.read_text() + "2026-03-14 08:02,2\n")
    assert run(harness, path).live.others == 0
    assert levels(harness) == [(1, 1), (2, 2), (2, 2)]


def test_other_zone_for_a_file_that_was_skipped_whole_asks(harness: ImportHarness) -> None:
    send(harness, {1: 1, 2: 2})
    run(harness, path := write(harness, "a.csv", {1: 1, 2: 2}))
    assert "imported before with other options" in ask(harness, path, timezone="Europe/Berlin")[0]


def test_lake_skips_equal_readings_warns_of_others_and_the_named_remedy_works(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    send(harness, {0: 9, 1: 1, 2: 2.5, 3: 3, 5: "dry"})
    send(harness, {4: 4}, device="fan")
    send(harness, {4: 4}, name="speed")
    counts = run(harness, path := write(harness, "a.csv", {1: 1, 2: 2, 4: 4, 5: "dry"}), "replace")
    assert (counts.live.skipped, counts.live.others, harness.rows().total()) == (2, 2, 9)
    *command, _, start, _, end = shlex.split(counts.live.format_warnings(1)[-1])
    assert command == ["edgewater", "devices", "delete-readings", "pump"]
    period = DevicePeriod("pump", datetime.fromisoformat(start), datetime.fromisoformat(end))
    with noting_deletion(tmp_path, DeletionNote("pump", (datetime_to_us(period.start), datetime_to_us(period.end)))):
        delete_period(harness.lake, period)
    assert run(harness, path).live.format_warnings(2) == []
    assert harness.query("SELECT value FROM readings WHERE device = 'pump' ORDER BY ts") == [(9,), (1,), (2,), (4,)]
    assert run(harness, write(harness, "b.csv", {0: 9, 3: 3, 6: 6})).live.others == 0, "imported readings are not live"


def test_uncommitted_live_readings_are_skipped(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    send(harness, {1: 1})
    harness.is_committing = False
    send(harness, {2: 2})
    assert run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3})).skipped == 2


def test_deleted_period_of_an_import_without_live_readings_stays_deleted(harness: ImportHarness) -> None:
    run(harness, write(harness, "a.csv", {1: 1, 2: 2}))
    with noting_deletion(harness.directory, DeletionNote("pump", (START_US, START_US + 9 * MINUTE_US))):
        pass
    assert run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3})).readings == 1


def test_erased_rows_of_an_import_with_live_readings_are_not_sent_again(harness: ImportHarness) -> None:
    send(harness, {1: 1})
    run(harness, write(harness, "a.csv", {1: 1, 2: 2}))
    with noting_deletion(harness.directory, DeletionNote("pump")):
        pass
    assert run(harness, write(harness, "a.csv", {1: 1, 2: 2, 3: 3})).readings == 1


def test_live_readings_that_retention_has_deleted_are_not_added_to_their_minutes_again(tmp_path: Path) -> None:
    harness = ImportHarness(tmp_path)
    send(harness, {1: 1, 2: 2})
    run(harness, path := write(harness, "a.csv", {1: 1, 2: 2}))
    harness.lake.close()
    with lake.open(tmp_path / "lake") as opened:
        opened.maintain({"readings": 86_400})
    assert harness.query("SELECT count(*) FROM readings") == [(0,)]
    assert run(harness, path).readings == 0
    overlap = run(harness, write(harness, "b.csv", {2: 2, 3: 3})).live
    assert overlap.skipped == 1
    assert "have expired" in overlap.format_warnings(2)[0]


@pytest.mark.parametrize(("has_lake", "reason"), [(False, "EDGEWATER_WORKER__LAKE"), (True, "the bucket is down")])
def test_import_sends_all_rows_and_says_why_if_it_cannot_compare(
    harness: ImportHarness, monkeypatch: pytest.MonkeyPatch, has_lake: bool, reason: str
) -> None:
    def fail(*_: object) -> None:
        raise RetryError("the bucket is down")

    send(harness, {1: 1})
    harness.has_lake = has_lake
    monkeypatch.setattr(harness, "count_live", lambda *_: {("pump", "level"): 1})
    monkeypatch.setattr(harness, "read_live", fail)
    assert reason in run(harness, write(harness, "a.csv", {1: 1, 2: 2})).live.format_warnings(1)[0]
    assert levels(harness) == [(1, 1), (1, 1), (2, 2)]


def test_lake_is_queried_once_for_each_window_and_not_for_each_device(
    harness: MemoryImportHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    devices = [f"m{number}" for number in range(10)]
    for device in devices:
        send(harness, dict.fromkeys(range(20), 1), device)
    path = harness.directory / "a.csv"
    path.write_text(
        "time,unit,level\n" + "".join(f"2026-03-14 08:{at:02},{d},1\n" for d in devices for at in range(20))
    )
    read_live = harness.read_live
    sizes = []

    def read_and_count(table, times):
        sizes.append(sum(map(len, times.values())))
        return read_live(table, times)

    monkeypatch.setattr(row_store, "WINDOW_ROWS", 50)
    monkeypatch.setattr(harness, "count_live", lambda _, periods: dict.fromkeys(periods, 20))
    monkeypatch.setattr(harness, "read_live", read_and_count)
    assert run(harness, path, device_column="unit").skipped == 200
    assert sizes == [50] * 4
