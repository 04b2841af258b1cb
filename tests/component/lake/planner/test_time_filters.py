"""A question about a day reads no rows of earlier months. `tests/property/test_time_filters.py` compares answers.

The times in the old files are overwritten, so a query fails if it reads a single one, in whichever process.
"""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import requests

import lake
from edgewater.errors import RejectError
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.queries.query_rules import _run_rule_query
from edgewater_server.console.dashboards import pacing
from lake.commits import open_commits
from lake.planner import needed_times, time_filters
from lake.planner.name_resolution import prepare_query
from lake.query.engine import QueryLimits
from lake.query.statement import Statement
from lake.query.syntax import sql_parser
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.aggregate import partials_from
from lake.tables.schema import READINGS, READINGS_TEXT
from stream_jobs.engine.registration import register_job
from tests.support.cases import extended_except
from tests.support.data.data_files import DATA_FILES
from tests.support.data.registered_jobs import build_job
from tests.support.services.postgres_port import serve_postgres
from tests.support.services.served_console import serve_console

HOUR = timedelta(hours=1)
TODAY = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
DAY = TODAY - timedelta(days=1)
YESTERDAY = "{0} >= current_date - 1 AND {0} < current_date".format
MEANS = "SELECT device, time_bucket(INTERVAL 15 MINUTE, ts) AS start, avg(value) AS mean FROM readings GROUP BY ALL"
VIEWS = {
    "means": MEANS,
    "days": "SELECT device, start::DATE AS day, max(mean) AS highest FROM means GROUP BY ALL",
    "running": "SELECT device, start, sum(mean) OVER (PARTITION BY device ORDER BY start) AS total FROM means",
}
MARK = "987654"

Clients = dict[str, Callable[[str], int]]


def build_hours(first: datetime, days: int) -> dict[str, pa.Table]:
    rows = [{"ts": first + hour * HOUR, "device": "d1", "name": "a", "value": 1.0} for hour in range(days * 24)]
    numbers = pa.Table.from_pylist(rows, READINGS)
    texts = pa.Table.from_pylist([row | {"name": "state", "value": "on"} for row in rows], READINGS_TEXT)
    return {"readings": numbers, "readings_text": texts, "readings_1m": partials_from(numbers)}


def overwrite_times(path: Path) -> None:
    metadata = pq.read_metadata(path)
    columns = [metadata.row_group(0).column(index) for index in range(metadata.num_columns)]
    (times,) = [column for column in columns if column.path_in_schema in ("ts", "minute")]
    with path.open("r+b") as file:
        file.seek(times.data_page_offset)
        file.write(b"\xff" * times.total_compressed_size)


@pytest.fixture(autouse=True)
def _treat_lakes_as_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_filters, "ROWS_MIN", 0)


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A reading and a text for each hour from 70 days ago until tomorrow. Only the last 9 days can be read."""
    directory = tmp_path_factory.mktemp("stack")
    with closing(open_commits(directory / "lake", True)) as commits:
        lake.Lake(commits).commit(build_hours(TODAY - timedelta(days=70), 63))
        old_files = list(directory.glob(f"lake/tables/readings*/{DATA_FILES}"))
        lake.Lake(commits).commit(build_hours(TODAY - timedelta(days=7), 9))

        job = build_job(kind="view", **VIEWS)
        job.sql("kept_means", MEANS, stored=True)
        job.sql("kept_wide", "SELECT ts, a FROM wide", stored=True)
        register_job(commits, job, warns=False)

    for path in old_files:
        overwrite_times(path)
    return directory


@pytest.fixture(scope="module")
def snapshot(directory: Path) -> Iterator[InternalSnapshot]:
    with closing(open_commits(directory / "lake", False)) as commits:
        yield commits.snapshot()


@pytest.fixture(scope="module")
def clients(directory: Path, snapshot: InternalSnapshot) -> Iterator[Clients]:
    """For each way of asking, a function that returns the number of a query's rows."""

    def ask_rule(sql: str) -> int:
        rule = AlarmRule(name="rule", kind=RuleKind.QUERY, to=(), sql=sql)
        return len(_run_rule_query(snapshot, rule, lambda _: {}, TODAY))

    def ask_panel(sql: str) -> int:
        dashboard = {"version": 1, "name": "Test", "panels": [{"kind": "sql", "sql": sql}]}
        url = f"{console.url}/api/dashboard-preview?from={DAY.timestamp():.0f}&to={TODAY.timestamp():.0f}"
        (panel,) = session.post(url, json={"dashboard": dashboard}).json()["panels"]
        assert "error" not in panel, json.dumps(panel)
        return len(panel["rows"])

    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        serve_console(directory, secured=False) as console,
        lake.open(console.url) as remote,
        requests.Session() as session,
        serve_postgres(directory / "lake", "postgresql") as port,
        psycopg.connect(port.uri, autocommit=True) as connection,
    ):
        monkeypatch.setattr(pacing, "PAUSE_MAX_S", 0.0)
        session.trust_env = False
        yield {
            "rule": ask_rule,
            "panel": ask_panel,
            "remote": lambda sql: remote.query(sql).arrow().num_rows,
            "postgres": lambda sql: len(connection.execute(sql).fetchall()),
            "postgres parameters": lambda sql: len(connection.execute(sql, [DAY, TODAY]).fetchall()),
        }


