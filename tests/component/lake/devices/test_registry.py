"""Tests of the device registry: setting values, spreadsheet import and export, and the SQL views."""

import json
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from lake.commits import open_commits
from lake.devices.reading_settings import get_counter_restarts, get_reading_kind
from lake.devices.registry import make_metadata_lookup, read_registry
from lake.snapshot import unwrap_snapshot
from lake.views.registry_tables import LIMITS, limits_schema
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings
from tests.support.data.minutes import ingest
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
        (("pump-7", "temperature.high=hot"), "temperature.high='hot' is not a number"),
        (("pump-7", "expected=never"), "expected='never' is neither yes nor no"),
        (("pump-7", "energy.kind=meter"), "energy.kind='meter' is neither counter nor state"),
        (
            ("pump-7", "energy.restarts=weekly"),
            "energy.restarts='weekly' is neither never (a lifetime total) nor daily",
        ),
        (("pump-7", "energy.restarts=never"), "'energy' is none; check its name, or also set energy.kind=counter"),
        (("pump-7", "restarts=never"), "write READING.restarts"),
        (("*", "mode.colors=green"), "is not a state with its colour"),
        (("*", "mode.colors=RUN:lime"), "choose from green, yellow"),
        (("*", "mode.colors=RUN:green,run:red"), "has two colours"),
        (("pump-7", "north"), "write KEY=VALUE"),
        *as_extended(
            (("pump-7", "lable.kind=pump"), "there is no lable.kind; did you mean label.kind?"),
            (("pump-7", "temperature.high=nan"), "temperature.high='nan' is not a number"),
            (("*", "mode.kind=state", "mode.restarts=daily"), "mode.restarts is only for counters"),
            (("pump-7", "energy.reset=daily"), "there is no energy.reset; did you mean energy.restarts?"),
            (("*", "mode.colours=RUN:green"), "write mode.colors=RUN:green,JAM:red"),
        ),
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


def test_set_and_import_refuse_a_low_limit_above_the_high_one_and_store_nothing(devices, tmp_path) -> None:
    assert devices("set", "MAR-7", "temperature.high=-15")[0] == 0
    sheet = tmp_path / "devices.csv"
    sheet.write_text("device,temperature.low\npump-7,2\nMAR-7,2\n")

    for arguments in (("set", "MAR-7", "temperature.low=2"), ("set", "*", "temperature.low=2"), ("import", sheet)):
        status, output = devices(*arguments)
        assert status == 1
        assert "temperature.low=2 is above temperature.high=-15 for 'MAR-7'" in output
    assert "low" not in devices("show", "pump-7")[1]

    assert devices("set", "MAR-7", "temperature.low=2", "temperature.high=2")[0] == 0


def test_limit_of_a_streams_column_is_compared_with_the_general_one_that_applies_beside_it(place, devices) -> None:
    with lake.open(place) as here:
        here.commit({"vibration": pa.table({"device": ["pump-7"], "rms": [1.0]})})
    assert devices("set", "pump-7", "rms.high=5")[0] == 0
    assert devices("set", "pump-7", "vibration.rms.low=3")[0] == 0

    assert "vibration.rms.low=6 is above rms.high=5" in devices("set", "pump-7", "vibration.rms.low=6")[1]
    assert "vibration.rms.low=3 is above rms.high=2" in devices("set", "pump-7", "rms.high=2")[1]
    assert devices("set", "pump-7", "rms.high=2", "vibration.rms.high=9")[0] == 0
    # Without a table `motor`, this is another reading, whose name has a dot.
    assert devices("set", "pump-7", "motor.rms.low=6")[0] == 0


def test_set_and_import_warn_of_a_misspelt_reading_and_store_its_value(devices, tmp_path) -> None:
    sheet = tmp_path / "devices.csv"
    sheet.write_text("device,temprature.low\npump-7,2\n")

    for arguments in (("set", "pump-7", "temprature.high=8"), ("import", sheet)):
        status, output = devices(*arguments)
        assert status == 0
        assert "did you mean 'temperature'?" in output
    assert devices("show", "pump-7")[1].splitlines() == ["temprature.low=2", "temprature.high=8"]
    assert "warning" not in devices("set", "pump-7", "temprature.high=", "temperature.high=8", "flow.high=3")[1]


def test_pattern_gets_its_warning_among_many_new_readings(devices) -> None:
    new_readings = [f"channel{number}.unit=V" for number in range(30)]

    assert "'disk.*', which is not a pattern" in devices("set", "pump-7", *new_readings, "disk.*.high=90")[1]


def test_limit_can_be_set_beside_a_text_that_a_users_transaction_has_stored(place, devices) -> None:
    row = {"device": "MAR-7", "reading": "power", "changed_at": datetime.now(UTC), "low": "none"}
    with open_commits(place) as commits:
        commits.write({LIMITS: pa.Table.from_pylist([row], limits_schema())})

    assert devices("set", "MAR-7", "power.high=5") == (0, "MAR-7: 1 change\n")


