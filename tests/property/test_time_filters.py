"""Generated queries give the same answer whether or not their tables are restricted to the times of their filters."""

import random
import time
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pyarrow as pa
import pytest

import lake
from lake.commits import open_commits
from lake.maintenance import hourly_rollup
from lake.maintenance.scheduler import Maintenance
from lake.planner import time_filters
from lake.planner.name_resolution import prepare_query
from lake.query.engine import QueryLimits, run_query
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS, READINGS_TEXT, STORED_HOURS
from lake.tables.staging import PositionUpdate
from lake.user_transactions.minute_switch import MinuteSwitch
from stream_jobs.engine.registration import register_job
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.oracle.answers import Answer, describe_difference, to_answer

QUERIES = 50
ZONES = ("UTC", "Europe/Berlin", "America/St_Johns", "Pacific/Kiritimati", "Pacific/Pago_Pago", "Australia/Lord_Howe")
# The clocks change in Lord Howe, Berlin and St. John's, and a week, a month and a year end.
EDGES = [datetime(*day, tzinfo=UTC) for day in ((2024, 10, 6), (2024, 10, 27), (2024, 11, 3), (2025, 1, 1))]
FIRST, LAST = datetime(2024, 8, 20, tzinfo=UTC), datetime(2025, 2, 10, tzinfo=UTC)

_SUM = "SELECT device, {} AS t, sum(value) AS total FROM readings GROUP BY ALL".format
_WINDOW = "SELECT device, ts AS t, {} AS total FROM readings WHERE name = 'a'".format
VIEWS = {
    "quarters": _SUM("time_bucket(INTERVAL 15 MINUTE, ts)"),
    "shifts": _SUM("time_bucket(INTERVAL 8 HOUR, ts, INTERVAL 6 HOUR)"),
    "dates": _SUM("ts::DATE"),
    "clock_hours": _SUM("date_trunc('hour', ts::TIMESTAMP)"),
    "weeks": _SUM("time_bucket(INTERVAL 1 WEEK, ts, INTERVAL 30 HOUR)"),
    "months": _SUM("time_bucket(INTERVAL 1 MONTH, ts, INTERVAL 10 DAY)"),
    "tokyo": _SUM("(ts AT TIME ZONE 'Asia/Tokyo')::DATE"),
    "over_shifts": "SELECT device, date_trunc('day', t) AS t, max(total) AS total FROM shifts GROUP BY ALL",
    "over_stored": "SELECT device, t::DATE AS t, sum(total) AS total FROM kept_hours GROUP BY ALL",
    "over_rollup": "SELECT device, hour::DATE AS t, sum(sum) AS total FROM readings_1h GROUP BY ALL",
    "over_wide": "SELECT device, time_bucket('1 day', ts) AS t, sum(a - b) AS total FROM wide GROUP BY ALL",
    "running": _WINDOW("sum(value) OVER (PARTITION BY device ORDER BY ts)"),
    "moving": _WINDOW("sum(value) OVER (PARTITION BY device ORDER BY ts RANGE INTERVAL 4 DAY PRECEDING)"),
    "previous": _WINDOW("lag(ts, 9) OVER (PARTITION BY device ORDER BY ts)"),
    "shares": _WINDOW("value / sum(value) OVER (PARTITION BY date_trunc('month', ts))"),
    "firsts": "SELECT device, t, total FROM quarters ORDER BY t, device LIMIT 600",
    "sampled": "SELECT device, ts AS t, value AS total FROM readings USING SAMPLE 300 ROWS (reservoir, 7)",
    "hops": "SELECT device, window_start AS t, sum(value) AS total FROM hop(readings, INTERVAL 1 DAY, INTERVAL 5 DAY) "
    "GROUP BY ALL",
    "held": "SELECT device, window_start AS t, covered_s AS total "
    "FROM time_weighted_avg(readings, '1 day', max_gap := '3 days')",
    "compared": "SELECT device, a.t, a.total - b.total AS total FROM dates a JOIN dates b USING (device) "
    "WHERE b.t = a.t - INTERVAL 7 DAY",
    "with_mean": "SELECT device, t, total - (SELECT avg(value) FROM readings) AS total FROM dates",
    "with_stored": "SELECT device, t, total + (SELECT sum(total) FROM kept_hours) AS total FROM dates",
}
STORED = {
    "kept_hours": _SUM("time_bucket(INTERVAL 1 HOUR, ts)"),
    "kept_dates": _SUM("ts::DATE"),
    "kept_wide": VIEWS["over_wide"],
}
TIME_COLUMNS = {
    **dict.fromkeys(("readings", "readings_text", "readings_all", "wide", "latest"), "ts"),
    **dict.fromkeys(("readings_1m", "readings_1m_partials"), "minute"),
    "readings_1h": "hour",
    **dict.fromkeys((*VIEWS, *STORED), "t"),
}
TIMES = (
    *["{}"] * 3,
    "{}::DATE",
    "{}::TIMESTAMP",
    "date_trunc('week', {})",
    "date_trunc('month', {})::DATE",
    "time_bucket(INTERVAL 1 HOUR, {})",
    "time_bucket(INTERVAL 7 HOUR, {}::DATE)",
    "time_bucket(INTERVAL 1 DAY, {}::TIMESTAMPTZ, 'America/New_York')",
    "time_bucket(INTERVAL 2 WEEK, {}, INTERVAL 3 DAY)",
    "time_bucket(INTERVAL 1 MONTH, {}, INTERVAL '-5 days')",
    "({} + INTERVAL 1 MONTH)",
    "({} - INTERVAL 3 DAY)::DATE",
    "({}::TIMESTAMP AT TIME ZONE 'Pacific/Pago_Pago')",
)
STATEMENTS = (
    *["FROM {table} r WHERE {condition}"] * 10,
    "SELECT count(*) OVER (ORDER BY {time}) AS n FROM main.{table} r WHERE {condition}",
    "SELECT {time} FROM {table} r WHERE {condition} ORDER BY {time} DESC LIMIT 5",
    "SELECT device, {time} + INTERVAL 40 DAY AS {time} FROM {table} r WHERE {condition}",
    "SELECT {time} - INTERVAL 9 DAY AS moved FROM {table} r WHERE {on_moved}",
    "SELECT count(*) AS n, (SELECT count(*) FROM readings) AS everything FROM {table} r WHERE {condition}",
    "SELECT count(*) AS n FROM {table} r WHERE {condition} UNION ALL SELECT count(*) FROM {table} r WHERE {other}",
    "SELECT count(*) AS n FROM {table} r WHERE {condition} UNION ALL SELECT count(*) FROM query_table('readings')",
    "SELECT r.{time}, d.name FROM {table} r LEFT JOIN devices d USING (device) WHERE {condition}",
    (
        "SELECT count(*) AS n FROM (VALUES (TIMESTAMPTZ '2024-10-28')) v(at_time) ASOF JOIN {table} r "
        "ON at_time >= r.{time} WHERE {condition}"
    ),
    (
        "WITH readings AS (SELECT * REPLACE (ts + INTERVAL 20 DAY AS ts) FROM main.readings) "
        "FROM {table} r WHERE {condition}"
    ),
    "WITH part AS (FROM {table} r WHERE {condition}) SELECT count(*) AS n FROM part a JOIN part b USING ({time})",
    "SELECT count(*) AS n FROM {table} r WHERE {condition} USING SAMPLE 50 ROWS (reservoir, 3)",
)


