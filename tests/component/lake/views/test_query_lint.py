"""Tests for the warnings about SQL that depends on the order of the rows."""

import pytest

from lake.commits import open_commits
from lake.views.query_lint import lint_row_order
from stream_jobs.engine.registration import register_job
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
