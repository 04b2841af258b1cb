"""The rows of a stored query leave before its refresh, unless it has aggregates."""

import pytest

from edgewater import Job
from edgewater.system.clock import SystemClock
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.sql_engine import SqlEngine
from tests.component.edgewater_server.alarms.exports.test_unsent_rows import EXPORT, list_sent, restart, write
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.support.cases import as_extended

TOTALS = "SELECT time_bucket(INTERVAL 1 HOUR, ts) AS ts, sum(day)::BIGINT AS day FROM made GROUP BY ALL"


def refresh(stack):
    engine = SqlEngine(stack.lake, SystemClock(), self_check=False)
    while engine.step():
        pass


@pytest.mark.parametrize(
    ("query", "before_refresh", "after_refresh"),
    [
        ("SELECT ts, day FROM made WHERE day < 0", [-1, -1], [-1, -1]),
        (TOTALS, [-1], [-1, -2]),
        *as_extended(("SELECT ts, day FROM totals WHERE day < 0", [-1], [-1, -2])),
    ],
    ids=["filter", "totals", "filter of totals"],
)
def test_only_rows_without_aggregates_are_sent_before_the_refresh(tmp_path, query, before_refresh, after_refresh):
    stack, job = AlarmSetup(tmp_path, EXPORT.replace("made", "result")), Job("shop")
    write(stack, -1)
    job.sql("totals", TOTALS, stored=True)
    job.sql("result", query, stored=True)
    register_job(stack.lake, job)
    refresh(stack)
    stack.process.run_once()

    write(stack, -1)
    stack.process.run_once()
    assert list_sent(stack) == before_refresh

    refresh(stack)
    restart(stack)
    assert list_sent(stack) == after_refresh