def test_kinds_can_be_set_in_a_registry_that_is_also_written_without_the_column(place, devices) -> None:
    def append_without_kind(unit: str) -> None:
        schema = pa.schema(column for column in limits_schema() if column.name != "kind")
        row = {"device": "MAR-7", "reading": "power", "changed_at": datetime.now(UTC), "unit": unit}
        with open_commits(place) as commits:
            commits.write({LIMITS: pa.Table.from_pylist([row], schema)})

    append_without_kind("W")
    assert devices("set", "*", "power.kind=Counter")[0] == 0
    assert devices("set", "MAR-7", "power.kind=state")[0] == 0
    append_without_kind("kW")

    assert devices("show", "MAR-7")[1].splitlines() == ["power.unit=kW", "power.kind=state"]
    with open_commits(place) as commits:
        get_values = make_metadata_lookup(read_registry(commits.snapshot()))
        assert "kind" not in commits.snapshot().query("FROM device_readings").arrow().column_names
    assert get_reading_kind(get_values("pump-7"), "", "power") == "counter"
    assert get_reading_kind(get_values("MAR-7"), "", "power") == "state"
    assert get_reading_kind(get_values("MAR-7"), "", "temperature") is None


class TestRestarts:
    @staticmethod
    def read_restarts(place, device, stream="", reading="power"):
        with open_commits(place) as commits:
            values = make_metadata_lookup(read_registry(commits.snapshot()))(device)
        return get_counter_restarts(values, stream, reading)

    def test_device_overrides_the_default_until_its_own_value_is_cleared(self, place, devices) -> None:
        assert devices("set", "*", "power.kind=counter", "power.restarts=Never")[0] == 0
        assert devices("set", "MAR-7", "power.restarts=daily")[0] == 0
        assert [self.read_restarts(place, name) for name in ("pump-7", "MAR-7")] == ["never", "daily"]

        assert devices("set", "MAR-7", "power.restarts=")[0] == 0
        assert self.read_restarts(place, "MAR-7") == "never"

    def test_default_applies_only_to_the_devices_on_which_the_reading_is_a_counter(self, place, devices) -> None:
        devices("set", "MAR-7", "power.kind=counter")
        assert devices("set", "*", "power.restarts=never")[0] == 0
        assert [self.read_restarts(place, name) for name in ("pump-7", "MAR-7")] == [None, "never"]

        assert devices("set", "pump-7", "power.restarts=daily")[0] == 1
        assert devices("set", "MAR-7", "power.kind=", "power.restarts=daily")[0] == 1
        assert self.read_restarts(place, "MAR-7") == "never"

    @pytest.mark.parametrize(("kind_name", "restarts_name"), [("kwh", "meter.kwh"), ("meter.kwh", "kwh")])
    def test_column_is_declared_with_or_without_its_stream(self, place, devices, kind_name, restarts_name) -> None:
        assert devices("set", "MAR-7", f"{kind_name}.kind=counter", f"{restarts_name}.restarts=daily")[0] == 0
        assert self.read_restarts(place, "MAR-7", "meter", "kwh") == "daily"
        assert self.read_restarts(place, "MAR-7", "other", "kwh") is None

    def test_label_of_that_name_stays_a_label(self, place, devices) -> None:
        assert devices("set", "MAR-7", "label.restarts=weekly")[0] == 0
        with lake.open(place) as here:
            rows = here.query("SELECT label.restarts FROM devices WHERE device = 'MAR-7'").dicts()
        assert rows == [{"restarts": "weekly"}]

    def test_registry_can_also_be_written_without_the_column(self, place, devices) -> None:
        def append_without_restarts(unit: str) -> None:
            schema = pa.schema(column for column in limits_schema() if column.name != "restarts")
            row = {"device": "MAR-7", "reading": "power", "changed_at": datetime.now(UTC), "kind": "counter"}
            with open_commits(place) as commits:
                commits.write({LIMITS: pa.Table.from_pylist([row | {"unit": unit}], schema)})

        append_without_restarts("Wh")
        assert self.read_restarts(place, "MAR-7") is None
        assert devices("set", "MAR-7", "power.restarts=daily")[0] == 0
        append_without_restarts("kWh")

        with lake.open(place) as here:
            assert here.query(f"SELECT unit, restarts FROM {LIMITS}").dicts() == [{"unit": "kWh", "restarts": "daily"}]

    def test_declaration_is_exported_and_imported(self, place, devices, tmp_path) -> None:
        file = tmp_path / "devices.csv"
        devices("set", "MAR-7", "power.kind=counter", "power.restarts=never")
        devices("export", file)
        file.write_bytes(file.read_bytes().replace(b"never", b"Daily"))
        assert devices("import", file)[0] == 0
        assert devices("show", "MAR-7")[1] == "power.kind=counter\npower.restarts=daily\n"


