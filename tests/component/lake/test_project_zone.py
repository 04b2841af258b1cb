"""The lake records the project's time zone, and queries and transactions start from it."""

import json
from collections import Counter
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa
import pytest

import lake
from edgewater.cli.main import main
from lake.commits import open_commits
from lake.project_zone import find_timezone, record_timezone
from lake.query.parameters import decode_parameters, encode_parameters
from tests.support.cases import extended_except

CHICAGO, KOLKATA = "America/Chicago", "Asia/Kolkata"
DAY = date(2025, 11, 2)  # It has 25 hours in Chicago.
TIMES = [datetime(2025, 11, 1, 12, tzinfo=UTC) + timedelta(minutes=15 * step) for step in range(200)]
MIDNIGHT = "time_bucket(INTERVAL 1 DAY, TIMESTAMPTZ '2025-11-0{} 12:00')"
CONDITIONS = [
    ("ts >= '2025-11-02' AND ts < '2025-11-03'", []),
    ("ts >= ? AND ts < ?", [DAY, datetime(2025, 11, 3)]),  # noqa: DTZ001 - it is local
    ("ts::DATE = ?", [DAY]),
    (f"ts >= {MIDNIGHT.format(2)} AND ts < {MIDNIGHT.format(3)}", []),
]


def record(path, zone):
    with open_commits(path, create=True) as commits:
        record_timezone(commits, zone)


def make_readings(times):
    """Return three readings for each minute, of which the tests delete at most two."""
    rows = [
        {"ts": ts + timedelta(seconds=value), "device": "d", "name": "t", "value": float(value)}
        for ts in times
        for value in (1, 2, 4)
    ]
    table = pa.Table.from_pylist([row | {"epoch": 1, "seq": 1} for row in rows])
    return table.append_column("row", pa.array(range(len(rows)), pa.int32()))


def test_explicit_zone_wins_over_the_project_and_the_project_over_the_record(tmp_path):
    settings = tmp_path / "edgewater.toml"
    settings.write_text('[project]\ntimezone = "Europe/Vienna"\n')
    with open_commits(tmp_path / "lake", create=True) as commits:
        assert find_timezone(commits) == find_timezone(None) == "UTC"
        record_timezone(commits, CHICAGO)
        assert find_timezone(commits) == CHICAGO
        assert find_timezone(commits, settings) == "Europe/Vienna"
        assert find_timezone(commits, settings, "utc") == "UTC"
        assert commits.snapshot().timezone == "UTC"


def test_only_a_change_of_the_zone_is_committed(tmp_path):
    transactions = []
    for zone in ("UTC", CHICAGO, CHICAGO, "UTC"):
        record(tmp_path, zone)
        with lake.open(tmp_path) as opened:
            assert opened.timezone == zone
            transactions.append(opened.snapshot().transaction)
    assert transactions[0] == 0 < transactions[1] == transactions[2] < transactions[3]


def test_open_and_query_need_only_the_folder(tmp_path, capsys):
    record(tmp_path, CHICAGO)
    sql = "SELECT (TIMESTAMPTZ '2026-03-02 03:00Z')::DATE::TEXT AS day"
    for options, zone, day in (([], None, "2026-03-01"), (["--timezone", "UTC"], "UTC", "2026-03-02")):
        assert lake.open(tmp_path, timezone=zone).query(sql).dicts() == [{"day": day}]
        assert main(["query", sql, "--dir", str(tmp_path), "--format", "json", *options]) == 0
        assert json.loads(capsys.readouterr().out) == {"day": day}


def test_open_in_a_project_has_its_zone_before_the_lake_records_it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    Path("edgewater.toml").write_text(f'[project]\ntimezone = "{KOLKATA}"\n')
    lake.open("edgewater-data/lake", create=True).close()
    assert lake.open("edgewater-data").timezone == KOLKATA
    assert lake.open("another", create=True).timezone == "UTC"


