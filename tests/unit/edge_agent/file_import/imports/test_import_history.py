"""Test the questions about files that have grown or have several tables."""

from pathlib import Path

import pytest

from edge_agent.file_import.imports import import_run
from edge_agent.file_import.imports.file_staging import stage_file
from tests.support.data.level_files import ask, levels, run
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness


@pytest.fixture
def harness(tmp_path: Path) -> ImportHarness:
    return MemoryImportHarness(tmp_path)


def append(harness: ImportHarness, text: str) -> Path:
    """Append to the harness's file. An @ stands for the day and hour of START_US."""
    path = harness.directory / "log.txt"
    with path.open("a") as file:
        file.write(text.replace("@", "2026-03-14 08:"))
    return path


@pytest.mark.parametrize(
    ("first", "appended", "answer"),
    [
        ("time;level\n03/03/2026 08:00;1\n", "04/03/2026 08:00;2\n", "--date-order dmy"),
        ("time;level\n@00;0\n", "@01;1,251\n", "--decimal ,"),
        ("time;level\n" + "@00;0\n" * 30, "@01,1\n@02,2\n@03,3\n", "--accept left-out"),
        ("time,station,level\n@00,a,1\n@01,a,2\n", "@00,b,3\n@01,b,4\n", "--device-column station"),
        ("time,a,b\n@00,1,5\n@01,2,6\n", "time,b,a\n@02,7,3\n@03,8,4\n", "--header-line 4"),
    ],
    ids=["day and month", "decimal separator", "delimiter", "second device", "swapped columns"],
)
def test_appended_rows_get_the_questions_of_a_new_file(
    harness: ImportHarness, first: str, appended: str, answer: str
) -> None:
    run(harness, append(harness, first))
    assert answer in ask(harness, append(harness, appended))[1]


def test_answer_about_appended_rows_continues_the_import_with_its_earlier_options(harness: ImportHarness) -> None:
    run(harness, append(harness, "time;level\n@00;0\n"), timezone="Europe/Berlin")
    run(harness, append(harness, "@01;1,251\n"), decimal=",")
    run(harness, append(harness, "@02;1,252\n"))
    assert levels(harness) == [(-60, 0), (-59, 1.251), (-58, 1.252)]
    assert len(harness.list_imports()) == 1


def test_half_written_line_that_gets_a_decimal_comma_is_replaced_without_a_question(harness: ImportHarness) -> None:
    run(harness, append(harness, "time;level\n@00;0\n@01;12"))
    run(harness, append(harness, ",75\n"))
    assert levels(harness) == [(0, 0), (1, 12.75)]


def test_overturned_guess_is_named_and_nothing_changes_before_the_answer(harness: ImportHarness) -> None:
    run(harness, append(harness, "time;level\n@00;2\n@01;1,250\n"))
    subject, answers = ask(harness, path := append(harness, "@02;1,5\n"))
    assert "the decimal separator of level was '.' and is now ','" in subject
    assert (answers, levels(harness)) == (["--replace", "--again"], [(0, 2), (1, 1250)])
    run(harness, path, "replace")
    assert levels(harness) == [(0, 2), (1, 1.25), (2, 1.5)]