def build_rows(generator: random.Random, times: list[datetime | None]) -> dict[str, pa.Table]:
    rows = [
        {"ts": at, "device": device, "name": name, "value": float(generator.randrange(1, 100))}
        for at in times
        for device in generator.sample(["d1", "d2"], generator.randint(1, 2))
        for name in "ab"
    ]
    numbers = pa.Table.from_pylist(rows, READINGS)
    texts = pa.Table.from_pylist([row | {"name": "state", "value": "on"} for row in rows[::4]], READINGS_TEXT)
    return {"readings": numbers, "readings_text": texts, "readings_1m": partials_from(numbers)}


def draw_times(generator: random.Random, count: int) -> list[datetime]:
    """Return distinct times, of which half lie on the quarter hours around the edges."""
    near = {generator.choice(EDGES) + timedelta(minutes=15 * generator.randint(-250, 250)) for _ in range(count // 2)}
    return sorted({*near, *(FIRST + (LAST - FIRST) * generator.random() for _ in range(count // 2))})


@pytest.fixture(params=["UTC", "Pacific/Kiritimati"])
def snapshot(request, tmp_path, seed: int, monkeypatch: pytest.MonkeyPatch) -> Iterator[InternalSnapshot]:
    """A lake with stored results, and then late, untimed and uncommitted rows. Its jobs have the given zone."""
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 0)
    generator = random.Random(seed)
    times = draw_times(generator, 1500)
    late = [times.pop(generator.randrange(len(times))) for _ in range(40)]

    with closing(open_commits(tmp_path, True)) as commits:
        for start in range(0, len(times), 300):
            lake.Lake(commits).commit(build_rows(generator, times[start : start + 300]))
        job = build_job(**STORED)
        job.timezone = request.param
        for name, query in VIEWS.items():
            job.sql(name, query)
        register_job(commits, job, warns=False)
        refresh(commits)
        maintenance = Maintenance(commits)
        while maintenance.step():
            pass
        assert STORED_HOURS in commits.snapshot().tables

        lake.Lake(commits).commit(build_rows(generator, [*late[:37], None]))
        uncommitted = build_rows(generator, late[37:])
        if request.param == "UTC":
            assert MinuteSwitch(commits).switch(to_view=True)
            del uncommitted["readings_1m"]
        position = PositionUpdate(
            job="job", partition=0, origin_transaction=0, offset=1, topic_id="topic", last_record_crc=None, state=b""
        )
        assert commits.expose_uncommitted(uncommitted, [position])
        yield commits.snapshot()


class QueryGenerator:
    def __init__(self, generator: random.Random) -> None:
        self._random = generator
        self.parameters: dict[str, object] = {}

    def draw_statement(self) -> str:
        table = self._random.choice(list(TIME_COLUMNS))
        column = TIME_COLUMNS[table]
        statement = self._random.choice(STATEMENTS)
        named = self._random.choice([column, f"r.{column}"])
        columns = {"condition": named, "other": named, "on_moved": "moved"}
        conditions = {key: self._draw_condition(name) for key, name in columns.items() if f"{{{key}}}" in statement}
        return statement.format(table=table, time=column, **conditions)

    def _draw_condition(self, column: str) -> str:
        shape = self._random.choice(
            ["{}"] * 12 + ["{} AND {}", "({}) OR ({})", "NOT ({})", f"({{}}) OR {column} IS NULL", "({}) IS NOT TRUE"]
        )
        return shape.format(*(self._draw_comparison(column) for _ in range(shape.count("{}"))))

    def _draw_comparison(self, column: str) -> str:
        time_sql = self._random.choice(TIMES).format(column)
        start = self._random.choice(EDGES) + timedelta(hours=self._random.choice([0, self._random.randint(-40, 40)]))
        end = start + timedelta(days=self._random.choice([1, 2, 8, 35]))
        shape = self._random.choice(
            [
                *["{t} >= {a} AND {t} < {b}", "{a} < {t} AND {b} >= {t}", "{t} BETWEEN {a} AND {b}"] * 2,
                *["{t} >= {a}", "{t} <= {a}", "{a} > {t}"] * 2,
                "{t} NOT BETWEEN {a} AND {b}",
                "{t} IN ({a}, {b})",
                "{t} = {a}",
                "{t} <> {a}",
            ]
        )
        return shape.format(t=time_sql, a=self._draw_bound(start), b=self._draw_bound(end) if "{b}" in shape else "")

    def _draw_bound(self, at: datetime) -> str:
        days = (datetime.now(UTC) - at).days
        name = f"p{len(self.parameters)}"
        bound = self._random.choice(
            [
                f"'{at:%F}'",
                f"'{at:%F %H}:30-11'",
                f"DATE '{at:%F}'",
                f"TIMESTAMP '{at:%F %T}'",
                f"TIMESTAMPTZ '{at.isoformat()}'",
                f"current_date - {days}",
                f"current_date - {days} - dayofweek(current_date)::INTEGER",
                f"now() - INTERVAL {days} DAY",
                f"date_trunc('month', current_timestamp - INTERVAL {days} DAY)",
                f"${name}",
            ]
        )
        if bound == f"${name}":
            self.parameters[name] = self._random.choice([at, at.date(), at.replace(tzinfo=None), at.isoformat()])
        return bound


def test_generated_query_has_the_same_answer_on_restricted_tables(
    snapshot: InternalSnapshot, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    generator = random.Random(f"{seed} {snapshot.minutes_are_view}")
    restricted_answers = 0

    for _ in range(QUERIES):
        query = QueryGenerator(generator)
        sql = query.draw_statement()
        limits = QueryLimits(threads=1, timezone=generator.choice(ZONES))  # Several threads would draw other samples.

        # The statement may start long after its bounds were evaluated.
        delay_ns = generator.choice([0, time_filters.CLOCK_AHEAD_US - 60_000_000]) * 1000
        monkeypatch.setattr(time_filters, "time", SimpleNamespace(time_ns=lambda ns=delay_ns: time.time_ns() - ns))
        monkeypatch.setattr(time_filters, "ROWS_MIN", 0)
        restricted = prepare_query(snapshot, sql, query.parameters, limits)
        if not any(relation.condition for relation in restricted[0]):
            continue
        monkeypatch.setattr(time_filters, "ROWS_MIN", float("inf"))
        whole = prepare_query(snapshot, sql, query.parameters, limits)

        expected = run(whole)
        actual = run(restricted)
        # The clock may have passed a row or midnight between the two runs.
        difference = describe_difference(actual, expected) and describe_difference(actual, run(whole))
        assert difference is None, f"{sql} with {query.parameters} in {limits.timezone}"
        restricted_answers += bool(expected.rows)

    assert restricted_answers >= QUERIES // 8


def run(prepared) -> Answer:
    return to_answer(run_query(*prepared, keep=True).arrow())