def test_dicts_have_fixed_offsets_and_frames_the_named_zone(tmp_path):
    record(tmp_path, CHICAGO)
    with lake.open(tmp_path) as opened:
        opened.commit({"visits": pa.table({"ts": TIMES})})
        result = opened.query("SELECT ts, [{'at': ts}] AS nested, MAP {1: ts} AS mapped FROM visits ORDER BY ts")

    rows = result.dicts()
    assert [row["ts"].isoformat() for row in rows] == [ts.astimezone(ZoneInfo(CHICAGO)).isoformat() for ts in TIMES]
    assert [(row["ts"], row["nested"][0]["at"], row["mapped"][0][1]) for row in rows] == [(ts,) * 3 for ts in TIMES]
    assert str(result.df()["ts"].dt.tz) == result.schema.field("ts").type.tz == CHICAGO


@pytest.mark.parametrize("zone", [CHICAGO, KOLKATA])
@pytest.mark.parametrize("condition", extended_except(CONDITIONS, CONDITIONS[0]))
def test_transaction_deletes_the_local_day_and_keeps_minutes_and_hours_right(tmp_path, zone, condition):
    where, parameters = condition
    record(tmp_path, zone)
    stored, appended = TIMES[::2], TIMES[1::2]
    with lake.open(tmp_path) as opened:
        # Some files lie wholly between local midnight and that of UTC, so pruning in UTC would miss them.
        for start, end in ((0, 13), (13, 24), (24, 72), (72, 84), (84, 100)):
            with opened.transaction() as change:
                change.append("readings", make_readings(stored[start:end]))
        with opened.transaction() as change:
            previewed = len(change.query(f"FROM readings WHERE value < 4 AND {where}", parameters))
            assert change.table("readings").scan().schema.field("ts").type.tz == zone
            change.append("readings", make_readings(appended))
            change.delete("readings", f"value < 4 AND {where}", parameters)
        opened.maintain()

    assert change.removed["readings"] == previewed
    minutes = {ts: 4.0 if ts.astimezone(ZoneInfo(zone)).date() == DAY else 7.0 for ts in TIMES}
    hours = Counter()
    for ts, total in minutes.items():
        hours[ts.replace(minute=0)] += total
    in_utc = lake.open(tmp_path, timezone="UTC")
    for sql, expected in (
        ("SELECT date_trunc('minute', ts) AS t, sum(value) AS sum FROM readings GROUP BY ALL", minutes),
        ("SELECT minute AS t, sum FROM readings_1m", minutes),
        ("SELECT hour AS t, sum FROM readings_1h", hours),
    ):
        assert {row["t"]: row["sum"] for row in in_utc.query(sql).dicts()} == expected


def test_local_results_can_be_stored_again(tmp_path):
    record(tmp_path, CHICAGO)
    with lake.open(tmp_path) as opened:
        opened.commit({"visits": pa.table({"ts": TIMES})})
        with opened.transaction() as change:
            result = change.query("FROM visits")
            for rows in (result, result.arrow(), result.df(), result.dicts()):
                change.append("copies", rows)
        counts = opened.query("SELECT ts, count(*) AS n FROM copies GROUP BY ts").dicts()
    assert {row["ts"]: row["n"] for row in counts} == dict.fromkeys(TIMES, 4)


@pytest.mark.parametrize("send", [list, lambda values: decode_parameters(encode_parameters(values))])
def test_times_of_a_frame_find_their_rows_again_and_whole_days_stay_dates(tmp_path, send):
    record(tmp_path, CHICAGO)
    with lake.open(tmp_path) as opened:
        opened.commit({"visits": pa.table({"ts": TIMES})})
        times = opened.query("FROM visits ORDER BY ts").df()["ts"].to_numpy("datetime64[ns]")
        for where, value, expected in (
            ("ts = ?", times[0], TIMES[:1]),
            ("ts = ?", times[0].astype("datetime64[s]"), TIMES[:1]),
            ("list_contains(?, ts)", times[:2], TIMES[:2]),
            ("list_contains(?, ts)", [times[0], np.datetime64("NaT", "ns")], TIMES[:1]),
            ("ts = ?", np.datetime64(DAY), [datetime(2025, 11, 2, 5, tzinfo=UTC)]),
        ):
            rows = opened.query(f"FROM visits WHERE {where} ORDER BY ts", send([value])).dicts()
            assert [row["ts"] for row in rows] == expected

        with opened.transaction() as change:
            change.delete("visits", "ts > ?", [times[0]])
        assert opened.query("FROM visits").dicts() == [{"ts": TIMES[0]}]
