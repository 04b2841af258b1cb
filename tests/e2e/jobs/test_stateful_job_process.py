"""Test the process of a stateful job, which reads its input from the lake and does not need the log."""

import random
import subprocess
from pathlib import Path

import pytest

import lake
from lake.commits import open_commits
from stream_jobs.jobs.loader import load_job
from tests.support.data.keyed_steps import (
    FIRST,
    catch_up,
    compute_expected_results,
    parts,
    result,
    rows_of,
    start_steps,
    table_of,
)
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.wait import until

JOB = """
from edgewater import Job

job = Job("changes")

job.sql("counts", "SELECT device, count(*) AS n FROM changes GROUP BY ALL")

@job.step(stream="readings", table="changes", key=("device", "name"), state={"last": None, "rows": 0})
def changes(row, state):
    state["rows"] += 1
    last, state["last"] = state["last"], row["value"]
    return None if None in (last, row["value"]) else {"by": row["value"] - last, "number": state["rows"]}
"""


def no_log() -> tuple[str, str]:
    return "--bootstrap-servers", f"127.0.0.1:{free_port()}"


def test_stateful_job_writes_each_result_once_despite_repeated_kills_and_late_rows(tmp_path: Path) -> None:
    chance = random.Random(4)
    file, place = tmp_path / "changes.py", tmp_path / "lake"
    file.write_text(JOB)
    rows = rows_of(chance, 150)
    command = edgewater(
        "worker", "run", "--job", file, "--lake", place, "--name", "job", "--run-dir", tmp_path / "run", *no_log()
    )
    with open_commits(place, create=True) as here, Product(tmp_path / "run", "job", command) as worker:
        for number, part in enumerate(parts(chance, rows)):
            here.write({"readings": part})
            if number % 5 == 4:
                until(lambda: worker.status() is not None, what="the job's first status")
                worker.kill()
                worker.start()
        wanted = compute_expected_results(load_job(file), rows)

        def landed() -> bool:
            with lake.open(place) as opened:
                snapshot = opened.snapshot()
                return "changes" in snapshot.tables and snapshot.rows("changes") == len(wanted)

        until(landed, what="all results")
        until(lambda: (worker.status() or {}).get("keys") == 9, what="all keys in the status")
    with lake.open(place) as opened:
        assert sorted(map(result, opened.query("FROM changes").dicts())) == wanted
        assert sum(row["n"] for row in opened.query("FROM counts").dicts()) == len(wanted)


RUNAWAY = """
import time
from edgewater import Job

job = Job("runaway")

@job.step(stream="readings", table="counts", key="device", state={"rows": 0})
def counts(row, state):
    state["rows"] += 1
    eaten = []
    while row["name"] != "well":
        try:
            eaten.append(b"x" * (1_000_000 if row["name"] == "eats" else 0))
            time.sleep(0.01)
        except Exception:
            pass
    return state
"""


@pytest.mark.extended
def test_row_that_exceeds_the_step_time_or_memory_limit_is_a_dead_letter_and_leaves_state_unchanged(
    tmp_path: Path,
) -> None:
    file, place = tmp_path / "runaway.py", tmp_path / "lake"
    file.write_text(RUNAWAY)
    names = enumerate(("well", "loops", "eats", "well"))
    rows = [{"ts": FIRST, "device": "a", "epoch": 1, "seq": 1, "row": row, "name": name} for row, name in names]
    with open_commits(place, create=True) as here:
        here.write({"readings": table_of(rows)})
    limits = ("--step-timeout-s", "4", "--step-memory-bytes-max", "20000000")
    with Product(
        tmp_path / "run", "job", edgewater("worker", "run", "--job", file, "--lake", place, *limits, *no_log())
    ):
        until(lambda: "counts" in here.snapshot().tables, what="results")
    assert here.snapshot().query("SELECT rows FROM counts").dicts() == [{"rows": 1}, {"rows": 2}]
    loops, eats = here.snapshot().query("SELECT reason FROM dead_letters").dicts()
    assert "ran for more than 4 s" in loops["reason"]
    assert "Traceback" in loops["reason"]
    assert "took more than 20,000,000 bytes" in eats["reason"]


def test_replay_beside_the_running_job_processes_its_failed_rows(tmp_path: Path) -> None:
    file, fixed, place = tmp_path / "changes.py", tmp_path / "fixed.py", tmp_path / "lake"
    file.write_text(JOB.replace('state["rows"] += 1', 'state["rows"] += 1; assert row["value"] != 13'))
    fixed.write_text(JOB)
    rows = rows_of(random.Random(4), 30)
    failing = sum(row["value"] == 13 for row in rows)
    assert failing
    command = edgewater("worker", "run", "--job", file, "--lake", place, "--name", "job", *no_log())
    with open_commits(place, create=True) as here:
        here.write({"readings": table_of(rows)})
    with Product(tmp_path / "run", "job", [*command, "--run-dir", str(tmp_path / "run")]), lake.open(place) as opened:
        until(lambda: len(opened.query("FROM dead_letters").dicts()) == failing, what="the dead letters")
        replay = edgewater("dead-letters", "replay", "--job", "changes", "--jobs", fixed, "--dir", place)
        subprocess.run(replay, check=True)
        assert opened.query("FROM dead_letters").dicts() == []
        assert sorted(map(result, opened.query("FROM changes").dicts())) == compute_expected_results(
            load_job(fixed), rows
        )


def test_restart_with_another_key_and_a_mistake_keeps_the_results_and_reports_it(tmp_path: Path) -> None:
    file, place = tmp_path / "changes.py", tmp_path / "lake"
    file.write_text(JOB)
    with open_commits(place, create=True) as here:
        here.write({"readings": table_of(rows_of(random.Random(4), 30))})
        catch_up(start_steps(here, load_job(file)))
    before = here.snapshot().query("FROM changes").dicts()
    assert before

    file.write_text(JOB.replace('("device", "name")', '"device"').replace('row["value"]', 'row["typo"]'))
    options = ("--dir", place, "--name", "job", "--run-dir", tmp_path / "run", *no_log())
    with Product(tmp_path / "run", "job", edgewater("jobs", "run", file, *options)) as job:
        until(lambda: "nothing was replaced" in str((job.status() or {}).get("failing")), what="the refusal")
    assert sorted(map(result, here.snapshot().query("FROM changes").dicts())) == sorted(map(result, before))
