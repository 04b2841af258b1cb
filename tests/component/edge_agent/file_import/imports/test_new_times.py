"""Test `--only-new`, which keeps the stored values and adds the readings at other times."""

import random
from pathlib import Path

import pytest

from edge_agent.file_import.imports import import_backlog, import_run, row_store
from lake.devices.corrections import Correction
from lake.devices.period_correction import correct_period
from lake.devices.period_deletion import DevicePeriod
from tests.support.data.level_files import MINUTE_US, START_US, ask, levels, run, write
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness
from tests.support.fakes.replay_harness import SimulatedKill

EARLIER = {minute: minute for minute in range(10)}
LATER = {minute: minute for minute in range(5, 15)} | {7: 70}
MERGED = sorted((LATER | EARLIER).items())


@pytest.fixture
def harness(tmp_path: Path) -> ImportHarness:
    found = MemoryImportHarness(tmp_path)
    run(found, write(found, "a.csv", EARLIER))
    return found


def test_first_answer_keeps_the_earlier_values_and_its_undo_removes_only_the_new_times(harness):
    path = write(harness, "b.csv", LATER)
    assert ask(harness, path)[1] == ["--only-new", "--replace", "--again"]

    counts = run(harness, path, "only-new")
    assert (counts.identical, counts.outranked, counts.replaced, levels(harness)) == (4, 1, 0, MERGED)
    assert run(harness, path).readings == 0

    assert harness.undo(2) == (5, 0, 4)
    assert levels(harness) == sorted(EARLIER.items())


def test_file_fills_the_gap_that_the_undo_of_the_earlier_values_leaves(harness):
    run(harness, path := write(harness, "b.csv", LATER), "only-new")
    harness.undo(1)
    assert levels(harness) == sorted(item for item in LATER.items() if item != (7, 70))

    run(harness, path)
    assert levels(harness) == sorted(LATER.items())


def test_file_fills_the_gap_after_the_undo_of_an_import_that_only_shared_the_earlier_value(harness):
    run(harness, write(harness, "copy.csv", {7: 7, 6: 6}))
    harness.undo(1)
    run(harness, path := write(harness, "b.csv", LATER), "only-new")
    assert (7, 7) in levels(harness)

    harness.undo(2)
    run(harness, path)
    assert levels(harness) == sorted(LATER.items())


@pytest.mark.parametrize("end", ["\n", ""])
def test_grown_file_goes_on_without_a_question(harness, end):
    run(harness, write(harness, "b.csv", LATER, end), "only-new")
    run(harness, write(harness, "b.csv", LATER | {15: 15}, end))
    assert (levels(harness), len(harness.list_imports())) == ([*MERGED, (15, 15)], 2)


@pytest.mark.parametrize("appended", [{}, {15: 15}])
def test_replace_stores_the_readings_that_were_kept_out(harness, appended):
    run(harness, write(harness, "b.csv", LATER), "only-new")
    run(harness, path := write(harness, "b.csv", LATER | appended), "replace")
    expected = sorted((EARLIER | LATER | appended).items())
    assert levels(harness) == expected

    for file in (harness.directory / "a.csv", path):
        assert run(harness, file, "replace").readings == 0
    assert levels(harness) == expected


def test_replace_stores_the_appended_readings_that_a_later_import_kept_out(harness):
    run(harness, write(harness, "b.csv", {10: 0}))
    run(harness, path := write(harness, "a.csv", EARLIER | {10: 10}), "only-new")
    run(harness, path, "replace")
    assert levels(harness) == [*EARLIER.items(), (10, 10)]


def test_file_that_a_later_import_has_replaced_stays_imported(harness):
    run(harness, path := write(harness, "b.csv", LATER), "only-new")
    run(harness, write(harness, "c.csv", {12: 120}), "replace")
    assert run(harness, path, "replace").readings == 0
    assert (12, 120) in levels(harness)


def test_file_that_a_grown_file_has_replaced_stays_imported(harness):
    run(harness, path := write(harness, "b.csv", {9: 9, 10: 0}))
    run(harness, write(harness, "a.csv", EARLIER | {10: 10}), "replace")
    assert run(harness, path, "replace").readings == 0
    assert levels(harness) == [*EARLIER.items(), (10, 10)]


@pytest.mark.parametrize(
    "point", ["import.compare.before_commit", "import.compare.after_commit", "import.accept.after"]
)
def test_killed_import_resumes(harness, monkeypatch, point):
    def die(name):
        if name == point:
            raise SimulatedKill

    path = write(harness, "b.csv", LATER)
    with monkeypatch.context() as patch:
        for module in (import_run, import_backlog):
            patch.setattr(module, "crash_point", die)
        with pytest.raises(SimulatedKill):
            harness.run_import(path, "only-new")

    run(harness, path, "only-new")
    assert levels(harness) == MERGED


def test_number_stays_when_the_file_has_it_as_a_text(harness):
    run(harness, write(harness, "b.csv", {9: 90, 10: 10}), "only-new", texts=("level",))
    assert levels(harness) == [*EARLIER.items(), (10, "10")]


def test_renamed_reading_keeps_its_time(tmp_path):
    harness = ImportHarness(tmp_path)
    path = tmp_path / "a.csv"
    path.write_text("time,depth\n2026-03-14 08:01,1\n2026-03-14 08:02,2\n")
    run(harness, path)
    harness.run_worker()
    correct_period(harness.lake, DevicePeriod("pump"), Correction(new_name="level"), allows_repeat=False)

    run(harness, write(harness, "b.csv", {2: 20, 3: 3}), "only-new")
    assert levels(harness) == [(1, 1), (2, 2), (3, 3)]


def test_live_value_stays_until_it_is_deleted(harness):
    harness.send_live(("pump", "level", START_US + 20 * MINUTE_US, 20.0))
    counts = run(harness, path := write(harness, "b.csv", {20: 200, 21: 21}), "only-new")
    assert (counts.live.outranked, counts.format_warnings(), levels(harness)[10:]) == (1, [], [(20, 20), (21, 21)])

    harness.delete_live("pump")
    run(harness, path, "only-new")
    assert levels(harness)[10:] == [(20, 200), (21, 21)]


def test_same_file_in_another_zone_still_asks(harness):
    question = harness.run_import(harness.directory / "a.csv", "only-new", timezone="Europe/Berlin")
    assert [answer.value for answer in question.answers] == ["replace", "again"]
    assert levels(harness) == sorted(EARLIER.items())


def test_each_time_keeps_the_value_of_the_first_file_that_has_it(harness, monkeypatch, seed):
    monkeypatch.setattr(row_store, "WINDOW_ROWS", 6)
    generator = random.Random(seed)
    expected = dict(EARLIER)
    for number in range(6):
        values = {minute: minute + generator.randrange(2) for minute in generator.sample(range(40), 12)}
        run(harness, write(harness, f"{number}.csv", values), "only-new")
        expected = values | expected
        assert levels(harness) == sorted(expected.items())

    for entry in generator.sample(harness.list_imports(), 7):
        harness.undo(entry.id)
    assert levels(harness) == []
