"""Write the sample `derived`: a lake with frozen results whose readings retention has deleted, and with a dashboard.

`add_release.py` runs this with the release's code. The device `meter` sent 1 kWh and a temperature of 20 at midnight
on each of the 100 days before 2025-01-15. Readings are kept for 30 days.

    daily     a stored query                          warm      a view of `wide`
    costs     a stored query with a lookup table      running   a `key=` step
    climate   a stored query of `wide`                gaps      a stored query with `lag`
"""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx2
import pyarrow as pa

import lake
from tests.compatibility.releases.release_commands import TIMEOUT_S, keep_only, query, running, until, wait_for_rows
from tests.support.data.data_files import list_data_files

JOB = '''\
from edgewater import Job

job = Job("energy")

DAILY = "SELECT device, ts::DATE AS day, sum(value) AS total FROM readings WHERE name = 'kwh' GROUP BY ALL"
COSTS = """
    SELECT device, ts::DATE AS day, sum(value * price) AS cost
    FROM readings JOIN prices USING (device) WHERE name = 'kwh' GROUP BY ALL
"""
GAPS = """
    SELECT device, ts, epoch(ts - lag(ts) OVER (PARTITION BY device ORDER BY ts)) / 86400 AS days
    FROM readings WHERE name = 'kwh'
"""
job.sql("daily", DAILY, stored=True)
job.sql("costs", COSTS, stored=True)
job.sql("gaps", GAPS, stored=True)
job.sql("climate", "SELECT device, ts::DATE AS day, avg(temp) AS mean FROM wide GROUP BY ALL", stored=True)
job.sql("warm", "SELECT device, ts, temp FROM wide WHERE temp > 15")


@job.step(stream="readings", table="running", key=("device", "name"), state={"total": 0.0})
def running(row, state):
    state["total"] += row["value"]
    return {"total": state["total"]}
'''
DASHBOARD = {
    "version": 1,
    "name": "Energy",
    "device": "meter",
    "panels": [
        {"kind": "chart", "title": "Use", "readings": ["kwh"]},
        {"kind": "value", "reading": "temp"},
        {"kind": "sql", "sql": "SELECT sum(total) AS kwh FROM daily WHERE device IN $devices"},
        {"kind": "alarms"},
    ],
}
RESULTS = {
    "SELECT count(*), sum(total) FROM daily": [100, 100],
    "SELECT count(*), sum(cost) FROM costs": [100, 25],
    "SELECT count(*), sum(days) FROM gaps": [100, 99],
    "SELECT count(*), sum(mean) FROM climate": [100, 2000],
    "SELECT count(*), max(total) FROM running": [200, 2000],
}
UP = ("up", "energy.py", "--config", "edgewater.toml", "--dir", "data", "--mqtt-port", "0", "--http-port", "0")


def append_readings(here: lake.Lake, days_ago: range) -> None:
    """Append the meter's readings of some days before 2025-01-15."""
    times = [datetime(2025, 1, 15, tzinfo=UTC) - timedelta(days=days) for days in days_ago]
    values = {"kwh": 1.0, "temp": 20.0}
    rows = [{"device": "meter", "ts": ts, "name": name, "value": values[name]} for ts in times for name in values]
    with here.transaction() as change:
        change.append("readings", pa.Table.from_pylist(rows))


def wait_for_results() -> None:
    for sql, row in RESULTS.items():
        wait_for_rows(sql, [row])


def main() -> None:
    """Let the job store all results, and then restart with a retention."""
    Path("energy.py").write_text(JOB)
    Path("edgewater.toml").touch()
    with lake.open("data/lake", create=True) as here:
        append_readings(here, range(1, 101))
        with here.transaction() as change:
            change.append("prices", pa.table({"device": ["meter"], "price": [0.25]}))
    with running(*UP, ready="Ctrl-C ends"):
        wait_for_results()
        until(lambda: all(list_data_files(Path("data/lake/tables", sql.split()[-1])) for sql in RESULTS), "files")
        url = f"http://127.0.0.1:{json.loads(Path('data/ports.json').read_bytes())['console']}"
        body = {"dashboard": DASHBOARD}
        httpx2.post(f"{url}/api/do/save-dashboard", json=body, timeout=TIMEOUT_S, trust_env=False).raise_for_status()
    Path("edgewater.toml").write_text('[worker]\nretention = "readings=30d"\n')
    with running(*UP, ready="Ctrl-C ends"):
        until(lambda: query("SELECT count(*) < 80 FROM readings") == [[True]], "retention deletes readings")
    wait_for_results()
    keep_only("energy.py", "edgewater.toml", "lake")


if __name__ == "__main__":
    main()
