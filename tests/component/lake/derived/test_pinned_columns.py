"""The tables, steps and views of jobs keep the reading and the type of each column of `wide`."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater.errors import StopError
from lake.commits import open_commits
from lake.refresh.view_pins import record_view_pins
from lake.snapshots.wide_view import WideColumn, apply_pins, wide_columns
from lake.tables.schema import BUILTIN_TABLES
from stream_jobs.engine.registration import register_job
from tests.support.data.registered_jobs import build_job, query, refresh

START = datetime(2026, 1, 1, tzinfo=UTC)
TEMPS = "SELECT device, ts, temp FROM wide"


@pytest.fixture
def lake(tmp_path):
    with open_commits(tmp_path, create=True) as opened:
        yield opened


def send(lake, device, second=0, **values):
    for name, value in values.items():
        table = "readings_text" if isinstance(value, str) else "readings"
        at = START + timedelta(seconds=second)
        row = {"device": device, "ts": at, "received_at": at, "name": name, "value": value}
        lake.write({table: pa.Table.from_pylist([row], BUILTIN_TABLES[table])})


def test_pins_give_no_usual_name_another_meaning() -> None:
    def list_names(text):
        columns = apply_pins(wide_columns(["Temp", "temp"], []), [WideColumn("temp", "temp", False)], text)
        return {column.name: column.reading for column in columns}

    assert list_names("from wide") == {"temp": "temp", "Temp_3": "Temp"}
    assert list_names("select temp_2 from wide") == {"temp": "temp", "Temp_3": "Temp", "temp_2": "temp"}


def test_view_keeps_its_reading_however_it_names_wide(lake) -> None:
    views = {
        "star": "FROM wide; -- all",
        "qualified": "WITH wide AS (SELECT 1), readings AS (SELECT 2) SELECT device, main.wide.temp FROM main.wide",
        "hopping": "SELECT device, temp FROM hop(wide, INTERVAL 1 DAY, INTERVAL 1 DAY)",
        "nested": "SELECT device, temp FROM star",
    }
    send(lake, "boiler", temp=70)
    register_job(lake, build_job(kind="view", **views))
    send(lake, "fridge", Temp=4)
    for name in views:
        sql = f"SELECT v.temp AS own, w.temp AS usual FROM {name} v JOIN wide w USING (device) ORDER BY device"
        rows = lake.snapshot().query(sql, timezone="Europe/Berlin").dicts()
        assert rows == [{"own": 70, "usual": None}, {"own": None, "usual": 4}], name


def test_text_column_survives_a_number_edits_and_switches_of_stored(lake) -> None:
    send(lake, "door", state="open")
    for number, kind in enumerate(("view", "view", "stored", "stored", "view")):
        job = build_job(kind=kind, states=f"SELECT device, ts, upper(state) || {number} AS label FROM wide")
        register_job(lake, job)
        transaction = lake.snapshot().transaction
        register_job(lake, job)
        assert lake.snapshot().transaction == transaction
        send(lake, "pump", state=1)
        refresh(lake)
        assert query(lake, "SELECT label FROM states WHERE device = 'door'") == [(f"OPEN{number}",)]


@pytest.mark.parametrize("kind", ["view", "stored"])
def test_column_is_pinned_only_once_the_query_works(lake, kind) -> None:
    register_job(lake, build_job(kind=kind, means="SELECT ts::DATE AS day, avg(temp) AS mean FROM wide GROUP BY ALL"))
    for values in ({"temp": "starting"}, {"temp": 70}, {"Temp": 4}):
        send(lake, "boiler", **values)
        record_view_pins(lake, lake.snapshot())
        refresh(lake)
    assert query(lake, "SELECT mean FROM means") == [(70,)]


def test_table_takes_the_pins_of_its_view_and_is_refused_if_two_views_disagree(lake) -> None:
    send(lake, "boiler", temp=70)
    register_job(lake, build_job("first", "view", early=TEMPS))
    send(lake, "fridge", Temp=4)
    register_job(lake, build_job("second", "view", later=TEMPS))
    register_job(lake, build_job(copied="FROM early"))
    refresh(lake)
    assert query(lake, "SELECT sum(temp) FROM copied") == [(70,)]
    assert query(lake, "SELECT sum(temp) FROM later") == [(4,)]
    for tables in ({"joined": "FROM early UNION ALL FROM later"}, {"copied": "FROM later"}):
        with pytest.raises(StopError, match=r"numbers of .temp. in \w+, but the numbers of .Temp. in later"):
            register_job(lake, build_job(**tables))
