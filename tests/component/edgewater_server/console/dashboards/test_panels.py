"""The data of a dashboard's panels, compared with the rows that were written."""

import json
import math
import shutil
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater.errors import RejectError
from edgewater.system.clock import SystemClock
from edgewater_server.alarms.tracking.table import ALARMS, SCHEMA
from edgewater_server.console.dashboards import panels
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.view import parse_view
from edgewater_server.console.sql import query_api
from lake.commits import Commits, open_commits
from lake.devices.erasure import erase_device
from lake.devices.registry import update_registry
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import partials_from
from tests.support.cases import as_extended
from tests.support.data.lake_rows import START_US, readings, receive_on_time
from tests.support.wait import DEADLINE_S

START_S = START_US // 1_000_000
NOW_S = START_S + 30 * 86_400
NOW = datetime.fromtimestamp(NOW_S, UTC)
ROWS = pa.concat_tables(
    receive_on_time(readings(200, device=f"d{number:02}", step_us=(number + 1) ** 3 * 1_000_000))
    for number in range(14)
).unify_dictionaries()
"""Each device's last value is 198 for `a` and 199 for `b`."""
CHART = {"kind": "chart", "readings": ["a", "b"]}
VALUE = {"kind": "value", "reading": "a"}
COUNT = {"kind": "sql", "sql": "SELECT count(*) FROM readings WHERE ts >= $from AND ts < $to AND device IN $devices"}
NORTH = ["d01", "d05", "d13"]


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("panels") / "lake"
    alarms = [
        {"alarm": 1, "device": "d01", "severity": "critical"},
        {"alarm": 2, "device": "d05", "severity": "warning"},
        {"alarm": 3, "device": "d02", "severity": "warning"},
        {"alarm": 4, "device": "", "site": "north", "severity": "warning"},
        {"alarm": 5, "device": "d01", "state": "ended"},
        {"alarm": 6, "device": "d01", "closed_by": "anna"},
    ]
    alarm_rows = pa.Table.from_pylist(
        [{"changed_at": NOW, "since": NOW, "state": "raised", **a} for a in alarms], SCHEMA
    )
    texts = readings(1, device="door", names=["a"])
    texts = texts.set_column(texts.column_names.index("value"), "value", pa.array(["open"]))
    registry = {name: {"site": "north"} for name in NORTH}
    registry["d05"] |= {"name": "Pump", "a.unit": "bar", "a.high": "100"}
    registry["*"] = {"a.unit": "kPa", "a.low": "0"}
    with open_commits(directory, create=True) as lake:
        lake.write({"readings": ROWS, "readings_1m": partials_from(ROWS), "readings_text": texts, ALARMS: alarm_rows})
        update_registry(lake, registry, NOW)
    return directory


@pytest.fixture(scope="module")
def snapshot(template: Path) -> InternalSnapshot:
    return open_commits(template).snapshot()


@pytest.fixture
def lake(template: Path, tmp_path: Path) -> Iterator[Commits]:
    with open_commits(shutil.copytree(template, tmp_path / "lake")) as commits:
        yield commits


def query(snapshot: InternalSnapshot, *items: dict[str, Any], reader: FleetReader | None = None, **params: Any) -> Any:
    """Return the data of a dashboard with the panels `items`, by default for the 60 days before NOW."""
    dashboard = decode_dashboard(json.dumps({"version": 1, "name": "x", "last_s": 60 * 86_400, "panels": items}))
    view = parse_view({name: str(value) for name, value in params.items()}, dashboard)
    return panels.query_dashboard(snapshot, (reader or FleetReader()).read(snapshot), dashboard, view, NOW_S)


def get_devices(items: list[dict[str, Any]]) -> list[str]:
    return [item["device"] for item in items]


