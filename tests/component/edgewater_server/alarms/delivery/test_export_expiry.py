"""The status says so when retention deletes rows before an export has read them."""

from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from edgewater import Job
from edgewater.system.clock import ManualClock
from edgewater_server.alarms.delivery import delivery_queue, retries
from edgewater_server.alarms.exports import destination_export
from lake.maintenance.scheduler import Maintenance
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.alarms.test_service import AlarmSetup, SynchronousAlarmService
from tests.support.services.receivers import web_server

NOW = datetime.now(UTC)
DAY_S = 86_400


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch):
    monkeypatch.setattr(delivery_queue, "BATCH_DELAY_S", 0.0)
    monkeypatch.setattr(retries, "BACKOFF_RANGE_S", (0.0, 0.0))


def write(stack, *ages_days):
    times = [NOW - timedelta(days=days) for days in ages_days]
    stack.lake.write({"made": pa.table({"ts": times, "age": ages_days})})


def expire(stack):
    steps = list(iter(Maintenance(stack.lake, {"made": 5 * DAY_S}).step, None))
    assert any("expired" in step for step in steps), steps


def restart(stack, ago_days):
    """Start the service at that time, and return its notices after one pass."""
    stack.process.close()
    clock = ManualClock(round((NOW.timestamp() - ago_days * DAY_S) * 1e6))
    stack.process = SynchronousAlarmService(stack.file, stack.folder, stack.lake, clock=clock)
    return run(stack)


def run(stack):
    stack.process.run_once()
    return stack.process.get_status_fields()["notices"]


@pytest.mark.parametrize("table", ["made", "ages"])
def test_rows_that_expire_while_the_service_is_stopped_are_reported_for_a_week(tmp_path, table):
    stack, job = AlarmSetup(tmp_path, f'[[results]]\ntable = "{table}"\nto = "me"\n'), Job("plant")
    write(stack, 11)
    job.sql("ages", "SELECT age FROM made")
    register_job(stack.lake, job)
    assert restart(stack, 10) == run(stack) == []
    write(stack, 8)
    expire(stack)

    notice, *advice = restart(stack, 0)
    assert ["of the view ages" in item["text"] for item in advice] == ([True] if table == "ages" else [])
    assert len(stack.told.read_text().splitlines()) == 1
    assert (notice["level"], notice["kind"]) == ("warning", "retention")
    assert notice["text"].startswith(f"[to.me] may lack rows of {table} from {NOW - timedelta(days=10):%Y-%m-%d %H:%M}")
    assert restart(stack, -6) == [notice, *advice]
    assert restart(stack, -8) == advice


def test_expiry_of_rows_that_were_sent_is_not_reported(tmp_path):
    stack = AlarmSetup(tmp_path, '[[results]]\ntable = "made"\nto = "me"\n')
    write(stack, 11)
    restart(stack, 10)
    restart(stack, 1)
    run(stack)
    expire(stack)
    assert restart(stack, 0) == []


@pytest.mark.parametrize(("queued", "is_restarted", "is_lost"), [(1, False, True), (3, False, False), (3, True, True)])
def test_rows_that_expire_while_the_receiver_is_down_are_reported_unless_they_are_queued(
    tmp_path, monkeypatch, queued, is_restarted, is_lost
):
    monkeypatch.setattr(destination_export, "ROWS_MAX", queued)
    with web_server() as down:
        down.responses = [(503, {})] * 20
        stack = AlarmSetup(
            tmp_path, f'[[results]]\ntable = "made"\nto = "erp"\n[to.erp]\nhttp = "http://{down.address}"\n'
        )
        write(stack, 9, 8)
        write(stack, 2, 1)
        assert run(stack) == []
        expire(stack)
        notices = restart(stack, 0) if is_restarted else run(stack)
    assert bool(notices) == is_lost
