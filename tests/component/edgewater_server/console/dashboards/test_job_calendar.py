"""Panels and downloads of a job's days and months, on pages in other zones than the job's."""

import json
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

import pyarrow as pa
import pytest

from edgewater_server.console.dashboards import panels
from edgewater_server.console.dashboards.document import Dashboard, decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.job_download import JobDownload
from edgewater_server.console.dashboards.panel_download import PanelDownload
from edgewater_server.console.dashboards.view import parse_view
from lake.commits import open_commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.engine.registration import register_job
from tests.support.cases import as_extended
from tests.support.data.registered_jobs import add_step, build_job, refresh
from tests.support.wait import DEADLINE_S

KWH = {(9, 30): 1.0, (10, 1): 200.0, (10, 26): 300.0, (10, 31): 400.0, (11, 1): 7.0}
"""By month and day. Each is charged at noon UTC, which is the same date in Vienna."""
NOW_S = datetime(2025, 11, 15, tzinfo=UTC).timestamp()
SUMS = "SELECT device, {} AS ts, sum(kwh) AS kwh FROM charges GROUP BY ALL"
VIEWS = {
    "days": SUMS.format("date_trunc('day', ts)"),
    "dates": SUMS.format("ts::DATE"),
    "vienna_months": SUMS.format("time_bucket(INTERVAL '1 month', ts, 'Europe/Vienna')"),
    "clock_months": SUMS.format("date_trunc('month', ts AT TIME ZONE 'Europe/Vienna')"),
    "copied_months": "FROM months",
    "built_months": SUMS.format("make_timestamptz(year(ts), month(ts), 1, 0, 0, 0)"),
}


@pytest.fixture(scope="module")
def snapshot(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InternalSnapshot]:
    rows = [{"device": "a", "ts": datetime(2025, *day, 12, tzinfo=UTC), "kwh": kwh} for day, kwh in KWH.items()]
    with open_commits(tmp_path_factory.mktemp("charges") / "lake", create=True) as lake:
        lake.write({"charges": pa.Table.from_pylist(rows)})
        register_job(lake, add_step(build_job("charging"), "charges"))
        register_job(lake, build_job("billing", months=SUMS.format("date_trunc('month', ts)")))
        register_job(lake, build_job("reports", "view", **VIEWS))
        refresh(lake, int(NOW_S * 1e6))
        yield lake.snapshot()


@pytest.fixture(autouse=True)
def _allow_a_slow_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SQL_TIMEOUT_S", "SQL_TOTAL_S"):
        monkeypatch.setattr(panels, name, DEADLINE_S)


def build_dashboard(stream: str) -> Dashboard:
    chart = {"kind": "chart", "stream": stream, "readings": ["kwh"], "adds_up": True}
    return decode_dashboard(json.dumps({"version": 6, "name": "x", "range": "last_month", "panels": [chart]}))


def query_chart(snapshot: InternalSnapshot, stream: str, zone: str) -> Any:
    dashboard = build_dashboard(stream)
    view = replace(parse_view({}, dashboard), timezone=zone)
    return panels.query_dashboard(snapshot, FleetReader().read(snapshot), dashboard, view, NOW_S)["panels"][0]


def list_midnights(zone: str, days: dict[int, int]) -> dict[float, int]:
    return {datetime(2025, 10, day, tzinfo=ZoneInfo(zone)).timestamp(): kwh for day, kwh in days.items()}


@pytest.mark.parametrize(
    ("stream", "zone"),
    [
        ("months", "America/Chicago"),
        ("clock_months", "America/Chicago"),
        ("vienna_months", "UTC"),
        *as_extended(("copied_months", "America/Chicago"), ("vienna_months", "Europe/Vienna")),
    ],
)
def test_last_month_has_one_bar_with_the_row_of_that_month(snapshot: InternalSnapshot, stream: str, zone: str) -> None:
    chart = query_chart(snapshot, stream, zone)
    assert {bar["from"]: bar["use"] for bar in chart["counters"][0]["bars"]} == list_midnights(zone, {1: 900})
    assert chart["note"] == ""


@pytest.mark.parametrize(
    ("stream", "zone"),
    [("days", "Pacific/Auckland"), ("dates", "America/Chicago"), *as_extended(("days", "America/Chicago"))],
)
def test_row_of_a_day_is_in_the_bar_of_its_date(snapshot: InternalSnapshot, stream: str, zone: str) -> None:
    (counter,) = query_chart(snapshot, stream, zone)["counters"]
    bars = {bar["from"]: bar["use"] for bar in counter["bars"] if bar["use"]}
    assert bars == list_midnights(zone, {1: 200, 26: 300, 31: 400})
    assert counter["last_at"] == max(bars)


def test_rows_of_a_step_stay_at_their_moment(snapshot: InternalSnapshot) -> None:
    (counter,) = query_chart(snapshot, "charges", "Pacific/Auckland")["counters"]
    assert counter["total"] == 1 + 200 + 300  # Noon in UTC is on the next day there.


def test_both_zones_are_named_if_the_rows_may_be_months(snapshot: InternalSnapshot) -> None:
    assert (
        "zone UTC, and are shown in America/Chicago" in query_chart(snapshot, "built_months", "America/Chicago")["note"]
    )
    assert query_chart(snapshot, "built_months", "Etc/UTC")["note"] == ""


def test_download_has_the_rows_and_dates_of_the_panel(snapshot: InternalSnapshot) -> None:
    zone = "America/Chicago"
    fleet = FleetReader().read(snapshot)
    days, unsure = (
        JobDownload(PanelDownload(dashboard, fleet, {}, zone, NOW_S, {}), dashboard.panels).build_query(snapshot)
        for dashboard in map(build_dashboard, ("days", "built_months"))
    )
    assert days is not None
    rows = snapshot.with_timezone(days.timezone).query(days.sql).dicts()
    assert {row["ts"].timestamp(): row["kwh"] for row in rows} == list_midnights(zone, {1: 200, 26: 300, 31: 400})

    assert unsure is not None
    assert (days.warning, unsure.note) == ("", "")
    assert zone in unsure.warning
