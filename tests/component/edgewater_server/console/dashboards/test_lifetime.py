"""One dashboard over a year, compared with plain SQL on the raw readings while its lake changes."""

import os
import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import duckdb
import pyarrow as pa
import pytest
from starlette.testclient import TestClient

import lake
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.dashboards import pacing
from edgewater_server.console.monitoring.status_poller import StatusPoller
from lake.commits import open_commits
from lake.maintenance import hourly_rollup
from lake.stores.location import LAKE_VARIABLE
from lake.tables.aggregate import partials_from
from lake.tables.schema import STORED_HOURS
from lake.tables.staging import PositionUpdate
from tests.support.cases import as_extended
from tests.support.data.backups import make_stack, run_command
from tests.support.data.lake_rows import readings, receive_on_time

DAY_S = 86_400
END_S = int(time.time()) // 60 * 60
START_S = END_S - 365 * DAY_S
BY_DAY = """SELECT epoch(time_bucket($step, hour))::BIGINT, sum(count) FROM readings_1h
    WHERE device IN $devices GROUP BY ALL ORDER BY ALL DESC LIMIT 50"""
DOCUMENT = {
    "version": 1,
    "name": "Year",
    "panels": [
        {"kind": "chart", "readings": ["a", "b"]},
        {"kind": "sql", "sql": "SELECT error('broken')"},
        {"kind": "sql", "sql": BY_DAY},
        {"kind": "value", "reading": "a", "device": "d1"},
    ],
}


def make_rows(choices: random.Random, count: int, seq: int, start_s: int, end_s: int) -> dict[str, pa.Table]:
    """Return the appends of `count` readings of each of two devices, at random times in a range."""
    values = [float(choices.randrange(-999, 999)) for _ in range(count)]
    rows = pa.concat_tables(readings(count, seq=seq, device=name, values=values) for name in ("d1", "d2"))
    times = pa.array(choices.sample(range(start_s * 10**6, end_s * 10**6), len(rows)), rows["ts"].type)
    rows = rows.set_column(rows.column_names.index("ts"), rows.field("ts"), times).unify_dictionaries()
    rows = receive_on_time(rows)
    return {"readings": rows, "readings_1m": partials_from(rows)}


@contextmanager
def start_console(directory: Path, timezone: str) -> Iterator[TestClient]:
    with TestClient(ConsoleApp(StatusPoller(directory), timezone).app, base_url="http://127.0.0.1:8088") as client:
        yield client


def check(page: TestClient, written: list[dict[str, pa.Table]], timezone: str) -> None:
    (listed,) = page.get("/api/dashboards").json()["dashboards"]
    data = page.get("/api/dashboard-data", params={"id": listed["id"], "from": START_S, "to": END_S}).json()
    chart, broken, days, value = data["panels"]
    with duckdb.connect() as plain:
        plain.execute(f"SET TimeZone = '{timezone}'")
        plain.register("raw", pa.concat_tables(appends["readings"] for appends in written))
        buckets = plain.sql(
            "SELECT device::TEXT, name::TEXT, epoch(date_trunc('day', ts))::BIGINT, count(*), sum(value), "
            f"min(value), max(value) FROM raw WHERE epoch(ts) >= {START_S} GROUP BY ALL ORDER BY ALL"
        ).fetchall()
        local_days = plain.sql(
            "SELECT epoch(date_trunc('day', ts))::BIGINT, count(*) FROM raw GROUP BY ALL ORDER BY ALL DESC LIMIT 50"
        ).fetchall()
        (latest,) = plain.sql("SELECT arg_max(value, ts) FROM raw WHERE device = 'd1' AND name = 'a'").fetchall()
    assert [
        (line["device"], line["name"], *bucket)
        for line in chart["lines"]
        for bucket in zip(*(line[key] for key in ("at", "count", "sum", "min", "max")), strict=True)
    ] == buckets
    assert "broken" in broken["error"]
    assert [tuple(map(int, row)) for row in days["rows"]] == local_days
    assert (value["values"][0]["value"],) == latest


@pytest.mark.parametrize(("store", "timezone"), [("disk", "Europe/Berlin"), *as_extended(("s3", "UTC"))])
def test_dashboard_equals_the_raw_readings_after_late_rows_maintenance_restart_and_restore(
    store: str, timezone: str, seed: int, tmp_path: Path, request, monkeypatch, capsys
) -> None:
    monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.0)
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 1)
    directory, choices = tmp_path / "old", random.Random(seed)
    if store == "s3":
        moto, bucket = request.getfixturevalue("moto"), f"dashboards-{os.urandom(4).hex()}"
        moto.make_bucket(bucket)
        location = f"s3://{bucket}/lake"
        for name, value in {**moto.environment(), LAKE_VARIABLE: location}.items():
            monkeypatch.setenv(name, value)
        directory.mkdir()
    else:
        location = str(make_stack(directory) / "lake")
    written = [make_rows(choices, 4000, 1, START_S - DAY_S, END_S - 600)]
    with lake.open(location, create=True) as opened, start_console(directory, timezone) as page:
        opened.commit(written[-1])
        page.post("/api/do/save-dashboard", json={"dashboard": DOCUMENT}).raise_for_status()
        check(page, written, timezone)
        opened.maintain()
        assert opened.snapshot().rows(STORED_HOURS)
        check(page, written, timezone)

        written.append(make_rows(choices, 50, 2, START_S + 20 * DAY_S, END_S - 5 * DAY_S))
        opened.commit(written[-1])
        check(page, written, timezone)

        if store == "disk":
            written.append(make_rows(choices, 20, 3, END_S - 7200, END_S))
            link = PositionUpdate(
                job="k", partition=0, origin_transaction=0, offset=1, topic_id="t", last_record_crc=None, state=b""
            )
            with open_commits(location) as commits:
                assert commits.expose_uncommitted(written[-1], [link])
                check(page, written, timezone)
                assert commits.flush_uncommitted()
                commits.publish()

    with lake.open(location) as opened:
        opened.maintain({"readings": 30 * DAY_S})
        oldest = opened.query("SELECT min(ts) AS ts FROM readings").dicts()[0]["ts"]
        assert oldest > datetime.fromtimestamp(END_S - 60 * DAY_S, UTC)
    with start_console(directory, timezone) as page:
        check(page, written, timezone)

    if store == "disk":
        backup = run_command(capsys, "backup", tmp_path / "copies", "--dir", directory).out.partition(": ")[0]
        run_command(capsys, "restore", backup, "--dir", tmp_path / "new")
        with start_console(tmp_path / "new", timezone) as page:
            check(page, written, timezone)