@pytest.mark.parametrize(
    ("sql", "parameters", "rows"),
    [
        ("FROM readings WHERE ts::DATE = current_date - 1", None, 24),
        ("FROM readings_all WHERE current_date - 1 = date_trunc('day', ts)", None, 48),
        ("FROM readings_1m m(at_time) WHERE m.at_time::DATE IN (today() - 1, today() - 3)", None, 48),
        ("FROM readings_1h WHERE hour BETWEEN ? AND ?", [DAY, DAY + 5 * HOUR], 6),
        ("SELECT a, ts::DATE AS day FROM wide WHERE day = $day", {"day": f"{DAY:%F}"}, 24),
        ("FROM wide WHERE ts::DATE = current_date - 1 ORDER BY ts LIMIT 3", None, 3),
        (f"FROM means WHERE {YESTERDAY('start')}", None, 24),
        ("FROM main.means WHERE main.means.start::DATE = current_date - 1", None, 24),
        ("FROM means WHERE start > now() - INTERVAL 2 HOUR AND start <= now()", None, 2),
        ("FROM days WHERE day = current_date - 1 OR day = current_date - 2", None, 2),
        (f"FROM kept_means WHERE {YESTERDAY('start')}", None, 24),
        ("FROM kept_wide WHERE ts::DATE = current_date - 1", None, 24),
        (f"FROM means LEFT JOIN devices USING (device) WHERE {YESTERDAY('start')}", None, 24),
        (f"WITH day AS (FROM means WHERE {YESTERDAY('start')}) SELECT sum(mean) OVER () FROM day", None, 24),
    ],
)
@pytest.mark.parametrize("timezone", extended_except(["UTC", "Asia/Tokyo"], "Asia/Tokyo"))
def test_question_about_a_day_reads_no_old_file(snapshot, sql: str, parameters, rows: int, timezone: str) -> None:
    assert snapshot.query(sql, parameters, timezone=timezone).arrow().num_rows == rows


@pytest.mark.parametrize(
    ("client", "condition"),
    [
        ("rule", YESTERDAY("start")),
        ("panel", "start >= $from AND start < $to"),
        ("remote", YESTERDAY("start")),
        ("postgres", "start::date = current_date - 1"),
        ("postgres", "start > now() - interval '1 day' AND start <= now()"),
        ("postgres", "date_trunc('day', start) = date_trunc('day', now()) - interval '1 day'"),
        ("postgres parameters", "start >= %s AND start < %s"),
    ],
)
def test_each_way_of_asking_reads_no_old_file(clients: Clients, client: str, condition: str) -> None:
    assert clients[client](f"SELECT device, start, mean FROM means WHERE {condition}") == 24


