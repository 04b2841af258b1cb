"""Tests for the warnings about SQL that depends on the order of the rows, or that loses a time's zone."""

import pytest

from edgewater.cli.main import main
from lake.commits import open_commits
from lake.views.query_lint import lint_row_order
from stream_jobs.engine.registration import register_job
from stream_jobs.jobs.queries import lint_queries
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import build_job
from tests.support.forked import run
from tests.support.processes import edgewater

USAGE = "SELECT last(value) - first(value) AS kwh FROM readings"


@pytest.mark.parametrize(
    ("sql", "functions"),
    [
        (USAGE, ["last()", "first()"]),
        ("SELECT LAST(a), last(b) FROM r", ["last()"]),
        ("SELECT lag(a) OVER (PARTITION BY device) FROM r", ["lag()"]),
        ("SELECT last(a ORDER BY ts), first(a ORDER BY ts) OVER (), list(a) FROM r", []),
        ("SELECT lag(a) OVER w FROM r WINDOW w AS (ORDER BY ts)", []),
        ("SUMMARIZE readings", []),
        ("EXPLAIN FROM readings", []),
        pytest.param("SELECT " + " + ".join(["1"] * 300), [], id="deep"),
    ],
)
def test_only_functions_that_pick_an_arbitrary_row_are_reported(sql, functions):
    assert [warning.split()[0] for warning in lint_row_order(sql, {})] == functions


def test_query_command_warns_on_stderr_of_its_sql_and_of_the_views_that_it_reads(tmp_path):
    with open_commits(tmp_path, create=True) as lake:
        lake.write({"readings": readings(1)})
        register_job(lake, build_job(kind="view", usage=USAGE, bill="FROM usage", unread=USAGE))

    done = run(edgewater("query", "--dir", str(tmp_path), "--format", "csv", "SELECT last(kwh) AS unread FROM bill"))

    assert (done.returncode, done.stdout) == (0, '"unread"\n0\n')
    assert [line.partition(" depends")[0] for line in done.stderr.splitlines()] == [
        "warning: last()",
        "warning: view usage of job plant: last()",
        "warning: view usage of job plant: first()",
    ]


UNIX_TIMES = [
    ("SELECT ts FROM readings WHERE ts > epoch_ms(1767225600000)", True),
    (
        "SELECT epoch_ms(n) AS t, max(epoch_ms(ts)) AS m FROM (SELECT ts, seq AS n FROM readings) GROUP BY epoch_ms(n)",
        True,
    ),
    ("SELECT make_timestamp(seq) AS t FROM readings", True),
    ("SELECT epoch_ms(seq) AT TIME ZONE 'America/Chicago' AS t FROM readings", True),
    ("SELECT epoch_ms(seq) AT TIME ZONE 'UTC' AS t FROM readings", False),
    ("SELECT epoch_ms(max(n)) AS t FROM (SELECT ts AS n FROM readings)", False),
]


@pytest.mark.parametrize(("sql", "is_reported"), UNIX_TIMES)
def test_unix_time_without_a_zone_is_reported_outside_utc(tmp_path, capsys, sql, is_reported):
    with open_commits(tmp_path, create=True) as lake:
        lake.write({"readings": readings(1)})
    job = build_job(kind="view", t=sql)

    for zone, expected in (("America/Chicago", is_reported), ("UTC", False)):
        job.timezone = zone
        assert main(["query", "--dir", str(tmp_path), "--timezone", zone, sql]) == 0
        assert ("write to_timestamp(" in capsys.readouterr().err) == expected
        assert any("write to_timestamp(" in warning for _, warning in lint_queries(job, ())) == expected
