"""Panels over the tables and views of jobs, compared with the rows that were written."""

import json
import math
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater_server.console.dashboards import job_panels, panels
from edgewater_server.console.dashboards.document import decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.job_columns import list_job_columns
from edgewater_server.console.dashboards.view import parse_view
from edgewater_server.console.monitoring.delays import Delay
from lake.commits import open_commits
from lake.devices.registry import update_registry
from lake.planner import time_filters
from lake.snapshots import snapshot_read
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.registration import register_job
from tests.support.cases import as_extended
from tests.support.data.registered_jobs import add_step, build_job, refresh
from tests.support.wait import DEADLINE_S

ZONE = ZoneInfo("Europe/Berlin")
SEPTEMBER_S, OCTOBER_S, NOVEMBER_S, DECEMBER_S = (
    int(datetime(2025, month, 1, tzinfo=ZONE).timestamp()) for month in (9, 10, 11, 12)
)
NOW_S = NOVEMBER_S + 1800
"""It is still October in UTC. That month has a day of 25 hours, and the later rows are a forecast."""
COSTS = {at_s: float(hour % 17) for hour, at_s in enumerate(range(SEPTEMBER_S, NOVEMBER_S + 86_400, 3600))}
OCTOBER = {at_s: cost for at_s, cost in COSTS.items() if OCTOBER_S <= at_s < NOVEMBER_S}
DEVICES = [f"d{number:02}" for number in range(14)]
TOTAL = {"kind": "total", "stream": "costs", "reading": "cost", "adds_up": True, "device": "d01"}
VALUE = {"kind": "value", "stream": "costs", "reading": "cost", "device": "d01"}
CHART = {"kind": "chart", "stream": "costs", "readings": ["cost"], "device": "d01"}
VIEWS = {
    "viewed": 'SELECT device, ts, cost::DECIMAL(9, 2) AS cost, 1 AS "it\'s ""odd""" FROM costs',
    "dated": "SELECT device, ts::DATE AS ts, sum(cost) AS cost FROM costs GROUP BY ALL",
    "fleet": "SELECT ts, sum(cost) AS cost FROM costs GROUP BY ALL",
    "plain": "SELECT device, ts, value AS cost FROM readings",
}
KEPT = "SELECT device, time_bucket(INTERVAL '1 hour', ts) AS ts, sum(cost) AS cost FROM costs GROUP BY ALL"


def make_rows(costs: dict[int, Any]) -> pa.Table:
    rows = [
        {"device": device, "ts": datetime.fromtimestamp(at_s, UTC), "cost": factor * cost, "tariff": "night"}
        for factor, device in enumerate(DEVICES)
        for at_s, cost in costs.items()
    ]
    return pa.Table.from_pylist(rows)


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalSnapshot]:
    with open_commits(tmp_path_factory.mktemp("results") / "lake", create=True) as lake:
        for start_s, end_s in ((SEPTEMBER_S, OCTOBER_S), (OCTOBER_S, NOVEMBER_S), (NOVEMBER_S, DECEMBER_S)):
            lake.write({"costs": make_rows({at_s: cost for at_s, cost in COSTS.items() if start_s <= at_s < end_s})})
        gaps = make_rows({OCTOBER_S: 2.0, OCTOBER_S + 86_400: math.nan, OCTOBER_S + 90_000: math.inf})
        lake.write({"gaps": gaps, "private": gaps})

        energy = build_job("energy")
        for table in ("costs", "gaps", "unwritten"):
            add_step(energy, table)
        for job in (energy, build_job("reports", "view", **VIEWS), build_job("archive", kept=KEPT)):
            register_job(lake, job)
        refresh(lake, DECEMBER_S * 1_000_000)

        registry = {"*": {"cost.unit": "EUR"}, "d13": {"costs.cost.unit": "CHF", "costs.cost.high": "-1"}}
        update_registry(lake, registry, datetime.fromtimestamp(NOW_S, UTC))
        yield lake.snapshot().with_timezone(ZONE.key)


@pytest.fixture(autouse=True)
def _allow_a_slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SQL_TIMEOUT_S", "SQL_TOTAL_S"):
        monkeypatch.setattr(panels, name, DEADLINE_S)