@pytest.mark.parametrize(
    "sql",
    [
        f"FROM running WHERE {YESTERDAY('start')}",
        f"SELECT mean - (SELECT avg(mean) FROM means) FROM means WHERE {YESTERDAY('start')}",
        "FROM means WHERE start >= CASE WHEN minute(now()) < 60 THEN now() END",
        "SELECT start - INTERVAL 1 DAY AS current_date FROM means WHERE start > current_date",
    ],
)
def test_question_that_may_need_the_history_keeps_the_old_files(snapshot: InternalSnapshot, sql: str) -> None:
    with pytest.raises(RejectError, match="seems to be damaged"):
        snapshot.query(sql)


@pytest.mark.parametrize(
    "sql",
    [
        f"FROM readings WHERE {YESTERDAY('ts')} AND value > 0 AND device IN ('d1', 'd2')",
        f"FROM readings WHERE {YESTERDAY('ts')} AND (device = 'd1' OR value > 5)",
        f"FROM wide WHERE {YESTERDAY('ts')}",
        f"FROM readings_all WHERE {YESTERDAY('ts')}",
        f"FROM readings_1m WHERE {YESTERDAY('minute')}",
    ],
)
def test_plain_range_is_left_to_duckdb(snapshot: InternalSnapshot, sql: str, monkeypatch) -> None:
    monkeypatch.delattr(needed_times, "NeededTimes")
    assert snapshot.query(sql).arrow().num_rows


def test_repeated_plain_range_gets_only_its_files_if_the_table_has_many(snapshot, monkeypatch) -> None:
    monkeypatch.setattr(time_filters, "FILES_MAX", 1)
    monkeypatch.setattr(time_filters, "_filtered_tables", set())

    def count_files() -> int:
        relations = prepare_query(snapshot, f"FROM readings WHERE {YESTERDAY('ts')}", None, QueryLimits())[0]
        return sum(len(relation.files or ()) for relation in relations)

    assert [count_files(), count_files()] == [2, 1]


def test_small_lake_is_not_planned(snapshot: InternalSnapshot, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_filters, "ROWS_MIN", 72 * 24 + 1)
    relations = prepare_query(snapshot, f"FROM means WHERE {YESTERDAY('start')}", None, QueryLimits())[0]
    assert not any(relation.condition for relation in relations)


def test_invalid_bound_is_reported_for_the_users_text(snapshot: InternalSnapshot) -> None:
    with pytest.raises(RejectError, match=r"(?s)no function yesterday.*FROM means WHERE start > yesterday\(\)"):
        snapshot.query("FROM means WHERE start > yesterday()")


def test_bounds_are_evaluated_within_the_statements_limits(snapshot: InternalSnapshot, monkeypatch) -> None:
    used_limits = []
    run_query = time_filters.run_query

    def record(relations, sql, parameters, limits, **options):
        used_limits.append(limits)
        return run_query(relations, sql, parameters, limits, **options)

    monkeypatch.setattr(time_filters, "run_query", record)
    before_s = time.monotonic()
    limits = prepare_query(snapshot, "FROM means WHERE start > ?", [DAY], QueryLimits(100))[3]

    assert used_limits == [limits]
    assert limits.started_s >= before_s


@pytest.mark.parametrize(
    "condition",
    [
        f"start > current_date - length(repeat('x', {MARK}))::INTEGER // {MARK}",
        f"time_bucket(to_base({MARK}, 10)::INTERVAL, start) > current_date AND start > current_date",
        f"time_bucket('1 day', start, repeat('UTC', {MARK} // {MARK})) > current_date AND start > current_date",
    ],
)
def test_console_itself_evaluates_no_function_of_a_filter(clients: Clients, condition: str, monkeypatch) -> None:
    evaluated = []
    initialize, ask_parser = Statement.__init__, sql_parser._ask_parser

    def record_statement(self, connection, relations, sql, *arguments) -> None:
        evaluated.append(sql)
        initialize(self, connection, relations, sql, *arguments)

    def record_question(sql, parameters):
        evaluated.append(sql)
        return ask_parser(sql, parameters)

    monkeypatch.setattr(Statement, "__init__", record_statement)
    monkeypatch.setattr(sql_parser, "_ask_parser", record_question)

    clients["remote"](f"FROM means WHERE {condition}")

    assert [sql for sql in evaluated if MARK in sql] == []
