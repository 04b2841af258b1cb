"""Follow a chain of derived tables through `edgewater up`, with a late row, kills and a runaway query."""

import json
import os
import signal
from pathlib import Path
from typing import Any

import psutil
import pytest
from paho.mqtt import publish

import lake
from edgewater.status.status_file import read_status
from edgewater.system.processes.process_state import is_alive
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(400)

SETTINGS = """
[worker]
refresh_timeout_s = 5
[[mappings]]
name = "meters"
topic = "meters/+"
device = "{1}"
time = "at"
"""
JOB = """
from edgewater import Job

job = Job("chain")
job.sql("minutes", "SELECT device, time_bucket(INTERVAL '1 min', ts) AS ts, sum(value) AS value FROM readings "
                   "GROUP BY ALL", stored=True)
job.sql("hours", "SELECT device, time_bucket(INTERVAL '1 hour', ts) AS ts, sum(value) AS value FROM minutes "
                 "GROUP BY ALL", stored=True)

@job.step(stream="minutes", table="totals", key="device", state={"value": 0.0})
def totals(row, state):
    state["value"] += row["value"]
    return state
"""
RUNAWAY = """
job.sql("runaway", "SELECT device, ts, sum(hash(n) % 7) AS value FROM (SELECT device, ts, unnest(range(100000)) + "
                   "b AS n FROM (SELECT device, ts, unnest(range(1000000)) AS b FROM readings)) GROUP BY ALL",
        stored=True)
"""
REFUSED = """
@job.step(stream="minutes", table="copies")
def copies(rows):
    return rows
"""


def status(up: RunningStack, name: str) -> dict[str, Any]:
    return read_status(up.directory / "run", name) or {}


def send(up: RunningStack, minute: int, value: float) -> None:
    payload = json.dumps({"at": f"2026-01-01T00:{minute:02}:00Z", "power": value})
    publish.single("meters/a", payload, qos=1, hostname="127.0.0.1", port=status(up, "mqtt")["port"])


def expect(up: RunningStack, **tables: list[float]) -> None:
    with lake.open(up.directory) as here:

        def read(table: str) -> list[float] | None:
            snapshot = here.snapshot()
            if table not in snapshot.tables:
                return None
            return [row["value"] for row in snapshot.query(f"SELECT value FROM {table} ORDER BY value").dicts()]

        until(lambda: {table: read(table) for table in tables} == tables, 2 * DEADLINE_S, str(tables), poll_s=0.5)


def test_chain_of_tables_survives_a_late_row_kills_and_a_runaway_query(tmp_path: Path) -> None:
    file, settings = tmp_path / "chain.py", tmp_path / "edgewater.toml"
    file.write_text(JOB)
    settings.write_text(SETTINGS)
    up = RunningStack(tmp_path / "data", str(file), "--config", str(settings), "--mqtt-port", "0")
    try:
        up.start()
        send(up, 10, 1)
        send(up, 20, 2)
        expect(up, minutes=[1, 2], hours=[3], totals=[1, 3])
        until(lambda: "table hours of job chain is stored: incremental by device and ts" in up.output, what="the plan")
        runner = psutil.Process(status(up, "worker-chain")["pid"])
        assert not [area.path for area in runner.memory_maps() if "duckdb" in area.path or "deltalake" in area.path]

        worker = status(up, "worker")["pid"]
        os.kill(status(up, "engine")["pid"], signal.SIGKILL)
        send(up, 5, 4)
        expect(up, minutes=[1, 2, 4], hours=[7], totals=[4, 5, 7])
        assert status(up, "worker")["pid"] == worker

        engine = status(up, "engine")
        os.kill(worker, signal.SIGKILL)
        until(lambda: not is_alive(engine["pid"], engine["at"]), what="the engine to die with its worker")

        file.write_text(JOB + RUNAWAY)
        (failure,) = until(lambda: status(up, "worker-chain").get("failing"), 2 * DEADLINE_S, "the runaway query")
        assert failure["table"] == "runaway"
        send(up, 30, 8)
        expect(up, minutes=[1, 2, 4, 8], hours=[15], totals=[4, 5, 7, 15])
        code, report = up.status()
        assert code == 1
        assert [problem.partition(":")[0] for problem in report["problems"]] == ["table runaway of job chain fails"]

        engine = status(up, "engine")
        assert up.interrupt() == 0
        assert not is_alive(engine["pid"], engine["at"])
    finally:
        print(up.output, *(path.read_text() for path in (up.directory / "run").glob("worker*.log")))
        up.product.kill()


@pytest.mark.extended
def test_refused_version_leaves_the_last_good_one_running_and_stops_the_next_start(tmp_path: Path) -> None:
    files = {"chain": JOB, "other": 'from edgewater import Job\njob = Job("other")\njob.sql("one", "SELECT 1 AS n")\n'}
    for name, text in files.items():
        (tmp_path / f"{name}.py").write_text(text)
    up = RunningStack(tmp_path / "data", *(str(tmp_path / f"{name}.py") for name in files), "--mqtt-port", "0")
    try:
        up.start()
        first = status(up, "worker-other")["pid"]
        (tmp_path / "other.py").write_text(files["other"] + REFUSED)
        until(lambda: "the previous version stays active" in up.output, what="the refusal")
        assert "job other is refused" in up.output
        until(lambda: status(up, "worker-other")["pid"] != first and up.status()[0] == 0, what="the last good version")
        assert up.interrupt() == 0
        started = len(up.all_output)
        up.product.start()
        assert up.product.wait() == 1
        assert "job other is refused" in up.all_output[started:]
    finally:
        print(up.all_output)
        up.product.kill()