@pytest.mark.parametrize("length_s", [1800, 86_400, 365 * 86_400])
def test_charts_and_sql_have_the_rows_of_the_range_and_the_site(snapshot: InternalSnapshot, length_s: int) -> None:
    data = query(snapshot, CHART, COUNT, site="north", **{"from": START_S + 130, "to": START_S + length_s})
    buckets = defaultdict(list)
    for row in ROWS.to_pylist():
        if row["device"] in NORTH and data["from"] <= (at := row["ts"].timestamp()) < data["to"]:
            buckets[row["device"], row["name"], at // data["step"] * data["step"]].append(row["value"])
    chart, count = data["panels"]
    assert {
        (line["device"], line["name"], at): figures
        for line in chart["lines"]
        for at, *figures in zip(*(line[key] for key in ("at", "count", "sum", "min", "max")), strict=True)
    } == {key: [len(values), sum(values), min(values), max(values)] for key, values in buckets.items()}
    assert count["rows"] == [[str(sum(map(len, buckets.values())))]]
    assert (count["parameters"], data["step"]) == (
        ["devices", "from", "to"],
        {1800: 5, 86_400: 300}.get(length_s, 86_400),
    )


def test_values_have_their_unit_and_limits_and_those_outside_come_first(snapshot: InternalSnapshot) -> None:
    north, door = query(snapshot, VALUE, {**VALUE, "device": "door"}, site="north")["panels"]
    assert get_devices(north["values"]) == ["d05", "d01", "d13"]
    assert north["values"][0] == {
        "device": "d05", "label": "Pump", "name": "a", "value": 198.0, "at": START_US / 1e6 + 198 * 216,
        "unit": "bar", "low": 0.0, "high": 100.0, "state": "high",
        "alarm": {"rule": None, "severity": "warning", "is_other": False},
    }  # fmt: skip
    assert [(item["unit"], item["state"]) for item in north["values"][1:]] == [("kPa", "ok")] * 2
    assert [(item["value"], item["state"]) for item in door["values"]] == [("open", "")]


def test_value_from_the_future_hides_no_other_and_has_the_age_of_its_arrival(lake: Commits) -> None:
    lake.write({"readings": readings(3, device="oven", step_us=86_400_000_000)})
    data = query(lake.snapshot(), *({**VALUE, "device": "oven", "reading": name} for name in "ab"))
    values = [(item["value"], item["at"]) for panel in data["panels"] for item in panel["values"]]
    assert values == [(0, START_S), (1, START_S)]


def test_panels_of_many_devices_say_how_many_they_leave_out(snapshot: InternalSnapshot) -> None:
    chart, value, count = query(snapshot, CHART, VALUE, COUNT)["panels"]
    assert (len(chart["lines"]), chart["more"], len(value["values"]), value["more"]) == (12, 16, 12, 3)
    assert count["rows"] == [[str(ROWS.num_rows)]]
    (chart,) = query(snapshot, CHART, last=25 * 86_400)["panels"]
    assert (set(get_devices(chart["lines"])), chart["more"]) == ({"d12", "d13"}, 0)


@pytest.mark.parametrize(
    ("params", "numbers"), [({}, [1, 4, 3, 2]), ({"site": "north"}, [1, 4, 2]), ({"device": "d01"}, [1])]
)
def test_alarms_are_the_open_ones_of_the_selection(snapshot: InternalSnapshot, params: Any, numbers: list[int]) -> None:
    (panel,) = query(snapshot, {"kind": "alarms"}, **params)["panels"]
    assert [alarm["alarm"] for alarm in panel["alarms"]] == numbers


def test_failing_sql_affects_only_its_own_panel_and_cannot_write_or_read_files(snapshot: InternalSnapshot) -> None:
    failures = {
        "SELEC 1": "syntax error",
        "SELECT 1" + "+1" * 2000: "depth",
        "SELECT $site": "no parameter $site",
        "DELETE FROM readings": "one SELECT statement",
        f"FROM read_text('{__file__}')": "read",
    }
    *failed, value = query(snapshot, *({"kind": "sql", "sql": sql} for sql in failures), VALUE, device="d01")["panels"]
    for panel, message in zip(failed, failures.values(), strict=True):
        assert message in panel["error"]
    assert get_devices(value["values"]) == ["d01"]


def test_deeply_nested_sql_is_answered(snapshot: InternalSnapshot) -> None:
    (panel,) = query(snapshot, {"kind": "sql", "sql": "SELECT 1" + "+1" * 900 + " AS n"})["panels"]
    assert panel["rows"] == [["901"]]


def test_sql_chart_has_room_for_twelve_complete_lines(snapshot: InternalSnapshot) -> None:
    sql = "SELECT time, line::TEXT, 1 FROM range($from, $to, $step) t(time), range(12) l(line)"
    (panel,) = query(snapshot, {"kind": "sql", "sql": sql}, last=365 * 86_400)["panels"]
    assert panel["chart"]["rows"] == panel["count"] >= 12 * 365


@pytest.mark.parametrize(("timezone", "days"), [("UTC", "0"), ("Europe/Berlin", "1")])
def test_step_has_calendar_days_only_where_their_length_varies(
    snapshot: InternalSnapshot, timezone: str, days: str
) -> None:
    sql = {"kind": "sql", "sql": "SELECT day($step), epoch($step)::INT"}
    (panel,) = query(snapshot.with_timezone(timezone), sql, last=365 * 86_400)["panels"]
    assert panel["rows"] == [[days, "86400"]]


def test_sql_panels_need_no_slot_of_the_sql_page(snapshot: InternalSnapshot, monkeypatch) -> None:
    monkeypatch.setattr(query_api, "_query_slots", None)
    assert query(snapshot, COUNT, device="d01")["panels"][0]["rows"] == [["200"]]


def test_slow_sql_panels_share_a_time_limit_and_leave_time_for_later_ones(
    snapshot: InternalSnapshot, monkeypatch
) -> None:
    limits, stream = [], InternalSnapshot.stream

    def record_limit(*arguments, timeout_s: float, **options):
        limits.append(timeout_s)
        return stream(*arguments, timeout_s=timeout_s if len(limits) < 3 else DEADLINE_S, **options)

    monkeypatch.setattr(InternalSnapshot, "stream", record_limit)
    monkeypatch.setattr(panels, "check_tree_size", lambda *_: None)  # A busy machine may need more than 0.1 s for it.
    monkeypatch.setattr(panels, "SQL_TOTAL_S", 0.4)
    monkeypatch.setattr(panels, "SQL_RESERVED_S", 0.1)
    endless = {"kind": "sql", "sql": "SELECT sum(range) FROM range(1000000000000)"}
    *slow, late, value = query(snapshot, endless, endless, COUNT, VALUE, device="d01")["panels"]
    assert limits == pytest.approx([0.2, 0.1, 0.1])
    assert ["ran out of time" in panel["error"] for panel in slow] == [True, True]
    assert (late["rows"], get_devices(value["values"])) == ([["200"]], ["d01"])


def test_failure_of_the_charts_query_leaves_the_other_panels(snapshot: InternalSnapshot, monkeypatch) -> None:
    def fail(*_: object, **__: object) -> None:
        raise RejectError("out of memory")

    monkeypatch.setattr(panels, "query_lines", fail)
    chart, value = query(snapshot, CHART, VALUE, device="d01")["panels"]
    assert (chart, get_devices(value["values"])) == ({"kind": "chart", "error": "out of memory"}, ["d01"])


def test_unknown_site_selects_no_device(snapshot: InternalSnapshot) -> None:
    data = query(snapshot, CHART, VALUE, COUNT, site="south")
    assert (data["note"], data["sites"]) == ("No device belongs to the site 'south'.", ["north"])
    assert (data["panels"][0]["lines"], data["panels"][1]["values"], data["panels"][2]["rows"]) == ([], [], [["0"]])


@pytest.mark.parametrize(
    "params",
    [
        {"last": "x"},
        {"last": -1},
        {"last": 1e300},
        {"from": 5},
        {"from": 5, "to": 9, "last": 1},
        {"device": "a", "site": "b"},
        {"devices": "a", "site": "b"},
        {"devices": "site="},
    ],
)
def test_invalid_range_or_selection_is_rejected(snapshot: InternalSnapshot, params: Any) -> None:
    with pytest.raises(RejectError):
        query(snapshot, **params)


def test_panels_follow_renamed_moved_retired_and_erased_devices(lake: Commits) -> None:
    reader, pinned = FleetReader(), {**VALUE, "device": "d13"}
    assert query(lake.snapshot(), reader=reader, device="d01")["label"] == "d01"
    changes = {"d01": {"name": "Fan"}, "d05": {"site": "south"}, "d13": {"expected": "retired"}}
    update_registry(lake, changes, datetime.now(UTC))
    chart, value, retired = query(lake.snapshot(), CHART, VALUE, pinned, reader=reader, site="north")["panels"]
    assert [line["label"] for line in chart["lines"]] == ["d13", "d13", "Fan", "Fan"]
    assert get_devices(value["values"]) == ["d01"]
    assert (get_devices(retired["values"]), retired["note"]) == (["d13"], "The device 'd13' is retired.")
    erase_device(lake, "d13", SystemClock())
    data = query(lake.snapshot(), CHART, pinned, reader=reader, device="d13")
    assert (data["panels"][0]["lines"], data["panels"][1]["values"]) == ([], [])
    assert data["note"] == data["panels"][1]["note"]
    assert data["note"].startswith("There is no device 'd13'.")


def test_values_that_json_lacks_are_null_and_a_users_table_named_latest_is_ignored(lake: Commits) -> None:
    rows = readings(2, device="odd", values=[-math.inf, math.nan])
    lake.write({"readings": rows, "readings_1m": partials_from(rows), "latest": pa.table({"x": [1]})})
    data = query(lake.snapshot(), VALUE, {**VALUE, "reading": "b"}, CHART, device="odd")
    assert [(item["value"], item["state"]) for p in data["panels"][:2] for item in p["values"]] == [
        (None, "low"),
        (None, ""),
    ]
    json.dumps(data, allow_nan=False)


@pytest.mark.parametrize(
    "timezone", ["America/Santiago", *as_extended("Europe/Berlin", "Asia/Kathmandu", "Australia/Lord_Howe")]
)
def test_day_buckets_are_the_calendar_days_of_the_zone(lake: Commits, timezone: str) -> None:
    rows = receive_on_time(readings(12_000, device="year", names=["a"], step_us=2_640_000_000))
    lake.write({"readings": rows, "readings_1m": partials_from(rows)})
    span = {"from": START_S, "to": START_S + 370 * 86_400}
    (line,) = query(lake.snapshot().with_timezone(timezone), CHART, device="year", **span)["panels"][0]["lines"]
    zone = ZoneInfo(timezone)
    days = Counter(at.astimezone(zone).date() for at in rows["ts"].to_pylist())
    starts = [datetime(day.year, day.month, day.day, tzinfo=zone).timestamp() for day in days]
    assert (line["at"], line["count"]) == (starts, [*days.values()])


def test_timeline_starts_with_the_state_before_the_range_and_marks_changes_within_a_bucket(lake: Commits) -> None:
    rows = readings(7, device="pump", names=["a"], values=[0.0, 1.0, 1.0, 1.0, 1.0, 0.0, 0.0], step_us=30_000_000)
    lake.write({"readings": receive_on_time(rows), "readings_1m": partials_from(receive_on_time(rows))})
    span = {"from": START_S + 60, "to": START_S + 3600}
    (pump,) = query(lake.snapshot(), {**VALUE, "kind": "state"}, device="pump", **span)["panels"][0]["values"]
    # The first minute starts 20 s before the first reading.
    timeline = [(bucket["at"] - START_S + 20, bucket["state"], bucket["is_mixed"]) for bucket in pump["timeline"]]
    assert timeline == [(0, 1, True), (60, 1, False), (120, 0, True), (180, 0, False)]
