"""Test a job with every kind of step, alarms and forwarded results under kills and a full disk."""

import contextlib
import json
import os
import random
import signal
from collections import Counter

import pytest

import lake
from edgewater.status.status_file import read_status
from lake.snapshot import unwrap_snapshot
from tests.support.faults.chaos_disk import full_disk, small_disk
from tests.support.required import requires
from tests.support.services.running_stack import RunningStack
from tests.support.wait import DEADLINE_S, until

FUNCTION = """
import itertools, pathlib
from edgewater import every

numbers = itertools.count()

@every(0.1)
def saw():
    return None if pathlib.Path(__file__).with_name("enough").exists() else {"saw": next(numbers) % 20}
"""
JOB = """
from edgewater import Job

job = Job("kinds")
SUMS = "SELECT time_bucket(INTERVAL '1 s', ts) AS ts, sum(value) AS value FROM readings GROUP BY ALL"
job.sql("sums", SUMS)
job.sql("finals", SUMS, final="2 s")
job.sql("kept", SUMS, stored=True)

@job.step(stream="readings", table="copies")
def copies(rows):
    return rows.select(["ts", "value"])

@job.step(stream="readings", table="totals", key="device", state={"value": 0.0})
def totals(row, state):
    state["value"] += row["value"]
    return state
"""
SETTINGS = """
[[alarms]]
name = "high"
reading = "saw"
above = 9
to = "file"
[[results]]
table = "copies"
to = "file"
[to.file]
file = "{}"
"""


def compute_expected_tables(rows):
    """Return the expected times and values of each table."""
    sums, finals, totals = Counter(), Counter(), []
    for row in rows:
        second = row["ts"].replace(microsecond=0)
        sums[second] += row["value"]
        if (row["received_at"] - second).total_seconds() < 3:
            finals[second] += row["value"]
        totals.append((row["ts"], row["value"] + (totals[-1][1] if totals else 0)))
    copies = [(row["ts"], row["value"]) for row in rows]
    sums = [*sums.items()]
    return {"sums": sums, "kept": sums, "finals": [*finals.items()], "totals": totals, "copies": copies}


@contextlib.contextmanager
def run_and_compare(folder):
    """Run `edgewater up`. After the block, assert that each result and alarm is stored once, and that each message was
    sent at least once under a single id.
    """
    messages_file = folder / "told.jsonl"
    for name, text in (("saw.py", FUNCTION), ("kinds.py", JOB), ("edgewater.toml", SETTINGS.format(messages_file))):
        (folder / name).write_text(text)
    files = [folder / "saw.py", folder / "kinds.py", "--config", folder / "edgewater.toml"]
    up, differing = RunningStack(folder / "data", *files, "--mqtt-port", "0", "--device", "mill"), {}

    def messages():
        return {
            message["id"]: message for message in map(json.loads, messages_file.read_text().split("\n")[:-1])
        }.values()

    def matches_model(snapshot):
        rows = snapshot.query("FROM readings ORDER BY ts").dicts()
        expected = compute_expected_tables(rows) | {
            "edgewater_alarms": [(row["ts"], 10.0) for row in rows if row["value"] == 10]
        }
        if not (
            expected.keys() <= {*snapshot.tables, *unwrap_snapshot(snapshot).saved_queries} and messages_file.exists()
        ):
            return False
        sql = "SELECT COLUMNS('^(ts|since)$'), value FROM {} ORDER BY 1"
        actual = {name: [tuple(row.values()) for row in snapshot.query(sql.format(name)).dicts()] for name in expected}
        expected["sent"] = len(rows), len(expected["edgewater_alarms"])
        actual["sent"] = (
            sum("row" in message for message in messages()),
            len({message["number"] for message in messages() if "event" in message}),
        )
        differing.clear()
        differing.update({name: (actual[name], expected[name]) for name in expected if actual[name] != expected[name]})
        return not differing

    try:
        yield up.start()
        (folder / "enough").touch()
        with lake.open(up.directory) as data_lake:
            until(lambda: matches_model(data_lake.snapshot()), 3 * DEADLINE_S, "all results", poll_s=1)
        assert (
            max(Counter((message["number"], message["event"]) for message in messages() if "event" in message).values())
            == 1
        )
        assert up.interrupt() == 0
    finally:
        print(differing, up.output)
        up.product.kill()


def status(up, service):
    """Return the status of a service, or an empty dict if it has not written one yet."""
    return read_status(up.directory / "run", service) or {}


@pytest.mark.extended
@pytest.mark.timeout(400)
def test_job_results_and_alarms_match_the_model_after_each_service_is_killed_twice(tmp_path, seed) -> None:
    services, killed = ["worker", "engine", "worker-kinds", "alarms"] * 2, {None}
    with run_and_compare(tmp_path) as up:
        for service in random.Random(seed).sample(services, len(services)):
            before = up.rows()
            until(
                lambda: up.rows() > before + 10 and status(up, service).get("pid") not in killed,  # noqa: B023
                2 * DEADLINE_S,
                service,
            )
            if service == "worker":
                engine = until(lambda: {status(up, "engine").get("pid")} - killed, 2 * DEADLINE_S, "its engine")
                killed.update(engine)  # It ends with its worker.
            killed.add(pid := status(up, service)["pid"])
            os.kill(pid, signal.SIGKILL)


@pytest.mark.extended
@pytest.mark.timeout(400)
def test_job_results_and_alarms_match_the_model_after_a_full_disk(tmp_path) -> None:
    requires("small-disk")
    disk = tmp_path / "data" / "lake"
    with small_disk(disk, "256m"), run_and_compare(tmp_path) as up:
        services = ("alarms", "worker-kinds", "engine", "worker")
        pids = {service: until(lambda: status(up, service).get("pid"), what=service) for service in services}  # noqa: B023
        for service in services[:3]:
            os.kill(pids[service], signal.SIGSTOP)
        before = up.rows()
        until(lambda: up.rows() > before + 20, 2 * DEADLINE_S, "a whole tooth of the saw")
        os.kill(pids["worker"], signal.SIGSTOP)
        with full_disk(disk):
            # Resume them one at a time, because space that one frees would let the next one write.
            for service, pid in pids.items():
                os.kill(pid, signal.SIGCONT)
                until(lambda: "no space left" in str(status(up, service)), what=f"{service} to name the disk")  # noqa: B023
        before = up.rows()
        until(lambda: up.rows() > before + 20, 2 * DEADLINE_S, "rows after it")
        assert {service: status(up, service)["pid"] for service in services} == pids
