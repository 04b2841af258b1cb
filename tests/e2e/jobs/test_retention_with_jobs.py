"""`edgewater up` with a retention and jobs that are new or edited."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pyarrow as pa

import edgewater
from lake.snapshot import unwrap_snapshot
from tests.support import processes
from tests.support.forked import run
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

JOB = """
import os, time
from edgewater import Job

while not os.path.exists({gate!r}):
    time.sleep(0.05)

job = Job("meter")
job.sql(
    "daily",
    "SELECT device, ts::DATE AS day, sum(value * price) AS cost FROM readings, prices GROUP BY ALL",
    stored=True,
)

@job.step(stream="readings", table="counts", key="device", state=dict(n=0))
def count(row, state):
    state["n"] += 1
    return dict(state)
"""


def test_job_that_starts_slowly_gets_all_history_and_keeps_it_through_refused_edits(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    job = tmp_path / "meter.py"
    job.write_text(JOB.format(gate=str(tmp_path / "gate")))
    (tmp_path / "settings.toml").write_text('[worker]\nretention = "readings=30d"')
    options = ("--config", str(tmp_path / "settings.toml"), "--mqtt-port", "0", "--http-port", "0")
    up = RunningStack(directory, str(job), *options)

    def append_days(*days: int) -> None:
        times = [datetime.now(UTC) - timedelta(days=day) for day in days]
        rows = [{"device": "a", "ts": ts, "received_at": ts, "name": "kwh", "value": 1.0} for ts in times]
        with edgewater.open(directory / "lake", create=True) as lake, lake.transaction() as change:
            change.append("readings", pa.Table.from_pylist(rows))

    def load_price(price: float) -> str:
        (tmp_path / "prices.csv").write_text(f"tariff,price\nday,{price}\n")
        arguments = ("prices", tmp_path / "prices.csv", "--replace", "--dir", directory)
        return run(processes.edgewater("lake", "load", *arguments)).stdout

    def query(sql: str) -> object:
        with edgewater.open(directory / "lake") as lake:
            return lake.query(sql).arrow()[0][0].as_py()

    def has_maintenance_run() -> bool:
        with edgewater.open(directory / "lake") as lake:
            return unwrap_snapshot(lake.snapshot()).progress.read_retention("readings").age_s is not None

    append_days(*range(40, 140))
    load_price(1.5)
    try:
        with ThreadPoolExecutor(1) as pool:
            started = pool.submit(up.start)
            until(has_maintenance_run, what="a step of maintenance before the job is loaded")
            (tmp_path / "gate").touch()
            started.result()
        until(lambda: up.rows() == 0, what="retention")
        assert (query("SELECT sum(cost) FROM daily"), query("SELECT max(n) FROM counts")) == (150, 100)
        up.interrupt()

        job.write_text(job.read_text().replace("AS cost", "AS euros").replace('key="device"', 'key="name"'))
        assert "note: table daily: the change to prices applies from" in load_price(2.5)
        append_days(0)
        up.start()
        until(lambda: query("SELECT max(n) FROM counts") == 101, what="the step with its previous key")
        assert query("SELECT sum(cost) FROM daily") == 152.5

        def shows_edits(*command: str) -> bool:
            output = run(processes.edgewater(*command, "--dir", directory)).stdout
            return output.count("its edit is refused") == 2 and "the change to prices applies from" in output

        until(lambda: shows_edits("status"), what="the edits in the status")
        assert shows_edits("jobs", "list")
    finally:
        up.product.kill()
