"""Test that the states which a release has stored for `key=` steps continue."""

import os
import subprocess
import sys
from pathlib import Path

from stream_jobs.jobs.loader import load_job
from tests.support.data.keyed_steps import TOTALS, StepHarness, Totals, catch_up
from tests.support.services.released import released_environment, released_program

JOB = """
import pickle
from collections import Counter

from edgewater import Job

job = Job("old")


@job.step(stream="readings", table="plain", key="device", state={"n": 0, "since": None, "rows": [], "text": ""})
def plain(row, state):
    state["n"] += 1
    state["since"] = state["since"] or row["ts"]
    state["rows"].append((row["value"], {7: b"x"}))
    state["text"] += row["name"] * 300  # A large state has an entry of its own.
    return {"seen": f"{state['n']} {state['since']:%M} {state['rows'][0]} {len(state['text'])}"}


@job.step(stream="readings", table="counted", key="device", state={"names": Counter()})
def counted(row, state):
    state["names"][row["name"]] += 1
    return {"seen": repr(state["names"])}


@job.step(stream="readings", table="coded", key="device", state=[], codec=(pickle.dumps, pickle.loads))
def coded(row, state):
    state.append(row["name"])
    return {"seen": "".join(state)}
"""
RUN_AS_THE_RELEASE = """
from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from stream_jobs.jobs.loader import load_job

job = load_job("old.py")
with open_commits("lake") as lake:
    register_job(lake, job)
    engine = StepEngine(lake, SystemClock(), LocalRunner(job))
    while engine.step():
        pass
    engine.close()
    for step in engine.fields()["failing"]:
        print(step["last_error"])
"""
KILL_THE_RELEASE = """
import os

from edgewater.system.clock import SystemClock
from lake.commits import open_commits
from stream_jobs.engine.registration import register_job
from stream_jobs.engine.steps import feeding, step_share
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.keyed_steps import Totals

feeding.PART_ROWS = 8
step_share._BURST_BYTES = 1  # Only the first part gets a checkpoint.
job = Totals().job
lake = open_commits("lake")
register_job(lake, job)
engine = StepEngine(lake, SystemClock(), LocalRunner(job))
engine.step()
engine.step()
os._exit(0)
"""


def run_release(folder: Path, commit: str = "ce631682", program: str = RUN_AS_THE_RELEASE) -> str:
    environment = os.environ | released_environment(released_program(commit))
    command = [sys.executable, "-P", "-c", program]
    return subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_states_of_the_release_continue(tmp_path: Path) -> None:
    (tmp_path / "old.py").write_text(JOB)
    harness = StepHarness(tmp_path / "lake", now=10)
    with harness.lake:
        harness.send(1, 2, name="t")
        assert run_release(tmp_path) == ""

        # These steps fail if they get a row of the release again.
        guarded = JOB.replace("(row, state):\n", '(row, state):\n    assert row["name"] == "u"\n')
        (tmp_path / "new.py").write_text(guarded)
        harness.send(3, name="u")
        engine = harness.start(load_job(tmp_path / "new.py"))
        catch_up(engine)
        engine.close()
        assert engine.fields()["failing"] == []
        newest = [
            harness.column(f"SELECT seen FROM {table} ORDER BY ts")[-1] for table in ("plain", "counted", "coded")
        ]
        assert newest == ["3 01 [1.0, {7: b'x'}] 900", "Counter({'t': 2, 'u': 1})", "ttu"]


def test_step_that_the_release_left_at_a_kill_loses_and_repeats_no_result(tmp_path: Path) -> None:
    harness = StepHarness(tmp_path / "lake", now=60)
    with harness.lake:
        # Three keys have rows throughout, and the last has not begun at the kill.
        harness.commit([harness.make_rows(minute, device="abc"[minute % 3])[0] for minute in range(30)])
        harness.send(30, 31, device="d")
        run_release(tmp_path, "12f93add", KILL_THE_RELEASE)
        results_at_kill = len(harness.column(TOTALS))

        totals = Totals()
        catch_up(harness.start(totals.job))

        assert harness.column(TOTALS) == [*range(1, 11)] * 3 + [1, 2]
        assert len(totals.calls) == 32 - 8  # It continues from the checkpoint, which is behind the results.
        assert 8 < results_at_kill < 30
