"""Tests for `edgewater jobs rerun`, which backfills a changed job while the live job runs."""

from datetime import timedelta
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.errors import StopError
from edgewater.protocol.time_units import datetime_to_us
from edgewater.system.clock import ManualClock
from lake.commits import open_commits
from stream_jobs.engine.steps import feeding, rerun
from stream_jobs.engine.steps.local_runner import LocalRunner
from stream_jobs.engine.steps.rerun import Rerun
from stream_jobs.jobs.loader import load_job
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import FIRST, StepHarness, catch_up, expire, start_steps, table_of

JOB = """
from edgewater import Job
job = Job("sums")
@job.step(stream="readings", table="sums", key="device", state={"sum": 0})
def sums(row, state):
    state["sum"] += STEP
    return RESULT
"""
STORED_JOB = """
from edgewater import Job
job = Job("scores")
@job.step(stream="readings", table="scores", stored=True)
def score(rows):
    for row in rows.to_pylist():
        day = row["row"]
        yield from ({"ts": row["ts"], "device": row["device"], "score": score} for score in SCORES)
"""


class World:
    """A job that has counted the rows of three days, and whose file has since been changed to count in tens."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.file, self.seq = folder, folder / "sums.py", 0
        self.clock = ManualClock(datetime_to_us(FIRST + timedelta(5)))
        self.lake = open_commits(folder, create=True, clock=self.clock)
        self.change(1)
        self.send(0)
        self.send(1, 2)
        self.change(10)
        self.lake.close()

    def change(self, step, result="state"):
        self.file.write_text(JOB.replace("STEP", str(step)).replace("RESULT", result))
        self.job = load_job(self.file)
        self.engine = start_steps(self.lake, self.job, self.clock)

    def send(self, *days, device="a", is_running=True):
        self.seq += 1
        rows = [{"ts": FIRST + timedelta(n), "device": device, "epoch": 1, "seq": self.seq, "row": n} for n in days]
        # Old rows that had just been received would delay the first freeze.
        self.lake.write({"readings": table_of([row | {"received_at": row["ts"]} for row in rows])})
        if is_running:
            catch_up(self.engine)

    def past(self, since=None, version="1"):
        return Rerun(self.lake, LocalRunner(self.job), version, self.folder / "notes", since, self.clock)

    def column(self, sql="SELECT sum FROM sums ORDER BY device, ts"):
        return self.lake.snapshot().query(sql).arrow()[0].to_pylist()


@pytest.fixture
def world(tmp_path: Path) -> World:
    return World(tmp_path)


def test_diff_changes_nothing_and_from_limits_the_backfill(world, capsys) -> None:
    command = ["jobs", "rerun", str(world.file), "--dir", str(world.folder), "--from", "2026-01-02"]
    assert main([*command, "--diff"]) == 0
    assert capsys.readouterr().out.startswith("sums: 2 rows removed, 2 added\n")
    assert world.column() == [1, 2, 3]
    assert main(command) == 0
    world.send(3)
    assert world.column() == [1, 20, 30, 40]


@pytest.mark.parametrize(("since", "first"), [(None, 10), (FIRST + timedelta(1), 1)])
def test_rows_that_arrive_during_a_backfill_count_once(world, since, first) -> None:
    past = world.past(since)
    past.compute()
    world.send(3)
    world.send(0, 3, device="b")
    past.commit()
    world.send(4)
    assert world.column() == [first, 20, 30, 40, 50, 10, 20]


@pytest.mark.parametrize("is_resumed", [False, True])
def test_results_of_rows_that_arrive_during_a_backfill_are_not_reported_as_changes(world, is_resumed) -> None:
    world.change(10, "state if row['row'] < 4 else 1 / 0")
    past = world.past()
    past.compute()
    world.send(3, 4)
    world.send(0, 4, device="b")
    assert world.column("SELECT count(*) FROM dead_letters") == [2]
    if is_resumed:
        past = world.past()
        past.compute()

    ((_, differences),) = past.iter_changes()
    (difference,) = differences
    assert (difference.removed["sum"].to_pylist(), difference.added["sum"].to_pylist()) == ([1, 2, 3], [10, 20, 30])
    assert past.compare_letters() == rerun.LetterChanges()


def test_rows_before_from_that_the_job_has_not_read_get_their_results(world) -> None:
    world.send(0, 3, device="b", is_running=False)
    past = world.past(FIRST + timedelta(2))
    past.compute()
    past.commit()
    world.send(4, device="b")
    assert world.column() == [1, 2, 30, 10, 20, 30]


def test_late_row_before_from_that_the_job_has_not_read_gets_its_result(world) -> None:
    world.change(1)
    world.send(-2, 0, 2, device="b")
    world.change(10)
    world.send(-1, device="b", is_running=False)
    past = world.past(FIRST + timedelta(2))
    past.compute()
    past.commit()
    assert world.column("SELECT sum FROM sums WHERE device = 'a' ORDER BY ts") == [1, 2, 30]
    assert world.column("SELECT sum FROM sums WHERE device = 'b' ORDER BY ts")[1:] == [20, 30, 40]


def test_interrupted_backfill_resumes_only_for_the_same_job_version(world, monkeypatch) -> None:

    def interrupt(_):
        raise KeyboardInterrupt

    monkeypatch.setattr(feeding, "PART_ROWS", 2)
    with pytest.raises(KeyboardInterrupt):
        world.past().compute(interrupt)
    with (world.folder / "notes").open("ab") as notes:
        notes.write(b"\0\0\0\x09torn...")
    past, told = world.past(), []
    past.compute(told.append)
    past.commit()
    assert (told, world.column()) == ([3], [10, 20, 30])
    assert (world.past().rows, world.past(version="2").rows) == (3, 0)


def test_results_of_expired_rows_survive_a_rewind_and_a_backfill(world) -> None:
    for _ in range(2):  # Retention first records its age, and then waits for the job.
        expire(world.lake, timedelta(days=4, hours=18))
        catch_up(world.engine)
    assert world.column("SELECT count(*) FROM readings") == [2]
    world.send(1)
    assert world.column("SELECT sum FROM sums ORDER BY 1") == [1, 11, 21, 31]
    world.change(100)
    past = world.past()
    past.compute()
    past.commit()
    world.send(4)
    assert world.column("SELECT sum FROM sums ORDER BY 1") == [1, 101, 201, 301, 401]


def test_job_that_keeps_committing_is_paused_until_the_backfill_is_committed(world, monkeypatch) -> None:
    past, days, commit = world.past(), iter(range(3, 100)), rerun.commit_replacements

    def commit_after_the_job(*arguments):
        world.send(next(days))
        return commit(*arguments)

    past.compute()
    monkeypatch.setattr(rerun, "commit_replacements", commit_after_the_job)
    past.commit()
    catch_up(world.engine)
    assert world.column() == [10, 20, 30, 40, 50]


def test_results_may_add_columns_and_incompatible_ones_become_dead_letters(world) -> None:
    world.change(1, '[{"sum": 4}, {"sum": 5, "note": "kept"}, {"sum": "many"}]')
    world.send(3)
    assert world.column("SELECT note FROM sums WHERE sum > 3 ORDER BY sum") == [None, "kept"]
    (reason,) = world.column("SELECT reason FROM dead_letters")
    assert reason.startswith("table sums does not take this result")


def test_rerun_whose_journal_another_has_replaced_changes_nothing(world) -> None:
    past = world.past()
    past.compute()
    world.past(version="2").compute()

    with pytest.raises(StopError, match="another rerun of this job"):
        past.commit()
    assert world.column() == [1, 2, 3]


def edit_stored_step(world: World, old_scores: str, new_scores: str, days: int = 6) -> list[str]:
    """Run a stored step on a row for each day, edit its file, and return the arguments that name it and the lake."""
    file = world.folder / "scores.py"
    file.write_text(STORED_JOB.replace("SCORES", old_scores))
    world.engine = start_steps(world.lake, load_job(file), world.clock)
    world.send(*range(3, days))
    world.lake.close()

    file.write_text(STORED_JOB.replace("SCORES", new_scores))
    return [str(file), "--dir", str(world.folder)]


@pytest.mark.parametrize(
    ("scores", "summary", "expected"),
    [
        ("[day + 0.5 if day in (1, 4) else day]", "2 rows removed, 2 added", [0, 1.5, 2, 3, 4.5, 5]),
        ("[day] * (3 if day == 4 else 1)", "0 rows removed, 2 added", [0, 1, 2, 3, 4, 4, 4, 5]),
        *as_extended(("[]", "6 rows removed, 0 added", [])),
    ],
)
def test_stored_step_is_compared_and_replaced_period_by_period(world, capsys, monkeypatch, scores, summary, expected):
    command = ["jobs", "rerun", *edit_stored_step(world, "[day]", scores)]
    monkeypatch.setattr(feeding, "PART_ROWS", 3)
    monkeypatch.setattr(rerun, "_PERIOD_ROWS", 1)
    before = world.lake.snapshot().transaction

    assert main(command) == 0
    assert capsys.readouterr().out.startswith(f"scores: {summary}\n")
    assert world.column("SELECT score FROM scores ORDER BY ts") == expected

    changes = world.lake.snapshot().journal.find_changes("scores", before)  # Tables that read this one follow these.
    assert any(span.start <= datetime_to_us(FIRST + timedelta(4)) < span.end for span in changes)


def test_rerun_of_a_stored_step_that_fails_for_everything_keeps_the_results(world, capsys) -> None:
    assert main(["jobs", "rerun", *edit_stored_step(world, "[day]", "[typo]", days=40)]) != 0
    assert "NameError: name 'typo' is not defined" in capsys.readouterr().err
    assert world.column("SELECT score FROM scores ORDER BY ts") == [*range(40)]


def test_dead_letter_of_a_stored_step_is_replayed(world) -> None:
    arguments = edit_stored_step(world, "[day // (day != 4)]", "[day]")
    assert world.column("SELECT count(*) FROM dead_letters") == [1]

    assert main(["dead-letters", "replay", "--job", "scores", "--jobs", *arguments]) == 0
    assert world.column("SELECT score FROM scores ORDER BY ts") == [*range(6)]
    assert world.column("SELECT count(*) FROM dead_letters") == [0]


def test_progress_bar_over_wide_has_the_total_from_the_start(tmp_path, monkeypatch, capsys) -> None:
    file = tmp_path / "sums.py"
    file.write_text(JOB.replace("STEP", "1").replace("RESULT", "state").replace('"readings"', '"wide"'))
    harness = StepHarness(tmp_path)
    with harness.lake:
        for name in ("t", "u"):
            harness.send(*range(400), name=name)

    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert main(["jobs", "rerun", str(file), "--dir", str(tmp_path)]) == 0
    assert "25% of 400 rows" in capsys.readouterr().err


def test_rerun_creates_the_table_and_a_later_part_of_another_type_is_a_dead_letter(world, monkeypatch) -> None:
    arguments = edit_stored_step(world, "[]", "[day if day < 4 else 'many']")
    monkeypatch.setattr(feeding, "PART_ROWS", 1)

    assert main(["jobs", "rerun", *arguments]) == 0
    assert world.column("SELECT score FROM scores ORDER BY ts") == [0, 1, 2, 3]
    assert world.column("SELECT count(*) FROM dead_letters") == [2]
