"""Tests of the device registry: setting values, spreadsheet import and export, and the SQL views."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import lake
from edgewater.cli.main import main
from lake.devices.registry import read_registry
from tests.support.data.lake_rows import readings
from tests.support.data.workbooks import write_workbook


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """A lake with readings of two pumps."""
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(4, device="pump-7", names=("temperature",))})
        here.commit({"readings": readings(2, device="MAR-7", names=("temperature", "power"))})
    return tmp_path / "lake"


@pytest.fixture
def devices(place: Path, capsys: pytest.CaptureFixture[str]) -> Callable[..., tuple[int, str]]:
    """Return a function that runs `edgewater devices ...` and returns its exit status and output."""

    def run(command: str, *arguments: object) -> tuple[int, str]:
        status = main(["devices", command, *map(str, arguments), "--dir", str(place)])
        output = capsys.readouterr()
        return status, output.out + output.err

    return run


def test_set_values_appear_in_the_sql_views(place: Path, devices: Callable[..., tuple[int, str]]) -> None:
    assert devices("set", "pump-7", "site=north", "label.kind=pump", "temperature.unit=°C") == (
        0,
        "pump-7: 3 changes\n",
    )
    assert devices("set", "*", "power.unit=W")[0] == 0
    assert devices("set", "pump-7", "site=south", "owner=Ada")[0] == 0
    assert devices("set", "pump-7", "owner=")[0] == 0
    with lake.open(place) as here:
        found = here.query("SELECT device, name, site, owner, label.kind AS kind FROM devices ORDER BY device").dicts()
        assert found == [
            {"device": "MAR-7", "name": "MAR-7", "site": None, "owner": None, "kind": None},
            {"device": "pump-7", "name": "pump-7", "site": "south", "owner": None, "kind": "pump"},
        ]
        sql = "SELECT site, unit, count(*) AS n FROM device_readings GROUP BY ALL ORDER BY ALL"
        assert here.query(sql).dicts() == [
            {"site": "south", "unit": "°C", "n": 4}, {"site": None, "unit": "W", "n": 1},
            {"site": None, "unit": None, "n": 1},
        ]  # fmt: skip
    assert devices("show", "pump-7")[1].splitlines() == ["site=south", "label.kind=pump", "temperature.unit=°C"]


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (
            ("pmup-7", "site=north"),
            "'pmup-7' has never sent anything; did you mean pump-7? To register it in advance",
        ),
        (("pump-7", "sight=north"), "there is no sight; did you mean site?"),
        (("pump-7", "lable.kind=pump"), "there is no lable.kind; did you mean label.kind?"),
        (("pump-7", "temperature.high=hot"), "temperature.high='hot' is not a number"),
        (("pump-7", "temperature.high=nan"), "temperature.high='nan' is not a number"),
        (("pump-7", "expected=never"), "expected='never' is neither yes nor no"),
        (("pump-7", "north"), "write KEY=VALUE"),
    ],
)
def test_invalid_set_is_rejected_with_a_suggestion(
    devices: Callable[..., tuple[int, str]], arguments: tuple[str, ...], why: str
) -> None:
    devices("set", "pump-7", "label.kind=pump")
    status, output = devices("set", *arguments)
    assert status == 1
    assert why in output
    assert devices("set", "new-1", "site=north", "--new")[0] == 0


class TestSpreadsheets:
    def test_export_and_import_round_trip(
        self, place: Path, devices: Callable[..., tuple[int, str]], tmp_path: Path
    ) -> None:
        file = tmp_path / "devices.csv"
        devices("set", "pump-7", "name=-1 floor", "temperature.high=80.5")
        assert devices("export", file) == (0, f"{file}: 2 devices\n")
        text = file.read_text("utf-8-sig")
        assert "'-1 floor" in text
        changed = text.replace(",", ";").replace("80.5", "81,5").replace("MAR-7;", "MAR-7;Mühle", 1)
        file.write_bytes(changed.encode("cp1252"))
        assert devices("import", file) == (0, "2 of 2 devices changed\n")
        assert devices("show", "pump-7")[1].splitlines() == ["name=-1 floor", "temperature.high=81.5"]
        assert devices("show", "MAR-7")[1] == "name=Mühle\n"

    def test_import_reads_the_sheet_that_has_a_device_column(self, devices, tmp_path) -> None:
        pytest.importorskip("python_calamine")
        rows = [["Device", "name", "t.high"], ["pump-7", "007", 1.125]]
        write_workbook(tmp_path / "devices.xlsx", help=[["Edit the other sheet"]], pumps=rows)
        assert devices("import", tmp_path / "devices.xlsx") == (
            0, "only the sheet 'pumps' is read\n1 of 1 device changed\n",
        )  # fmt: skip
        assert devices("show", "pump-7")[1].splitlines() == ["name=007", "t.high=1.125"]

    def test_import_does_not_overwrite_a_concurrent_change(
        self, devices: Callable[..., tuple[int, str]], tmp_path: Path
    ) -> None:
        file = tmp_path / "devices.csv"
        devices("set", "pump-7", "site=north")
        devices("export", file)
        devices("set", "pump-7", "site=south")
        status, output = devices("import", file)
        assert status == 1
        assert "devices.csv:3: 'pump-7' was changed at" in output
        assert devices("show", "pump-7")[1] == "site=south\n"

    def test_import_rejects_a_device_name_turned_into_a_date(
        self, devices: Callable[..., tuple[int, str]], tmp_path: Path
    ) -> None:
        file = tmp_path / "devices.csv"
        file.write_text("device;site\npump-7;north\n07. Mär;south\n", "utf-8")
        status, output = devices("import", file)
        assert status == 1
        assert (
            "devices.csv:3: '07. Mär' has never sent anything; did a spreadsheet convert its name to a date?" in output
        )
        assert "nothing is registered" in devices("show", "pump-7")[1]

    @pytest.mark.parametrize(
        "text",
        [
            "sep=;\r\ndevice;name;expected;T.high\r\npump-7;A\u2028B;No;80,5\r\n",
            "Our pumps, 2026\n\nDevice\tName\tExpected\tT.High\t\npump-7\tA\u2028B\tFALSE\t80.5\t\n\t\t\t\t\n",
            "device\tname\texpected\tT.high\npump-7\tA\u2028B\tno\t80,5\n",
            'name, "device", expected, T.high\r"A\u2028B", pump-7, 0, 80.5\rA\u2028B,pump-7,0,80.5',
        ],
    )
    def test_import_accepts_common_csv_dialects(self, devices, tmp_path, text) -> None:
        (tmp_path / "devices.csv").write_bytes(text.encode())
        note = "line 1 is left out as a title: 'Our pumps, 2026'\n" if text.startswith("Our") else ""
        assert devices("import", tmp_path / "devices.csv") == (0, f"{note}1 of 1 device changed\n")
        with lake.open(tmp_path / "lake") as here:
            found = read_registry(here.snapshot())["pump-7"].values
        assert found == {"name": "A\u2028B", "expected": "no", "T.high": "80.5"}

    @pytest.mark.parametrize(
        ("text", "why"),
        [
            ("device,t.high\npump-7,80,5\n", ":2: '5' is in no column; put a value that has ',' in quotes"),
            ("device,site\npump-7,north\npump-7,south\n", ":3: 'pump-7' is also in line 2"),
            ("device,site,Site\npump-7,north,south\n", ":1: the column 'site' is there twice"),
            ("device,site\npump-7,north\n,south\n", ":3: the line names no device"),
            ('device,site\npump-7,"north\nMAR-7,south\n', ":2: not CSV: unexpected end of data"),
            ("device\tt.high\npump-7\t1,000\n", "t.high='1,000' is not a number"),
            ("device;t.high\npump-7;1.000\nMAR-7;80,5\n", ":2: t.high='1.000' is not a number with one meaning"),
            ("name,site\npump-7,north\n", "no column device"),
        ],
    )
    def test_import_rejects_ambiguous_values_with_their_line(self, devices, tmp_path, text, why) -> None:
        (tmp_path / "devices.csv").write_text(text)
        status, output = devices("import", tmp_path / "devices.csv")
        assert (status, why in output) == (1, True), output
        assert "nothing is registered" in devices("show", "pump-7")[1]
