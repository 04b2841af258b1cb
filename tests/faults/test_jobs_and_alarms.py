"""A job with every kind of step, alarms and results that go out, while their processes and the worker are killed."""

from __future__ import annotations

import json
import os
import random
import signal
from collections import Counter

import pytest

import lake
from edgewater.status import read_status
from tests.kit.running_stack import Running
from tests.kit.wait import until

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


def modelled(rows):
    """Table -> its times and values."""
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


@pytest.mark.long
@pytest.mark.timeout(400)
def test_equal_to_the_model(tmp_path, seed) -> None:
    """Each result and each alarm once; each message at least once, under one id."""
    told, parts = tmp_path / "told.jsonl", ["worker", "worker-kinds", "alarms"] * 2
    for name, text in (("saw.py", FUNCTION), ("kinds.py", JOB), ("edgewater.toml", SETTINGS.format(told))):
        (tmp_path / name).write_text(text)
    files = [tmp_path / "saw.py", tmp_path / "kinds.py", "--config", tmp_path / "edgewater.toml"]
    up, killed = Running(tmp_path / "data", *files, "--mqtt-port", "0", "--device", "mill"), set()

    def status(part):
        return read_status(up.directory / "run", part) or {}

    def messages():
        return {one["id"]: one for one in map(json.loads, told.read_text().split("\n")[:-1])}.values()

    try:
        up.start()
        for part in random.Random(seed).sample(parts, len(parts)):
            before = up.rows()
            until(lambda: up.rows() > before + 10 and status(part).get("pid") not in {None, *killed}, 90, part)  # noqa: B023
            killed.add(pid := status(part)["pid"])
            os.kill(pid, signal.SIGKILL)
        (tmp_path / "enough").touch()
        here, differing = lake.open(up.directory), {}

        def equal():
            snapshot = here.snapshot()
            rows = snapshot.query("FROM readings ORDER BY ts").dicts()
            wanted = modelled(rows) | {"edgewater_alarms": [(row["ts"], 10.0) for row in rows if row["value"] == 10]}
            if not wanted.keys() <= {*snapshot.tables, *snapshot.saved}:
                return False
            sql = "SELECT COLUMNS('^(ts|since)$'), value FROM {} ORDER BY 1"
            found = {name: [tuple(row.values()) for row in snapshot.query(sql.format(name)).dicts()] for name in wanted}
            wanted["sent"] = len(rows), len(wanted["edgewater_alarms"])
            found["sent"] = (
                sum("row" in one for one in messages()),
                len({one["number"] for one in messages() if "event" in one}),
            )
            differing.clear()
            differing.update({name: (found[name], wanted[name]) for name in wanted if found[name] != wanted[name]})
            return not differing

        try:
            until(equal, 150, "all results", poll_s=1)
        finally:
            print(differing, up.said)
        assert max(Counter((one["number"], one["event"]) for one in messages() if "event" in one).values()) == 1
        assert up.interrupt() == 0
    finally:
        up.product.kill()