class TestSpreadsheets:
    @pytest.mark.parametrize(
        ("column", "cell", "why"),
        [
            ("power.high", "n/a", "devices.csv:3: power.high='n/a' is not a number. Nothing was imported"),
            ("power.restarts", "never", "devices.csv:3: power.restarts is only for counters"),
            ("kind", "pump", "the column 'kind' is unknown, so nothing was imported; write label.kind"),
            *as_extended(
                ("expected", "maybe", "devices.csv:3: expected='maybe' is neither"),
                ("power.kind", "meter", "devices.csv:3: power.kind='meter' is neither"),
            ),
        ],
    )
    def test_import_names_the_line_and_column_of_a_refused_cell(self, devices, tmp_path, column, cell, why) -> None:
        file = tmp_path / "devices.csv"
        file.write_text(f"device,site,{column}\npump-7,north,\nMAR-7,south,{cell}\n")
        status, output = devices("import", file)
        assert status == 1
        assert why in output
        assert "north" not in devices("show", "pump-7")[1]

    def test_kind_is_exported_and_imported(self, devices, tmp_path) -> None:
        file = tmp_path / "devices.csv"
        devices("set", "pump-7", "power.kind=counter")
        devices("export", file)
        file.write_bytes(file.read_bytes().replace(b"counter", b"State"))
        assert devices("import", file)[0] == 0
        assert devices("show", "pump-7")[1] == "power.kind=state\n"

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
        status, output = devices("import", file)
        assert (status, "--encoding cp1252" in output) == (1, True)
        assert devices("import", file, "--encoding", "cp1252") == (0, "2 of 2 devices changed\n")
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
            found = read_registry(unwrap_snapshot(here.snapshot()))["pump-7"].values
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


@pytest.fixture
def gateway(place: Path, devices: Callable[..., tuple[int, str]]) -> None:
    """Add the gateway gw in the north, with one child that has a site of its own and one that has no entry."""
    with lake.open(place) as here:
        for name in ("gw~m1", "gw~m2", "gw2~m1"):
            ingest(here, readings(1, device=name, names=("power",)))
    assert devices("set", "gw", "site=north", "label.kind=meter", "owner=Ada", "power.high=5", "--new")[0] == 0
    assert devices("set", "gw~m2", "site=south")[0] == 0


@pytest.mark.usefixtures("gateway")
def test_child_inherits_site_and_labels_in_sql_as_in_python(place, devices) -> None:
    expected = {"gw~m1": ("north", "meter", None), "gw~m2": ("south", "meter", None), "gw2~m1": (None, None, None)}
    with lake.open(place) as here:
        for view in ("devices", "device_readings"):
            rows = here.query(f"SELECT device, site, label.kind AS kind, owner FROM {view} WHERE '~' IN device").dicts()
            assert {row["device"]: (row["site"], row["kind"], row["owner"]) for row in rows} == expected
    with open_commits(place) as commits:
        get_values = make_metadata_lookup(read_registry(commits.snapshot()))

    assert {name: tuple(map(get_values(name).get, ("site", "label.kind", "owner"))) for name in expected} == expected
    assert "power.high" not in get_values("gw~m1")
    assert devices("show", "gw~m2")[1] == "site=south\nlabel.kind=meter (from gw)\n"


@pytest.mark.usefixtures("gateway")
def test_export_and_import_leave_inherited_values_with_the_gateway(tmp_path, devices) -> None:
    file = tmp_path / "north.csv"
    assert devices("export", file, "site=north") == (0, f"{file}: 2 devices\n")
    assert devices("import", file) == (0, "0 of 2 devices changed\n")

    devices("set", "gw", "site=east")
    assert "site=east (from gw)" in devices("show", "gw~m1")[1]


@pytest.mark.usefixtures("gateway")
@pytest.mark.parametrize(
    ("selector", "expected"),
    [
        ("gw~* label.kind=meter", ["gw~m1", "gw~m2"]),
        ("site=south site=nor*", ["gw", "gw~m1", "gw~m2"]),
        *as_extended(("site=north", ["gw", "gw~m1"]), ("gw2~m1,gw", ["gw", "gw2~m1"])),
    ],
)
def test_list_and_set_choose_the_same_devices(place, devices, capsys, selector, expected) -> None:
    (place.parent / "run").mkdir()
    for words in ([selector], selector.split()):
        assert main(["devices", "--dir", str(place.parent), "list", *words, "--json"]) == 0
        listed = capsys.readouterr().out.splitlines()
        assert sorted(json.loads(line)["device"] for line in listed) == expected

    assert devices("set", selector, "position=roof")[0] == 0
    with lake.open(place) as here:
        rows = here.query("SELECT device FROM devices WHERE position = 'roof'").dicts()
    assert sorted(row["device"] for row in rows) == expected


def test_set_refuses_a_selector_that_matches_nothing_or_retires_devices(devices) -> None:
    assert "no device matches site=nowhere" in devices("set", "site=nowhere", "owner=Ada")[1]
    assert "retired one by one" in devices("set", "pump-*", "expected=retired")[1]
    assert devices("show", "pump-7")[1] == "nothing is registered for pump-7\n"