def test_row_that_is_appended_after_planning_waits_for_the_next_import(
    harness: ImportHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def append_and_stage(*arguments):
        append(harness, "@01;12,75\n")
        return stage_file(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(import_run, "stage_file", append_and_stage)
        run(harness, path := append(harness, "time;level\n@00;0\n"))
    assert levels(harness) == [(0, 0)]
    run(harness, path)
    assert levels(harness) == [(0, 0), (1, 12.75)]


def test_new_json_field_is_imported_and_an_old_bad_line_is_not_reported_again(harness: ImportHarness) -> None:
    run(harness, append(harness, '{"time": "@00", "a": 1}\n{oops\n{"time": "@01", "a": 2}\n'))
    run(harness, append(harness, '{"time": "@02", "a": 3, "level": 4}\n'))
    assert (levels(harness), harness.dead_letters().total()) == ([(2, 4)], 1)


def test_skipped_total_row_stays_skipped_when_rows_follow_it(harness: ImportHarness) -> None:
    run(harness, append(harness, "time,level\n@00,1.5\n@01,2\n@02,3\n@03,4\n@00,10.5\n"), total_row="skip")
    run(harness, append(harness, "@04,5\n"), accept=("same-time",))
    assert [value for _, value in levels(harness)] == [1.5, 2, 3, 4, 5]


def test_tables_of_one_file_keep_their_labels_and_are_never_offered_as_replacements(harness: ImportHarness) -> None:
    for label, names in (("air", "rh"), ("grid", "volts"), ("soil", "rh")):
        path = append(harness, f"name,time,{names}\n{label},@00,{len(label)}\n{label},@01,7\n")
    run(harness, path, header_line="4")
    run(harness, path, header_line="1")
    subject, answers = ask(harness, path, header_line="7")
    assert ("--device" in subject, answers) == (True, ["--again"])
    run(harness, path, header_line="7", device="field")
    assert harness.rows().total() == 12


@pytest.mark.parametrize(("first_zone", "minute"), [("UTC", 0), ("Europe/Vienna", -60)])
def test_growing_file_keeps_its_zone_when_the_projects_changes(
    harness: ImportHarness, first_zone: str, minute: int
) -> None:
    run(harness, append(harness, "time,level\n@00,1\n"), project_zone=first_zone)
    run(harness, append(harness, "@01,2\n"), project_zone="Asia/Tokyo")
    assert levels(harness) == [(minute, 1), (minute + 1, 2)]


@pytest.mark.parametrize(
    ("text", "option"),
    [("time (UTC),level\n@00,1\n", ""), ("time,level\n@00:00Z,1\n", ""), ("time,level\n@00,1\n", "UTC")],
)
def test_stated_zone_wins_over_the_projects(harness: ImportHarness, text: str, option: str) -> None:
    run(harness, append(harness, text), project_zone="Europe/Vienna", timezone=option)
    assert levels(harness) == [(0, 1)]


@pytest.mark.parametrize("header", ["# All times are UTC\ntime,level", "time_utc,level"])
def test_file_that_mentions_utc_is_never_read_silently_in_the_projects_zone(
    harness: ImportHarness, header: str
) -> None:
    harness.run_import(append(harness, f"{header}\n@00,1\n@01,2\n"), project_zone="Europe/Vienna")
    assert (-60, 1) not in levels(harness)


def test_repeated_hour_is_read_in_the_projects_zone_without_a_question(harness: ImportHarness) -> None:
    clocks = ["01:30", "02:00", "02:30", "02:00", "02:30", "03:00"]
    rows = "".join(f"2025-10-26 {clock},{level}\n" for level, clock in enumerate(clocks))
    run(harness, append(harness, f"time,level\n{rows}"), project_zone="Europe/Vienna")
    start = levels(harness)[0][0]
    assert levels(harness) == [(start + 30 * level, level) for level in range(6)]


def append_room(harness: ImportHarness, room: str, encoding: str) -> Path:
    """Append a row with a text reading in a legacy code page."""
    path = harness.directory / "rooms.csv"
    lines = path.read_bytes().splitlines(keepends=True) if path.exists() else [b"time;level;note\n"]
    lines.append(f"2026-03-14 08:{len(lines):02};1;{room}\n".encode(encoding))
    path.write_bytes(b"".join(lines))
    return path


def read_rooms(harness: ImportHarness) -> list[str]:
    return [value for _, name, _, value in sorted(harness.rows().elements()) if name == "note"]


def test_answer_about_the_encoding_of_appended_rows_is_remembered(harness: ImportHarness) -> None:
    run(harness, append_room(harness, "Hall", "cp1250"))
    path = append_room(harness, "Łazienka", "cp1250")
    assert "--encoding cp1250" in ask(harness, path)[1]
    assert read_rooms(harness) == ["Hall"]

    run(harness, path, encoding="cp1250")
    run(harness, append_room(harness, "Půda", "cp1250"))
    assert read_rooms(harness) == ["Hall", "Łazienka", "Půda"]
    assert len(harness.list_imports()) == 1


def test_encoding_that_changes_imported_texts_corrects_the_import(harness: ImportHarness) -> None:
    path = append_room(harness, "Půda", "cp1250")
    run(harness, path, encoding="cp1252")
    assert ask(harness, path, encoding="cp1250")[1] == ["--replace", "--again"]

    harness.run_import(path, "replace", encoding="cp1250")
    run(harness, append_room(harness, "Łazienka", "cp1250"))
    assert read_rooms(harness) == ["Půda", "Łazienka"]
