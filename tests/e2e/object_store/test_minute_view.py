"""A condition on `minute` must spare the requests for other times, also if `readings_1m` is a view."""

import time
import uuid

import pyarrow as pa
import pytest

from lake.commits import open_commits
from lake.maintenance import hourly_rollup
from lake.maintenance.scheduler import Maintenance
from lake.planner import time_filters
from lake.stores import small_files
from lake.user_transactions.minute_switch import MinuteSwitch
from stream_jobs.engine.registration import register_job
from tests.support.data.lake_rows import readings
from tests.support.data.registered_jobs import build_job, refresh
from tests.support.faults.fault_proxy import FaultProxy, Faults

HOUR_US = 3_600_000_000


def make_readings(start_us, count):
    rows = readings(count, names=["a"], values=[1.0] * count)
    times = pa.array(range(start_us, start_us + count), rows["ts"].type)
    return rows.set_column(rows.column_names.index("ts"), "ts", times)


@pytest.mark.extended
def test_queries_of_recent_minutes_and_hours_fetch_no_rows_of_an_old_file(moto, monkeypatch):
    for name, value in moto.environment().items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(small_files, "FILES_MAX", 0)
    monkeypatch.setattr(time_filters, "ROWS_MIN", 0)
    monkeypatch.setattr(hourly_rollup, "SOURCE_ROWS_MIN", 1)
    bucket = f"minutes-{uuid.uuid4().hex}"
    moto.make_bucket(bucket)
    now_us = time.time_ns() // 1000

    with FaultProxy(moto.port, Faults(1)) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.endpoint)
        with open_commits(f"s3://{bucket}/lake", create=True) as commits:
            MinuteSwitch(commits).switch(to_view=True)
            commits.write({"readings": make_readings(now_us - 500 * HOUR_US, 100)})
            (old_file,) = commits.snapshot().files("readings")
            register_job(commits, build_job(copied="SELECT minute, device, count FROM readings_1m"))
            refresh(commits, now_us)
            for _ in iter(Maintenance(commits).step, None):
                pass
            commits.write({"readings": make_readings(now_us - HOUR_US, 7)})

            def query(sql):
                """Return the only value, and the number of reads of the old file."""
                proxy.requests.clear()
                value = commits.snapshot().query(sql).arrow()[0][0].as_py()
                name = old_file.rpartition("/")[2]
                return value, sum(request.startswith("GET") and name in request for request in proxy.requests)

            total, whole_reads = query("SELECT sum(count) FROM readings_1m")
            assert total == 107
            for sql, expected in {
                "SELECT sum(count) FROM readings_1m WHERE minute >= now() - INTERVAL 1 DAY": 7,
                "SELECT sum(count) FROM readings_1h": 107,
                "SELECT sum(count) FROM copied": 107,
                "SELECT mean FROM mean_of('a', '2h')": 1,
            }.items():
                value, reads = query(sql)
                assert value == expected, sql
                assert reads < whole_reads, sql  # Only its footer is read.