def query(
    snapshot: InternalSnapshot, *items: dict[str, Any], opens_on: str = "last_month", delays: Sequence[Delay] = ()
) -> Any:
    dashboard = decode_dashboard(json.dumps({"version": 6, "name": "x", "range": opens_on, "panels": items}))
    fleet = FleetReader().read(snapshot)
    return panels.query_dashboard(snapshot, fleet, dashboard, parse_view({}, dashboard), NOW_S, delays)["panels"]


@pytest.mark.parametrize("stream", ["costs", "viewed", "kept"])
def test_total_and_bars_sum_the_rows_of_the_local_month_and_days(snapshot: InternalSnapshot, stream: str) -> None:
    total, chart = query(snapshot, TOTAL | {"stream": stream}, CHART | {"stream": stream, "adds_up": True})
    (value,) = total["values"]
    assert (value["use"]["total"], value["first_at"], value["at"]) == (sum(OCTOBER.values()), OCTOBER_S, max(OCTOBER))

    days: Counter[float] = Counter()
    for at_s, cost in OCTOBER.items():
        days[datetime.fromtimestamp(at_s, ZONE).replace(hour=0).timestamp()] += int(cost)
    assert {bar["from"]: bar["use"] for bar in chart["counters"][0]["bars"]} == days


@pytest.mark.parametrize(
    ("opens_on", "start_s", "end_s"),
    [
        ("last_month", OCTOBER_S, NOVEMBER_S),
        ("today", NOVEMBER_S, NOVEMBER_S + 86_400),
        *as_extended(("this_month", NOVEMBER_S, DECEMBER_S), ("yesterday", NOVEMBER_S - 86_400, NOVEMBER_S)),
    ],
)
def test_hourly_bars_are_the_rows_of_a_calendar_range(
    snapshot: InternalSnapshot, opens_on: str, start_s: int, end_s: int
) -> None:
    (chart,) = query(snapshot, CHART | {"adds_up": True, "every": "hour"}, opens_on=opens_on)
    bars = {bar["from"]: bar["use"] for bar in chart["counters"][0]["bars"]}
    assert bars == {at_s: cost for at_s, cost in COSTS.items() if start_s <= at_s < end_s}


def test_values_and_lines_are_rows_of_the_range_and_never_means(snapshot: InternalSnapshot) -> None:
    odd = VALUE | {"stream": "viewed", "reading": 'it\'s "odd"'}
    chart, dated, *results = query(
        snapshot, CHART, VALUE | {"stream": "dated"}, VALUE, VALUE | {"reading": "tariff"}, odd
    )
    last_s = max(OCTOBER)
    values = [(item["value"], item["at"]) for result in results for item in result["values"]]
    assert values == [(OCTOBER[last_s], last_s), ("night", last_s), (1, last_s)]
    assert dated["values"][0]["at"] == datetime(2025, 10, 31, tzinfo=ZONE).timestamp()  # The view runs in UTC.

    (line,) = chart["lines"]
    assert 300 < len(line["at"]) < len(OCTOBER)
    drawn = [total / count for total, count in zip(line["sum"], line["count"], strict=True)]
    assert drawn == [OCTOBER[at_s] for at_s in line["at"]]


def test_period_without_a_finite_number_is_unknown(snapshot: InternalSnapshot) -> None:
    chart, empty = query(snapshot, CHART | {"stream": "gaps", "adds_up": True}, TOTAL | {"stream": "unwritten"})
    (counter,) = chart["counters"]
    assert [bar["use"] for bar in counter["bars"]] == [2, *[None] * 30]
    assert (counter["total"], counter["last_at"]) == (2, OCTOBER_S)
    assert (empty["values"], empty["note"]) == ([], "There are no results yet.")


def test_device_beyond_its_limit_comes_first_among_unregistered_ones(snapshot: InternalSnapshot) -> None:
    anywhere = {"device": ""}
    value, chart, some = query(snapshot, VALUE | anywhere, CHART | anywhere, VALUE | anywhere | {"devices": "d1*"})
    expected = [("d13", "CHF"), *((device, "EUR") for device in DEVICES[:11])]
    for result, key in ((value, "values"), (chart, "lines")):
        assert [(item["device"], item["unit"]) for item in result[key]] == expected
        assert (result["more"], result["urgent"]) == (2, 1)
    assert value["values"][0]["state"] == "high"
    assert [item["device"] for item in some["values"]] == ["d13", "d10", "d11", "d12"]


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"stream": "private"}, "no job has a table or view"),
        ({"stream": "cost"}, "did you mean costs?"),
        ({"stream": "fleet"}, "needs the text column device"),
        ({"reading": "costs"}, "did you mean cost?"),
        ({"reading": "tariff"}, "choose one with numbers"),
    ],
)
def test_unusable_name_is_explained(snapshot: InternalSnapshot, change: dict[str, str], message: str) -> None:
    assert message in query(snapshot, TOTAL | change)[0]["error"]


