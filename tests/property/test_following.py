"""Compare stateful job steps over a lake with a simple model that processes every row once, in time order."""

from __future__ import annotations

import contextlib
import math
import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import lake
from edgewater import Job
from edgewater.errors import RetryError
from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from lake.tables.schema import READINGS
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN
from stream_jobs.stateful.runner import Follower

FIRST = datetime(2026, 1, 1, tzinfo=UTC)


def made_job() -> Job:
    """Of each device and name: how its value changed, and each third row; one value is not taken."""
    job = Job("changes")

    @job.step(stream="readings", table="changes", key=("device", "name"), state={"last": None, "rows": 0})
    def changes(row: Any, state: Any) -> Any:
        state["rows"] += 1
        if row["value"] == 13:
            raise ValueError("13")
        if row["value"] is None:
            return None
        last, state["last"] = state["last"], row["value"]
        found = [] if last is None else [{"by": row["value"] - last, "number": state["rows"]}]
        return found * (2 if state["rows"] % 3 == 0 else 1)

    return job


def rows_of(chance: random.Random, count: int) -> list[dict[str, Any]]:
    """Readings of three devices, each in the order of its seqs; their times are about in that order, with ties.
    Some have no name, no value, or NaN."""
    seqs = dict.fromkeys("abc", 0)
    rows = []
    for number in range(count):
        device = chance.choice("abc")
        seqs[device] += 1
        late_s = chance.choice((0, 0, 0, 0, 0, 30, 200))
        rows += [
            {
                "ts": FIRST + timedelta(seconds=10 * number - late_s), "device": device, "epoch": 1,
                "seq": seqs[device], "row": row, "name": chance.choice(("t", "t", "u", "u", None)),
                "value": chance.choice((9.0, 10.0, 11.0, 12.0, 13.0, 14.0, 15.0, 16.0, math.nan, None)),
            }
            for row in range(chance.randrange(1, 4))
        ]  # fmt: skip
    return rows


def expected(job: Job, rows: list[dict[str, Any]]) -> list[str]:
    """By the model."""
    (step,) = job.stateful_steps
    states, found = {}, []
    for row in sorted(rows, key=lambda row: tuple(row[name] for name in ("ts", "device", "epoch", "seq", "row"))):
        state = dict(states.get((row["device"], row["name"]), step.state))
        with contextlib.suppress(ValueError):
            given = step.function(row, state) or []
            states[row["device"], row["name"]] = state
            found += [
                {**row, **one, ROW_TS_COLUMN: row["ts"]} for one in ([given] if isinstance(given, dict) else given)
            ]
    return sorted(map(result, found))


def result(row: dict[str, Any]) -> str:
    """What tells a result; as text, in which NaN equals itself."""
    return " ".join(str(row.get(name)) for name in ("ts", "device", "name", "by", "number", ROW_TS_COLUMN))


def table_of(rows: list[dict[str, Any]]) -> pa.Table:
    """As the default job writes them."""
    return pa.Table.from_pylist([dict.fromkeys(READINGS.names) | row for row in rows], READINGS)


def parts(chance: random.Random, rows: list[dict[str, Any]]) -> Iterator[pa.Table]:
    """`rows` in transactions of some batches each, or none; a batch comes as a whole."""
    at = 0
    while at < len(rows):
        after = min(len(rows), at + chance.randrange(12))
        while after < len(rows) and rows[after]["row"]:
            after += 1
        yield table_of(rows[at:after])
        at = after


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_stateful_steps_match_the_model_despite_late_rows_restarts_and_compaction(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    job, rows = made_job(), rows_of(chance, 60)
    with open_commits(tmp_path / "lake", create=True) as here:
        follower = Follower(here, job, SystemClock())
        for part in parts(chance, rows):
            here.write({"readings": part})
            event = chance.random()
            if event < 0.6:
                follower.look()
            elif event < 0.7:
                follower.close()
                follower = Follower(here, job, SystemClock())
            elif event < 0.8:
                follower = Follower(here, job, SystemClock())
            elif event < 0.9:
                maintenance = here.maintenance()
                while maintenance.step() is not None:
                    pass
        follower.look()
    with lake.open(tmp_path / "lake") as opened:
        found = opened.query("SELECT * FROM changes").dicts()
        letters = opened.query("SELECT count(*) AS n FROM dead_letters").dicts()[0]["n"]
    assert sorted(map(result, found)) == expected(job, rows)
    assert letters == len([row for row in rows if row["value"] == 13])


@pytest.mark.slow
def test_two_processes_of_one_job_count_no_row_twice(tmp_path: Path) -> None:
    job, rows = made_job(), rows_of(random.Random(1), 20)
    with open_commits(tmp_path / "lake", create=True) as here, open_commits(tmp_path / "lake") as there:
        one, other = Follower(here, job, SystemClock()), Follower(there, job, SystemClock())
        for part in parts(random.Random(2), rows):
            here.write({"readings": part})
            for follower in (one, other):
                try:
                    follower.look()
                except RetryError:
                    follower.look()
    with lake.open(tmp_path / "lake") as opened:
        assert sorted(map(result, opened.query("FROM changes").dicts())) == expected(job, rows)


def test_late_row_at_the_time_of_a_saved_state_replays_from_the_previous_state(tmp_path):
    job, origin = made_job(), {"device": "a", "epoch": 1, "row": 0, "name": "t"}
    times = [FIRST + timedelta(minutes=minutes) for minutes in (0, 2, 4, 2)]
    rows = [{"ts": ts, "seq": seq, "value": float(seq), **origin} for seq, ts in enumerate(times, 1)]
    with open_commits(tmp_path, create=True) as here:
        follower = Follower(here, job, SystemClock())
        for part in (rows[:3], rows[3:]):
            here.write({"readings": table_of(part)})
            follower.look()
        assert sorted(map(result, here.snapshot().query("FROM changes").dicts())) == expected(job, rows)
