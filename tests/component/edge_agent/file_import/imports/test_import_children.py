"""Tests of importing the history of a gateway's children."""

from pathlib import Path

import pytest

from edgewater.cli.main import main
from tests.support.fakes.import_harness import ImportHarness, MemoryImportHarness

EIGHT_US = 1_710_316_800_000_000
ROWS = "time,meter,power,state\n2024-03-13T08:00:00Z,m1,5,busy\n2024-03-13T08:00:00Z,gw~m2,7,idle\n"


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "meters.csv").write_text(ROWS)
    return tmp_path / "meters.csv"


def test_history_joins_the_childrens_rows_once_and_can_be_undone(tmp_path: Path, file: Path) -> None:
    harness = ImportHarness(tmp_path)
    for _ in range(2):
        harness.run_import(file, device="", gateway="gw", device_column="meter")

    assert sorted(harness.rows().elements()) == [
        ("gw~m1", "power", EIGHT_US, 5.0),
        ("gw~m1", "state", EIGHT_US, "busy"),
        ("gw~m2", "power", EIGHT_US, 7.0),
        ("gw~m2", "state", EIGHT_US, "idle"),
    ]
    harness.undo(1)
    assert not harness.rows()


def test_import_without_the_gateway_makes_no_child_and_can_be_corrected(tmp_path: Path, file: Path) -> None:
    harness = MemoryImportHarness(tmp_path)
    harness.run_import(file, device="", device_column="meter")
    assert {row[0] for row in harness.rows()} == {"m1", "gw-m2"}

    harness.run_import(file, "replace", device="", gateway="gw", device_column="meter")
    assert {row[0] for row in harness.rows()} == {"gw~m1", "gw~m2"}


@pytest.mark.extended
def test_unreadable_row_is_a_dead_letter_of_the_child(tmp_path: Path, file: Path) -> None:
    good_rows = "".join(f"2024-03-13T08:{minute:02}:00Z,5\n" for minute in range(60))
    file.write_text(f"time,power\n{good_rows}never,6\n")
    harness = ImportHarness(tmp_path)
    harness.run_import(file, device="gw~m1", gateway="gw")

    assert harness.query("SELECT device, decode(payload) FROM dead_letters") == [("gw~m1", "never,6")]
    harness.undo(1)
    assert not harness.dead_letters()


def test_command_names_a_child_only_with_its_gateway(file: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["import", str(file), "--preview", "--device", "gw~m1"]) != 0
    assert "add --gateway gw" in capsys.readouterr().err
    assert main(["import", str(file), "--preview", "--device", "other~m1", "--gateway", "gw"]) != 0

    assert main(["import", str(file), "--preview", "--device-column", "meter", "--gateway", "gw"]) == 0
    assert {"gw~m1", "gw~m2"} <= set(capsys.readouterr().out.split())
