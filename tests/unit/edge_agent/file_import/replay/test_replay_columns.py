"""Test which columns of a replayed file become readings, how cells are parsed, and which rows are rejected."""

from pathlib import Path

import pytest

from edgewater.errors import StopError
from tests.support.data.replay_files import open_replay_file, reasons, values


@pytest.mark.parametrize(
    ("cell", "value"),
    [
        ("1.5", 1.5),
        (" -2e3 ", -2000.0),
        ("", None),
        ("  ", None),
        ("nan", None),
        ("9007199254740992", 2.0**53),
        ("1e300", 1e300),
        ("inf", None),
        ("-Infinity", None),
        ("on", 1.0),
    ],
)
def test_numeric_cell_becomes_a_float_and_empty_nan_or_infinity_is_skipped(
    tmp_path: Path, cell: str, value: float | None
) -> None:
    file, _ = open_replay_file(tmp_path, f"t,a\n1,7\n2,7\n3,{cell}\n")
    assert values(file)[-1] == (4, 3, [value])


@pytest.mark.parametrize("cell", ["abc", "1_000", "0x10", "9007199254740993", "1e999", "1" * 400])
def test_non_numeric_or_inexact_cell_rejects_the_whole_row(tmp_path: Path, cell: str) -> None:
    file, _ = open_replay_file(tmp_path, f"t,a,b\n1,7,1\n2,7,1\n3,{cell},1\n")
    assert [line for line, _, _ in values(file)] == [2, 3]
    assert list(reasons(file)) == [4]
    assert reasons(file)[4].startswith("a: ")


def test_named_columns_that_are_at_least_half_numeric_become_readings(tmp_path: Path) -> None:
    text = "t,room,level,mixed,mostly,empty,\n" + "1,a,1,x,1,,1\n" + "2,b,,y,x,,2\n" + "3,c,3,3,3,,3\n"

    def chosen(**options: object) -> list[str]:
        _, plan = open_replay_file(tmp_path, text, **options)  # type: ignore[arg-type]  # options of a file
        return [column.name for column in plan.columns]

    assert chosen() == ["level", "mostly"]
    assert chosen(columns=("mixed",)) == ["mixed"]
    assert chosen(device_column="level") == ["mostly"]


@pytest.mark.parametrize(
    ("text", "options", "part"),
    [
        ("time,a\n1,2\n", {"time": ("tiem",)}, "data.csv has no column 'tiem'; did you mean time?"),
        ("t,a\n1,2\n", {"device_column": "device"}, "--device-column: "),
        ("t,level\n1,2\n", {"columns": ("levle",)}, "did you mean level?"),
        ("t,a\n1,x\n", {}, "no numeric column"),
        ("t,a\n1,x\n", {"columns": ("a",)}, "--columns: 'a' has no number, but 'x'"),
        ("t,a\n1,2\n", {"columns": ("t",)}, "already the time"),
        ("t,a\nroom1,2\n", {}, "none of its times can be read"),
        ("t," + "x" * 2000 + "\n1,2\n", {}, "shorten it"),
        ("t," + ",".join(f"{n:0>500}x" for n in range(400)) + "\n1" + ",2" * 400 + "\n", {}, "--columns a,b"),
    ],
)
def test_unknown_column_is_an_error_that_lists_the_existing_ones(
    tmp_path: Path, text: str, options: dict[str, object], part: str
) -> None:
    with pytest.raises(StopError) as caught:
        open_replay_file(tmp_path, text, **options)  # type: ignore[arg-type]  # options of a file
    assert part in str(caught.value)


def test_duplicate_column_names_get_a_number(tmp_path: Path) -> None:
    _, plan = open_replay_file(tmp_path, "t,a,a\n1,2,3\n")
    assert [column.name for column in plan.columns] == ["a", "a 2"]


def test_row_with_an_invalid_device_name_is_rejected(tmp_path: Path) -> None:
    names = ("17", "", "a/b", "..", "x" * 200)
    file, _ = open_replay_file(tmp_path, "t,d,a\n" + "".join(f"1,{name},2\n" for name in names), device_column="d")
    assert [row.device for part in file.read_blocks(9) for row in part.rows] == ["17"]
    assert len(reasons(file)) == 4
    assert all("device name" in reason for reason in reasons(file).values())
