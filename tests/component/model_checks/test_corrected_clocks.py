"""`counter_increase` must skip the rows that were dated ahead before a clock was corrected, and only those."""

import random
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

import edgewater
from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from lake.planner import time_filters
from lake.query.macros.overtaken_rows import skip_overtaken_rows
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine

START = datetime(2026, 1, 1, tzinfo=UTC)


def make_row(device, received_min, dated_min, value):
    times = {"ts": START + timedelta(minutes=dated_min), "received_at": START + timedelta(minutes=received_min)}
    return {"device": device, "name": "energy", "value": float(value), **times}


def query(folder, rows, *statements):
    with edgewater.open(folder, create=True) as lake:
        with lake.transaction() as change:
            change.append("samples", rows)
        return [[tuple(row.values()) for row in lake.query(sql).dicts()] for sql in statements]


@pytest.mark.parametrize("restarts", ["NULL", "'never'", "'daily'"])
def test_meter_has_its_use_whenever_its_clock_is_corrected(tmp_path, restarts) -> None:
    # The minutes by which each clock is ahead before and after the minute of its correction.
    clocks = {
        "right": (0, 0, 0),
        "still fast": (123, 123, 0),
        "corrected": (123, 0, 300),
        "equal times": (120, 0, 300),
        "partly corrected": (123, 62, 300),
        "just corrected": (123, 0, 590),
    }
    rows = [
        make_row(device, at, at + (before if at < corrected else after), 100 + at / 100)
        for device, (before, after, corrected) in clocks.items()
        for at in range(0, 601, 5)
    ]
    sql = f"""SELECT device, round(sum(increase), 6), sum(resets)
        FROM counter_increase(samples, '1 day', restarts := {restarts}) GROUP BY ALL ORDER BY ALL"""

    assert query(tmp_path, rows, sql) == [[(device, 6, 0) for device in sorted(clocks)]]


def test_skipped_rows_are_those_that_a_later_arrival_has_overtaken(tmp_path, seed) -> None:
    chance = random.Random(seed)
    rows = []
    for number in range(400):
        at = chance.randrange(600)
        lead = chance.choice([0, 0, 1, 2, -30, 20, 200])
        rows.append(make_row(chance.choice(["a", "b", None]), at, at + lead, number))

    def is_overtaken(row, gap):
        return row["ts"] - row["received_at"] > timedelta(minutes=1) and any(
            other["device"] == row["device"]
            and other["received_at"] > row["received_at"]
            and max(row["received_at"], row["ts"] - gap) <= other["ts"] < row["ts"]
            for other in rows
        )

    gaps = {"NULL::BIGINT": timedelta(days=1), "300000000": timedelta(minutes=5), "0": timedelta()}
    statements = [f"SELECT value FROM ({skip_overtaken_rows('FROM samples', gap)}) ORDER BY value" for gap in gaps]
    expected = [[(row["value"],) for row in rows if not is_overtaken(row, gap)] for gap in gaps.values()]
    assert len(expected[0]) < len(expected[1]) < len(rows)
    assert query(tmp_path, rows, *statements) == expected


def test_rows_without_a_time_of_receipt_all_count(tmp_path) -> None:
    rows = [make_row("a", 0, 0, 1), make_row("a", 1, 60, 2), make_row("a", 30, 30, 5)]
    columns = ["received_at", "1 AS other", "NULL AS received_at", "'soon' AS received_at", "7 AS received_at"]
    sql = "SELECT sum(resets) FROM counter_increase((SELECT device, name, ts, value, {} FROM samples), '1 day')"

    assert query(tmp_path, rows, *map(sql.format, columns)) == [[(0,)], *[[(1,)]] * 4]


def test_default_gap_is_35_days_for_counters_and_30_for_values(tmp_path) -> None:
    rows = [make_row("flat", day * 1440, day * 1440, day) for day in (0, 35, 71)]
    period = "samples, '1 day', since := '2026-02-04 00:00Z', until := '2026-02-06 00:00Z'"
    counted = f"SELECT day(window_start), round(increase, 6) FROM counter_increase({period})"
    held = f"SELECT day(window_start), mean FROM time_weighted_avg({period})"

    assert query(tmp_path, rows, counted, held) == [[(4, 1)], [(5, 35)]]


def test_stored_table_and_filtered_query_follow_a_row_that_overtakes_from_beyond_the_gap(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(time_filters, "ROWS_MIN", 0)
    call = "counter_increase(samples, '1 minute', max_gap := '1 hour')"
    job = edgewater.Job("meters")
    job.sql("stored", f"FROM {call}", stored=True)
    # The second batch removes the span from 150 to 200. The third recomputes its end, which is far from the second.
    batches = [
        [make_row("a", 0, 150, 1), make_row("a", 200, 200, 5)],
        [make_row("a", 100, 100, 2)],
        [make_row("a", 250, 250, 6)],
    ]
    counts = []

    with open_commits(tmp_path, create=True) as commits:
        register_job(commits, job)
        engine = SqlEngine(commits, SystemClock())
        for batch in batches:
            commits.write({"samples": pa.Table.from_pylist(batch)})
            while engine.step():
                pass
            stored = commits.snapshot().query("FROM stored ORDER BY ALL").dicts()
            assert stored == commits.snapshot().query(f"FROM {call} ORDER BY ALL").dicts()
            counts.append(len(stored))

        late = f"SELECT count(*) AS minutes FROM {call} WHERE window_start >= '2026-01-01 03:10Z'"
        assert commits.snapshot().query(late).dicts() == [{"minutes": 50}]
    assert counts == [50, 0, 50]
