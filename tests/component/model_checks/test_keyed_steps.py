"""Compare stateful job steps over a lake with a simple model that processes every row once, in time order."""

import pickle
import random
from collections import defaultdict
from datetime import datetime, timedelta
from operator import itemgetter
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import lake
from edgewater import Job
from lake.commits import open_commits
from lake.maintenance.scheduler import Maintenance
from lake.snapshots.progress import SLOTS
from stream_jobs.engine.steps import checkpoint_budget, feeding
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.keyed_steps import (
    FIRST,
    StepHarness,
    build_changes_job,
    catch_up,
    compute_expected_results,
    parts,
    result,
    rows_of,
    start_steps,
    table_of,
)

CASES = [pytest.param(number, marks=() if number < 2 else pytest.mark.extended) for number in range(6)]


@pytest.mark.parametrize("seed", CASES)
def test_stateful_steps_match_the_model_despite_late_rows_restarts_and_compaction(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    job, rows = build_changes_job(), rows_of(chance, 60)
    with open_commits(tmp_path / "lake", create=True) as here:
        engine = start_steps(here, job)
        for part in parts(chance, rows):
            here.write({"readings": part})
            event = chance.random()
            if event < 0.6:
                catch_up(engine)
            elif event < 0.7:
                engine.close()
                engine = start_steps(here, job)
            elif event < 0.8:
                engine = start_steps(here, job)
            elif event < 0.9:
                maintenance = Maintenance(here)
                while maintenance.step() is not None:
                    pass
        catch_up(engine)
    with lake.open(tmp_path / "lake") as opened:
        found = opened.query("SELECT * FROM changes").dicts()
        letters = opened.query("SELECT count(*) AS n FROM dead_letters").dicts()[0]["n"]
    assert sorted(map(result, found)) == compute_expected_results(job, rows)
    assert letters == len([row for row in rows if row["value"] == 13])


@pytest.mark.parametrize("case", CASES)
def test_keys_that_finish_in_different_parts_match_the_model_despite_deletes_and_kills(
    tmp_path: Path, seed: int, case: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance, harness, job = random.Random(f"{seed} {case}"), StepHarness(tmp_path), build_changes_job()
    monkeypatch.setattr(feeding, "PART_ROWS", chance.choice([3, 6]))
    monkeypatch.setattr(checkpoint_budget, "_BURST_BYTES", chance.choice([1, 1_000_000]))
    rows = rows_of(chance, 20)
    for number, row in enumerate(rows):
        row["name"] = f"n{number // 12}"  # Keys come and go.

    engine = harness.start(job)
    for start in range(0, len(rows), 15):
        harness.commit(rows[start : start + 15])
        for _ in range(3):
            for _ in range(chance.choice([0, 1, 2])):
                engine.step()
            event = chance.random()
            if event < 0.25:
                harness.delete(f"seq % 7 = {chance.randrange(7)}")
            elif event < 0.45:
                engine.close()
            elif event < 0.7:
                engine = harness.start(job)
    catch_up(engine)

    snapshot = harness.lake.snapshot()
    found = snapshot.query("FROM changes").dicts() if "changes" in snapshot.tables else []
    assert sorted(map(result, found)) == compute_expected_results(job, snapshot.query("FROM readings").dicts())


def test_two_processes_of_one_job_count_no_row_twice(tmp_path: Path) -> None:
    job, rows = build_changes_job(), rows_of(random.Random(1), 20)
    with open_commits(tmp_path / "lake", create=True) as here, open_commits(tmp_path / "lake") as there:
        one, other = start_steps(here, job), start_steps(there, job)
        for part in parts(random.Random(2), rows):
            here.write({"readings": part})
            for engine in (one, other):
                catch_up(engine)
    with lake.open(tmp_path / "lake") as opened:
        assert sorted(map(result, opened.query("FROM changes").dicts())) == compute_expected_results(job, rows)


def test_late_row_at_the_time_of_a_saved_state_replays_from_the_previous_state(tmp_path):
    job, origin = build_changes_job(), {"device": "a", "epoch": 1, "row": 0, "name": "t"}
    times = [FIRST + timedelta(minutes=minutes) for minutes in (0, 2, 4, 2)]
    rows = [{"ts": ts, "seq": seq, "value": float(seq), **origin} for seq, ts in enumerate(times, 1)]
    with open_commits(tmp_path, create=True) as here:
        engine = start_steps(here, job)
        for part in (rows[:3], rows[3:]):
            here.write({"readings": table_of(part)})
            catch_up(engine)
        assert sorted(map(result, here.snapshot().query("FROM changes").dicts())) == compute_expected_results(job, rows)


IDLE = timedelta(minutes=7)


def add(row: Any, state: Any) -> Any:
    state["seen"].append(row["value"])
    if row["value"] == 13:
        raise ValueError("13")
    return {"n": len(state["seen"]), "sum": sum(at * value for at, value in enumerate(state["seen"], 1))}


def close_session(row: Any, state: Any) -> Any:
    state["seen"].append(0.5)
    return {"n": -len(state["seen"]), "sum": 0.0, "name": "closed"}


def loop_over(rows: list[dict[str, Any]], key: tuple[str, ...], watermark: datetime) -> list[tuple[Any, ...]]:
    """Return the results of `add` and `close_session`, as (row_ts, n, sum)."""
    by_key, found = defaultdict(list), []
    for row in sorted(rows, key=itemgetter("ts", "device", "seq", "row")):
        by_key[itemgetter(*key)(row)].append(row)
    for own in by_key.values():
        state = {"seen": []}
        for row, following in zip(own, [*(row["ts"] for row in own[1:]), watermark], strict=True):
            if row["value"] != 13:
                found.append((row["ts"], *add(row, state).values()))
            if following > row["ts"] + IDLE:
                found.append((row["ts"] + IDLE, close_session(row, state)["n"], 0.0))
    return sorted(found)


@pytest.mark.parametrize("case", CASES)
def test_sessions_match_a_loop_despite_deletes_power_losses_kills_and_rebalances(
    tmp_path: Path, seed: int, case: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance, harness = random.Random(f"{seed} {case}"), StepHarness(tmp_path)
    key, job = [("device", "name"), ("name",)][case % 2], Job("sessions")
    job.sql("positive", "SELECT * FROM readings WHERE value > 0")
    job.step(
        stream=chance.choice(["readings", "positive"]), table="sessions", key=key, state={"seen": []},
        idle=IDLE, on_idle=close_session, codec=(pickle.dumps, pickle.loads) if case % 3 == 0 else None,
    )(add)  # fmt: skip
    monkeypatch.setattr(feeding, "PART_ROWS", chance.choice([4, 1000]))
    monkeypatch.setattr(checkpoint_budget, "_BURST_BYTES", chance.choice([1, 1_000_000]))
    if case % 4 in (1, 2):  # A function so slow that each part ends after its first key.
        monkeypatch.setattr(feeding, "_FIRST_REQUEST_ROWS_MAX", 1)
        monkeypatch.setattr(feeding, "WorkSize", lambda: Mock(rows=1000, target_s=0.0))
    now, owned = 0, [range(SLOTS), range(0)]

    def start(slots: range) -> StepEngine:
        engine = harness.start(job, watermark=lambda _: FIRST + timedelta(minutes=now))
        engine.slots = slots
        return engine

    harness.send(0)
    engines = [*map(start, owned)]
    for _ in range(25):
        now += (minutes := chance.choice([0, 0, 1, 3, 10]))
        harness.clock.advance(60 * minutes)
        times = [now - chance.choice([0, 0, 0, 0, 1, 5, 30]) for _ in range(chance.randint(1, 3))]
        values = {"device": chance.choice("abc"), "name": chance.choice("tu"), "value": chance.choice([1.0, 2.0, 13.0])}
        chance.choice([harness.hold, harness.hold, harness.commit])(harness.make_rows(*times, **values))
        for engine in engines:
            for _ in range(chance.choice([0, 1, 1, 3])):
                engine.step()
        event = chance.random()
        if event < 0.15:
            harness.delete(f"seq % 7 = {chance.randrange(7)}")
        elif event < 0.3:
            harness.lose_held_rows()
        elif event < 0.4:
            border = chance.randrange(SLOTS)
            engines[0].slots, engines[1].slots = owned = [range(border), range(border, SLOTS)]
        if chance.random() < 0.25:
            engines = [*map(start, owned)]
    for engine in engines * 2:
        catch_up(engine)
    rows = harness.lake.snapshot().query("FROM readings").dicts()
    found = sorted(harness.query("SELECT row_ts, n, sum FROM sessions"))
    assert found == loop_over(rows, key, FIRST + timedelta(minutes=now))
    letters = sorted(harness.query("SELECT row_ts, device, seq FROM dead_letters"))
    assert letters == sorted((row["ts"], row["device"], row["seq"]) for row in rows if row["value"] == 13)
