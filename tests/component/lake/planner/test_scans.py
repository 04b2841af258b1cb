"""`Table.scan()` reads tables and views, sorted by device and time."""

import random
from datetime import UTC, datetime, timedelta

import pytest

import lake
from edgewater.errors import RejectError
from lake.commits import open_commits
from lake.views import wide_selection
from stream_jobs.engine.registration import register_job
from tests.support.data.registered_jobs import build_job

START = datetime(2026, 5, 1, tzinfo=UTC)
DEVICES = ("m-0", "m-1", "m-2")
HOURS = range(60)
SERIES = [(device, START + timedelta(hours=hour), float(hour)) for device in DEVICES for hour in HOURS]
VIEWS = {
    "doubled": "SELECT device, ts, 2 * volume AS doubled FROM wide",
    "daily": "SELECT device, ts::DATE AS day, min(value) AS lowest FROM readings GROUP BY ALL",
}


@pytest.fixture(scope="module")
def here(tmp_path_factory):
    """Yield a lake with three rising meters, whose rows have arrived in a random order."""
    folder = tmp_path_factory.mktemp("lake")
    rows = [{"device": device, "ts": ts, "name": "volume", "value": value} for device, ts, value in SERIES]
    random.Random(1).shuffle(rows)
    with lake.open(folder, create=True) as opened:
        with opened.transaction() as change:
            change.append("readings", rows)
            change.append("readings_text", [{"device": "m-2", "ts": START, "name": "mode", "value": "eco"}])
            change.append("sites", [{"device": "m-2"}, {"device": "m-0"}])
            change.append("bursts", [{"device": "m-0", "ts": START, "seq": seq} for seq in (2, 3, 1)])
        with open_commits(folder) as commits:
            register_job(commits, build_job("views", "view", **VIEWS))
        yield opened


def list_rows(result):
    return [tuple(row.values()) for row in result.dicts()]


@pytest.mark.parametrize(
    "table", ["wide ts volume", "readings ts value", "readings_1m minute max", "readings_1h hour max"]
)
def test_scan_returns_each_series_in_the_order_of_time(here, table):
    name, *columns = table.split()
    assert list_rows(here.table(name).scan(["device", *columns])) == SERIES


def test_scan_of_wide_applies_device_period_and_zone(here):
    result = here.table("wide").scan(None, "m-1", "2026-05-01T04:00+02:00", SERIES[5][1], timezone="Asia/Kolkata")
    assert list_rows(result) == [("m-1", START + timedelta(hours=hour), None, hour) for hour in (2, 3, 4)]
    assert result.schema.field("ts").type.tz == "Asia/Kolkata"
    assert result.columns == here.table("wide").schema.names == ["device", "ts", "mode", "volume"]


def test_bounds_without_an_offset_are_local_in_the_scans_zone(here):
    # Madrid is two hours ahead in May, so its 2 May has the hours 22 to 45.
    result = here.table("wide").scan(["volume"], "m-1", "2026-05-02", "2026-05-03", timezone="Europe/Madrid")
    assert result.arrow()["volume"].to_pylist() == [*range(22, 46)]

    with pytest.raises(RejectError, match=r"twice in Europe/Madrid; write \S+\+02:00 or \S+\+01:00"):
        here.table("wide").scan(start="2026-10-25T02:30", timezone="Europe/Madrid")


def test_scan_is_sorted_by_columns_that_it_does_not_return(here):
    assert here.snapshot().scan("wide", ["volume"])["volume"].to_pylist() == [*HOURS] * 3


def test_view_of_a_job_is_sorted_by_its_time_or_date(here):
    assert list_rows(here.table("doubled").scan(["doubled"], "m-1")) == [(2 * hour,) for hour in HOURS]
    assert list_rows(here.table("daily").scan(["lowest"])) == [(0,), (24,), (48,)] * 3


@pytest.mark.parametrize(
    ("view", "count"), [("latest", 2), ("readings_all", 61), ("devices", 1), ("device_readings", 60)]
)
def test_other_built_in_views_can_be_scanned(here, view, count):
    assert [row["device"] for row in here.table(view).scan(device="m-2").dicts()] == ["m-2"] * count


def test_rows_of_one_time_are_in_the_order_in_which_they_were_sent(here):
    assert list_rows(here.table("bursts").scan(["seq"])) == [(1,), (2,), (3,)]


def test_table_without_a_time_keeps_its_order(here):
    assert list_rows(here.table("sites").scan()) == [("m-2",), ("m-0",)]


def test_wide_with_too_many_names_has_the_columns_of_the_scanned_device(tmp_path, monkeypatch):
    monkeypatch.setattr(wide_selection, "NAMES_MAX", 2)
    names = [("a", "level"), ("b", "flow"), ("b", "volume")]
    with lake.open(tmp_path, create=True) as opened:
        with opened.transaction() as change:
            change.append(
                "readings", [{"device": device, "ts": START, "name": name, "value": 1.0} for device, name in names]
            )
        wide = opened.table("wide")
        assert wide.scan(device="b").columns == ["device", "ts", "flow", "volume", "values_not_shown"]
        assert list_rows(wide.scan(["volume"])) == [(None,), (1,)]


def test_device_with_a_quote_stays_text(here):
    assert len(here.table("wide").scan(device="m-1' OR 'a' = 'a")) == 0


def test_scan_of_a_view_names_a_missing_column_or_time(here):
    with pytest.raises(RejectError, match="table wide has no column 'volum'; its columns are device, mode, ts, volume"):
        here.table("wide").scan(["volum"])
    with pytest.raises(RejectError, match="table devices has no timestamp column"):
        here.table("devices").scan(start=START)


def test_wide_of_an_empty_lake_has_no_rows(tmp_path):
    with lake.open(tmp_path, create=True) as opened:
        assert len(opened.table("wide").scan(device="m-1")) == 0