def test_panel_says_that_its_table_or_view_was_renamed_or_removed(tmp_path: Path) -> None:
    with open_commits(tmp_path / "lake", create=True) as lake:
        lake.write({"costs": make_rows({OCTOBER_S: 1.0})})
        for table, view in (("costs", "daily"), ("prices", "by_day")):
            job = build_job("energy", "view", **{view: VIEWS["plain"]})
            add_step(job, table)
            register_job(lake, job)
        of_table, of_view = query(lake.snapshot(), TOTAL, TOTAL | {"stream": "daily"})

    assert "renamed or removed" in of_table["error"]
    assert "its rows are still in the lake" in of_table["error"]
    assert "renamed or removed" in of_view["error"]
    assert "still in the lake" not in of_view["error"]


def test_list_has_the_tables_and_views_of_jobs_with_device_and_time(snapshot: InternalSnapshot) -> None:
    streams = {item.pop("stream"): item for item in list_job_columns(snapshot)}
    assert list(streams) == ["costs", "dated", "gaps", "kept", "plain", "viewed"]
    columns = {"columns": ["cost"], "text_columns": ["tariff"], "time_columns": []}
    assert streams["costs"] == {"job": "energy", "is_view": False, **columns}


def test_day_of_a_view_is_read_confined_from_one_file(
    snapshot: InternalSnapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    stream_query = snapshot_read.stream_query
    reads = []

    def record(relations: Any, sql: str, parameters: Any, limits: Any, **options: Any) -> Any:
        if "viewed" in sql and not options.get("schema_only"):
            reads.append((limits.is_confined, sum(len(item.files) for item in relations if item.name == "costs")))
        return stream_query(relations, sql, parameters, limits, **options)

    for name in ("ROWS_MIN", "FILES_MAX"):  # Small tables are not worth planning.
        monkeypatch.setattr(time_filters, name, 0)
    monkeypatch.setattr(snapshot_read, "stream_query", record)
    query(snapshot, TOTAL | {"stream": "viewed"}, CHART | {"stream": "viewed"}, opens_on="today")
    assert len(snapshot.files("costs")) >= 3
    assert reads == [(True, 1), (True, 1)]


def test_panel_has_the_time_limit_of_sql(snapshot: InternalSnapshot, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(panels, "SQL_TIMEOUT_S", 1e-9)
    error = query(snapshot, TOTAL)[0]["error"]
    assert "ran out of time" in error
    assert "tried again within 5 minutes" in error


def test_total_of_a_view_says_that_its_input_has_expired(
    snapshot: InternalSnapshot, monkeypatch: pytest.MonkeyPatch
) -> None:
    cutoffs_s = {"costs": OCTOBER_S + 86_400}
    monkeypatch.setattr(job_panels, "find_complete_from_s", lambda _, table: cutoffs_s.get(table, -1))
    viewed, kept = query(snapshot, TOTAL | {"stream": "viewed"}, TOTAL | {"stream": "kept"})
    assert "Rows before 2025-10-02 00:00+02:00 have expired" in viewed["note"]
    assert not kept["note"]


def test_panels_have_the_delays_of_the_jobs_that_write_their_inputs(snapshot: InternalSnapshot) -> None:
    delays = [Delay(text=job, since=None, device="", job=job) for job in ("energy", "reports", "archive")]
    values = [VALUE | {"stream": stream} for stream in ("viewed", "kept", "plain")]
    queries = [{"kind": "sql", "sql": sql} for sql in ("FROM Viewed LIMIT 1", "FROM readings")]

    results = query(snapshot, *values, *queries, delays=delays)
    jobs = [[delay["text"] for delay in result.get("delays", ())] for result in results]
    assert jobs == [["energy"], ["energy", "archive"], [], ["energy"], []]
