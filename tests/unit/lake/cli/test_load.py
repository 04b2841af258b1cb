"""Tests for `edgewater lake load`, which creates a table from a file."""

import argparse
from datetime import UTC, date, datetime
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet
import pytest

import lake
from edgewater.errors import RejectError, StopError
from lake.cli.commands import add_commands
from lake.commits import open_commits
from lake.project_zone import record_timezone
from tests.support.data.lake_rows import readings


def _load(folder: Path, *arguments: str) -> int:
    parser = argparse.ArgumentParser()
    add_commands(parser)
    parsed = parser.parse_args(["load", "--dir", str(folder), *arguments])
    return int(parsed.run(parsed))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Create a lake with readings."""
    with lake.open(tmp_path, create=True) as here:
        here.commit({"readings": readings(3)})
    return tmp_path


@pytest.mark.parametrize(
    "text", ["device,limit_c\npi4,74.5\n", "device;limit_c\npi4;74,5\n", "device\tlimit_c\npi4\t74.5\n"]
)
def test_load_detects_the_csv_delimiter_and_decimal_comma(
    folder: Path, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = folder / "boilers.csv"
    file.write_text(text)
    assert _load(folder, "boilers", str(file)) == 0
    assert "table boilers has 1 row: device, limit_c" in capsys.readouterr().out
    with lake.open(folder) as here:
        found = here.query("SELECT DISTINCT limit_c FROM readings JOIN boilers USING (device)")
    assert found.dicts() == [{"limit_c": 74.5}]


def test_load_overwrites_only_with_replace_and_never_device_data(folder: Path) -> None:
    file = folder / "sites.parquet"
    pyarrow.parquet.write_table(pa.table({"device": ["pi4"], "site": ["north"]}), file)
    assert _load(folder, "sites", str(file)) == 0
    with pytest.raises(RejectError, match="add --replace"):
        _load(folder, "sites", str(file))
    assert _load(folder, "sites", str(file), "--replace") == 0
    with pytest.raises(RejectError, match="table readings holds device data"):
        _load(folder, "readings", str(file), "--replace")
    with lake.open(folder) as here:
        assert (here.snapshot().query("SELECT count(*) AS n FROM readings").dicts()) == [{"n": 3}]


def test_load_of_a_missing_or_malformed_file_names_the_file(folder: Path) -> None:
    with pytest.raises(StopError, match=r"cannot read nix\.csv"):
        _load(folder, "nix", "nix.csv")
    (folder / "odd.csv").write_text("a,b\n1\n1,2,3\n")
    with pytest.raises(RejectError, match=r"odd\.csv' is not a table"):
        _load(folder, "odd", str(folder / "odd.csv"))


def test_replace_keeps_identifiers_as_text_and_never_turns_them_into_numbers(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = folder / "sites.csv"
    file.write_text("postcode,floor\n01061,1\n")
    _load(folder, "sites", str(file))
    assert "column 'postcode' is text, so that 01061 stays as it is" in capsys.readouterr().out
    file.write_text("postcode,floor\n10115,\n")
    _load(folder, "sites", str(file), "--replace")
    file.write_text("postcode,floor\n10115,02\n")
    with pytest.raises(RejectError, match="column 'floor' is text in this file but not in table sites"):
        _load(folder, "sites", str(file), "--replace")
    with lake.open(folder) as here:
        assert here.query("FROM sites").dicts() == [{"postcode": "10115", "floor": None}]


@pytest.mark.parametrize(
    ("wrong", "mended", "kind"),
    [
        ("9o", "120", "numbers"),
        ("2026-11-02 6 o'clock", "2026-11-02T06:00+01:00", "times"),
        ("soon", "2026-11-02", "dates"),
    ],
)
def test_replace_says_that_a_mended_column_stays_text(folder, capsys, wrong, mended, kind):
    file = folder / "limits.csv"
    file.write_text(f"site,top\nnorth,{wrong}\n")
    _load(folder, "limits", str(file))
    _load(folder, "limits", str(file), "--replace")
    assert "stays text" not in capsys.readouterr().out

    file.write_text(f"site,top\nnorth,{mended}\n")
    _load(folder, "limits", str(file), "--replace")
    note, _ = capsys.readouterr().out.splitlines()
    assert note.startswith("column 'top' stays text")
    assert f"as {kind}, remove the table with `edgewater lake drop`" in note
    with lake.open(folder) as here:
        assert here.query("SELECT top FROM limits").dicts() == [{"top": mended}]


def test_load_reads_times_in_the_projects_zone_unless_the_option_names_another(folder):
    with open_commits(folder) as commits:
        record_timezone(commits, "America/Chicago")
    file = folder / "shifts.csv"
    file.write_text("day,start\n03/04/2026,2026-01-05 06:00\n")
    _load(folder, "here", str(file), "--date-order", "mdy")
    _load(folder, "there", str(file), "--date-order", "dmy", "--timezone", "Asia/Tokyo")
    with lake.open(folder) as here:
        assert here.query("FROM here").dicts() == [
            {"day": date(2026, 3, 4), "start": datetime(2026, 1, 5, 12, tzinfo=UTC)}
        ]
        assert here.query("FROM there").dicts() == [
            {"day": date(2026, 4, 3), "start": datetime(2026, 1, 4, 21, tzinfo=UTC)}
        ]


def test_replace_keeps_dates_in_text_columns_without_asking(folder):
    row = {"day": "03/04/2026", "since": "25.11.2025", "start": "2026-01-05 06:00 CST"}
    with lake.open(folder) as here, here.transaction() as change:
        change.append("shifts", [row])
    file = folder / "shifts.csv"
    file.write_text(f"{','.join(row)}\n{','.join(row.values())}\n")
    assert _load(folder, "shifts", str(file), "--replace") == 0
    with lake.open(folder) as here:
        assert here.query("FROM shifts").dicts() == [row]


def test_replace_advises_a_drop_if_a_parquet_file_has_numbers_for_a_text_column(folder):
    file = folder / "limits.parquet"
    pyarrow.parquet.write_table(pa.table({"top": ["9o"]}), file)
    _load(folder, "limits", str(file))
    _load(folder, "limits", str(file), "--replace")
    pyarrow.parquet.write_table(pa.table({"top": [120]}), file)
    with pytest.raises(RejectError, match="run `edgewater lake drop limits`"):
        _load(folder, "limits", str(file), "--replace")


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_load_strips_the_keys_of_a_csv_file_and_names_the_padded_ones_of_parquet(
    folder: Path, suffix: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = folder / f"vans.{suffix}"
    devices = ["van-1", "van-2 ", "van-3\N{NO-BREAK SPACE}"]
    if suffix == "csv":
        file.write_text("device,town,kg\n" + "".join(f"{device},Bad Ems,5 \n" for device in devices))
    else:
        pyarrow.parquet.write_table(pa.table({"device": devices, "town": ["Bad Ems", " ", None]}), file)

    assert _load(folder, "vans", str(file)) == 0
    notes = [line for line in capsys.readouterr().out.splitlines() if "surrounding spaces" in line]
    with lake.open(folder) as here:
        stored = [row["device"] for row in here.query("FROM vans ORDER BY device").dicts()]

    if suffix == "csv":
        assert (stored, notes) == (["van-1", "van-2", "van-3"], [])
    else:
        assert stored == devices
        (note,) = notes
        assert "column 'device' has 2 texts with surrounding spaces, such as 'van-2 '" in note
