"""Compare the tables that are predicted to stop with those that stop once the change is made."""

import pytest

from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from lake.derived.catalog_listing import list_entries
from lake.maintenance.scheduler import Maintenance
from lake.refresh.catalog_change import CatalogChange
from stream_jobs.engine.registration import plan_registration, register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.engine.stopped_tables import predict_stopped_tables
from stream_jobs.engine.table_status import describe_tables
from tests.support.data.lake_rows import START_US, readings
from tests.support.data.registered_jobs import HOURLY, add_step, build_job, refresh

DAY_S = 86_400
MONTHLY = HOURLY.replace("1 hour", "30 days")
POWER = "SELECT ts, device, value FROM readings"
POWER_SUMS = HOURLY.replace("readings", "power")


@pytest.fixture
def lake(tmp_path):
    with open_commits(tmp_path, create=True, clock=ManualClock(START_US)) as commits:
        commits.write({"readings": readings(4)})
        yield commits


def predict(lake, *jobs, retention_s=None):
    snapshot = lake.snapshot(merged=False)
    change = CatalogChange(snapshot, list_entries(snapshot))
    for job in jobs:
        plan_registration(change, job, retention_s or {})
    return {table.entry.name for table in predict_stopped_tables(snapshot, change.entries, retention_s)}


def list_stopped(lake):
    tables = describe_tables(lake.snapshot())
    return {table.entry.name for table in tables if table.status.problem or table.status.waiting_for}


def test_retention_that_is_added_shortened_and_removed_stops_the_predicted_tables(lake):
    job = build_job(hours=HOURLY, months=MONTHLY, totals="SELECT device, sum(value) AS n FROM readings GROUP BY ALL")
    job.sql("bills", MONTHLY, final="10 min")
    job.sql("month_view", MONTHLY)
    add_step(job, "records", "month_view", keyed=True)
    register_job(lake, job)
    refresh(lake)

    for days, expected in ((365, {"totals"}), (8, {"totals", "months", "bills", "records"}), (None, set())):
        retention_s = {"readings": days * DAY_S} if days else {}
        predicted = predict(lake, job, retention_s=retention_s)

        register_job(lake, job, retention_s)
        maintenance = Maintenance(lake, retention_s)
        while maintenance.step():
            pass
        assert predicted == list_stopped(lake) == expected


@pytest.mark.parametrize(
    ("views", "expected"),
    [
        ({"power": POWER + " WHERE value > 0"}, set()),
        ({"power": POWER.replace("value", "value AS watts")}, {"sums"}),
        ({"power": POWER.replace("device", "device AS meter")}, {"sums", "records"}),
        ({"watts": POWER}, {"sums", "records"}),
    ],
    ids=["filter", "column", "key", "name"],
)
def test_edited_view_stops_the_predicted_tables_of_another_job(lake, views, expected):
    report = add_step(build_job("report", sums=POWER_SUMS), "records", "power", keyed=True)
    register_job(lake, build_job(kind="view", power=POWER))
    register_job(lake, report)
    edited = build_job(kind="view", **views)

    predicted = predict(lake, edited)

    register_job(lake, edited)
    refresh(lake)
    StepEngine(lake, ManualClock(START_US), LocalRunner(report)).step()
    assert predicted == list_stopped(lake) == expected


def test_reader_that_is_edited_together_with_its_view_does_not_stop(lake):
    register_job(lake, build_job(kind="view", power=POWER))
    register_job(lake, build_job("report", sums=POWER_SUMS))

    reader = build_job("report", sums=POWER_SUMS.replace("power", "watts"))
    assert not predict(lake, build_job(kind="view", watts=POWER), reader)


def test_query_that_waits_for_a_reading_or_a_stream_is_not_reported(lake):
    job = build_job(rain="SELECT ts, device, rain_mm FROM wide", doors="FROM door_events")
    register_job(lake, add_step(job, "visits", "motion", keyed=True))

    assert not predict(lake, job, retention_s={"readings": 8 * DAY_S})
