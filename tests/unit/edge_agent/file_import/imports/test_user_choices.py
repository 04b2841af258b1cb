"""An import stores what its user chose: the decimal separator, the sheet and the device."""

from pathlib import Path

import pytest

from edgewater.errors import RejectError
from edgewater.file_formats import FileOptions, Question, plan_file, plan_to_arguments
from edgewater.protocol.names import check_child, check_device
from tests.support.data.level_files import ask, run, write
from tests.support.data.workbooks import write_workbook
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness


@pytest.fixture
def harness(tmp_path: Path) -> ImportHarness:
    return MemoryImportHarness(tmp_path)


def write_rows(harness: ImportHarness, *rows: str, delimiter: str = ";") -> Path:
    lines = ["time;power;other", *(f"2026-03-14 08:{minute:02};{row}" for minute, row in enumerate(rows))]
    path = harness.directory / "pump.csv"
    path.write_text("\n".join(lines).replace(";", delimiter) + "\n")
    return path


def list_numbers(harness: ImportHarness, reading: str) -> list[float]:
    rows = [row for row in harness.rows().elements() if row[1] == reading and isinstance(row[3], float)]
    return [value for *_, value in sorted(rows)]


def list_devices(harness: ImportHarness) -> list[str]:
    return sorted({device for device, *_ in harness.rows()})


@pytest.mark.parametrize("delimiter", [";", "\t", "|"])
def test_point_in_another_column_does_not_make_thousands(harness: ImportHarness, delimiter: str) -> None:
    path = write_rows(harness, "1,250;1.10", "1,375;1.10", delimiter=delimiter)
    assert ask(harness, path)[1] == ["--decimal .", "--decimal ,"]


def test_point_in_another_column_makes_thousands_if_commas_delimit(harness: ImportHarness) -> None:
    run(harness, write_rows(harness, '"1,250";1.10', '"1,375";1.10', delimiter=","))
    assert list_numbers(harness, "power") == [1250, 1375]


@pytest.mark.parametrize(("mark", "powers"), [(",", [1.25, 1.375]), (".", [1250, 1375])])
@pytest.mark.parametrize(
    ("cells", "numbers"),
    [
        ("1.10 1.250", [1.1, 1.25]),
        ("21,5 1,250", [21.5, 1.25]),
        ("0,125 1,250", [0.125, 1.25]),
        ("1.5 2,5", [1.5, 2.5]),
    ],
)
def test_decimal_option_spares_a_column_that_proves_its_own_mark(
    harness: ImportHarness, mark: str, powers: list[float], cells: str, numbers: list[float]
) -> None:
    first, second = cells.split()
    run(harness, write_rows(harness, f"1,250;{first}", f"1,375;{second}"), decimal=mark)
    assert (list_numbers(harness, "power"), list_numbers(harness, "other")) == (powers, numbers)


def test_equivalent_command_keeps_the_answer_for_columns_with_different_marks(harness: ImportHarness) -> None:
    options = FileOptions(decimal=",")
    plan = plan_file(write_rows(harness, "1,250;1.10"), options)
    assert not isinstance(plan, Question)
    assert "--decimal ," in " ".join(plan_to_arguments(plan, options))


def test_earlier_integers_settle_no_mark_for_appended_rows(harness: ImportHarness) -> None:
    run(harness, write_rows(harness, "0;1"))
    assert ask(harness, write_rows(harness, "0;1", "1,251;1.10"))[1] == ["--decimal .", "--decimal ,"]
    run(harness, write_rows(harness, "0;1", "1,251;1"), decimal=",")
    run(harness, write_rows(harness, "0;1", "1,251;1", "1,252;1.10"))
    assert (list_numbers(harness, "power"), list_numbers(harness, "other")) == ([0, 1.251, 1.252], [1, 1, 1.1])


def write_months(harness: ImportHarness, january_days: int, february_days: int) -> Path:
    def build_sheet(month: int, days: int) -> list[list[object]]:
        return [["time", "power"], *([f"2026-0{month}-{day:02} 08:00", day] for day in range(1, days + 1))]

    path = harness.directory / "year.xlsx"
    write_workbook(path, Januar=build_sheet(1, january_days), Februar=build_sheet(2, february_days))
    return path


@pytest.mark.parametrize("february_days", [3, 4], ids=["unchanged", "other sheet has grown"])
def test_workbook_asks_for_its_sheet_until_all_are_imported(harness: ImportHarness, february_days: int) -> None:
    run(harness, write_months(harness, 2, 3), sheet="Januar")
    question = harness.run_import(path := write_months(harness, 2, february_days))
    assert isinstance(question, Question)
    assert [answer.meaning for answer in question.answers] == ["Januar (import 1 already has 2 rows)", ""]

    assert [run(harness, path, sheet=sheet).rows for sheet in ("Januar", "Februar", "")] == [0, february_days, 0]


def test_sheet_that_has_grown_continues_without_a_question(harness: ImportHarness) -> None:
    run(harness, write_months(harness, 3, 2), sheet="Januar")
    assert run(harness, write_months(harness, 4, 2)).rows == 1


def test_text_file_asks_for_its_other_table(harness: ImportHarness) -> None:
    path = harness.directory / "tables.csv"
    path.write_text("time,a,b\n@00,1,5\n@01,2,6\ntime,c,d\n@02,7,3\n@03,8,4\n".replace("@", "2026-03-14 08:"))
    run(harness, path, header_line="1")
    question = harness.run_import(path)
    assert isinstance(question, Question)
    assert ["import 1" in answer.meaning for answer in question.answers] == [True, False]


def test_other_sheet_does_not_inherit_the_device(harness: ImportHarness) -> None:
    run(harness, path := write_months(harness, 2, 3), sheet="Januar", device="pump-9")
    run(harness, path, sheet="Februar", device="")
    assert list_devices(harness) == ["pump-9", "year"]


def test_grown_file_without_one_of_its_columns_keeps_its_device(harness: ImportHarness) -> None:
    run(harness, write_rows(harness, "1;5"), device="pump-9")
    run(harness, write_rows(harness, "1;5", "2;6"), device="", columns=("power",))
    assert (list_devices(harness), list_numbers(harness, "power")) == (["pump-9"], [1, 2])


def test_replacement_with_other_options_keeps_the_device(harness: ImportHarness) -> None:
    run(harness, path := write(harness, "pump.csv", {0: 1}), device="pump-9")
    run(harness, path, "replace", device="", timezone="Europe/Berlin")
    assert (list_devices(harness), harness.rows().total()) == (["pump-9"], 1)


@pytest.mark.parametrize("check", [check_device, check_child])
@pytest.mark.parametrize(("name", "hint"), [("Kühlraum", "but not 'ü'"), ("a b", "but no space"), ("a/b", "not '/'")])
def test_refused_device_names_its_wrong_character(check, name: str, hint: str) -> None:
    with pytest.raises(RejectError, match=hint):
        check(name)
