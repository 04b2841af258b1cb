"""Test imports that overlap rows which `devices correct-readings` has changed."""

import shlex
from datetime import UTC, datetime
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.protocol.import_folders import DeletionNote, noting_deletion
from lake.devices.corrections import Correction
from lake.devices.period_correction import correct_period
from lake.devices.period_deletion import DevicePeriod, delete_period
from tests.support.data.level_files import MINUTE_US, START_US, ask, levels, run
from tests.support.fakes.import_harness import ImportHarness

TEN_MINUTES = DevicePeriod("pump", datetime(2026, 3, 14, 8, tzinfo=UTC), datetime(2026, 3, 14, 8, 10, tzinfo=UTC))
RENAME = Correction(new_name="level")
RENAME_AND_SHIFT = Correction(shift=-1.5, new_name="level")
FORMS = [("levle", 8.3), ("level", 8.3), ("level", 6.8)]
"""A reading as it was sent, with only its name fixed, and as RENAME_AND_SHIFT has left it."""


@pytest.fixture
def harness(tmp_path: Path) -> ImportHarness:
    return ImportHarness(tmp_path)


def export(harness: ImportHarness, file: str, name: str, *rows: tuple[int, object]) -> Path:
    path = harness.directory / file
    path.write_text(f"time,{name}\n" + "".join(f"2026-03-14 08:{minute:02},{value}\n" for minute, value in rows))
    return path


def correct(harness: ImportHarness, correction: Correction) -> None:
    harness.run_worker()
    assert correct_period(harness.lake, TEN_MINUTES, correction, allows_repeat=False)


@pytest.mark.parametrize(("first", "second", "remaining"), [(1, 2, [2, 3, 20]), (2, 1, [1, 2, 3])])
def test_renamed_rows_are_skipped_and_stay_until_both_imports_are_undone(harness, first, second, remaining):
    values = {1: 1, 2: 2, 3: "dry", 20: 20}
    run(harness, export(harness, "a.csv", "levle", *[*values.items()][:3]))
    correct(harness, RENAME)

    counts = run(harness, export(harness, "b.csv", "level", *[*values.items()][1:]))
    assert (counts.identical, counts.format_warnings()) == (2, [])
    assert levels(harness) == [*values.items()]

    harness.undo(first)
    assert levels(harness) == [(minute, values[minute]) for minute in remaining]
    harness.undo(second)
    assert harness.rows() == {}


@pytest.mark.parametrize("is_live", [False, True])
def test_corrected_row_matches_one_row_of_a_file_in_any_form(harness, is_live):
    if is_live:
        harness.send_live(("pump", "levle", START_US + MINUTE_US, 8.3))
    else:
        run(harness, export(harness, "a.csv", "levle", (1, 8.3)))
    correct(harness, RENAME_AND_SHIFT)

    for number, (name, value) in enumerate(FORMS):
        path = export(harness, f"{number}.csv", name, (20 + number, 0.5), (1, value))
        counts = run(harness, path)
        assert (counts.skipped, counts.format_warnings(), harness.rows().total()) == (1, [], number + 2)
        assert run(harness, path).readings == 0, "no skipped row counts as lost"

    assert run(harness, export(harness, "twice.csv", "level", (1, 6.8), (1, 6.8))).skipped == 1
    assert levels(harness)[:2] == [(1, 6.8), (1, 8.3 - 1.5)]


def test_samples_of_one_time_match_although_one_was_shifted_to_the_value_of_the_other(harness):
    run(harness, export(harness, "a.csv", "level", (1, 1), (1, 2)))
    correct(harness, Correction(shift=1))

    assert run(harness, export(harness, "b.csv", "level", (1, 2), (1, 3))).identical == 2
    harness.undo(1)
    assert levels(harness) == [(1, 2), (1, 3)]


def test_other_value_under_the_new_name_asks_and_can_replace_the_renamed_row(harness):
    run(harness, export(harness, "a.csv", "levle", (1, 1), (2, 2)))
    correct(harness, RENAME)

    path = export(harness, "b.csv", "level", (1, 1), (2, 9))
    assert "level of pump at 2026-03-14 08:02:00 UTC is 9.0 here and 2.0" in ask(harness, path)[0]
    assert run(harness, path, "replace").replaced == 1
    assert levels(harness) == [(1, 1), (2, 9)]


def test_rows_that_were_deleted_under_their_new_name_can_be_imported_again(harness):
    run(harness, export(harness, "a.csv", "levle", (1, 1), (2, 2)))
    correct(harness, RENAME)
    with noting_deletion(harness.directory, DeletionNote("pump", (0, 2 * START_US), ("level",))):
        delete_period(harness.lake, DevicePeriod("pump", names=("level",)))

    run(harness, export(harness, "b.csv", "level", (1, 1), (2, 9)))
    assert levels(harness) == [(1, 1), (2, 9)]


def test_new_rows_in_a_corrected_period_are_reported_and_the_named_command_corrects_them(harness):
    run(harness, export(harness, "a.csv", "level", (1, 1), (3, 3)))
    correct(harness, Correction(shift=100))

    (warning,) = run(harness, export(harness, "b.csv", "level", (2, 2), (3, 3), (9, 9), (10, 10))).format_warnings()
    assert "2 new readings are stored unchanged" in warning
    assert levels(harness) == [(1, 101), (2, 2), (3, 103), (9, 9), (10, 10)]

    harness.lake.close()
    assert main([*shlex.split(warning.partition("run: edgewater ")[2]), "--dir", str(harness.directory), "--yes"]) == 0
    harness.undo(1)
    assert levels(harness) == [(2, 102), (3, 103), (9, 109), (10, 10)]
