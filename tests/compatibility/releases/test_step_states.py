"""Test that the states which a release has stored for `key=` steps continue."""

import os
import subprocess
import sys
from pathlib import Path

from stream_jobs.jobs.loader import load_job
from tests.support.data.keyed_steps import StepHarness, catch_up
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


def run_release(folder: Path) -> str:
    environment = os.environ | released_environment(released_program("ce631682"))
    command = [sys.executable, "-P", "-c", RUN_AS_THE_RELEASE]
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
