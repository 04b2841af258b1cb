"""Tests for the backfill of a slow step: the size of its parts, and the progress that it shows."""

import time
from typing import Any

import pytest

from edgewater import Job
from edgewater.cli.main import main
from stream_jobs.engine.steps import checkpoint_budget, step_input
from stream_jobs.jobs.work_size import function_time
from tests.support.cases import as_extended
from tests.support.data.keyed_steps import StepHarness, catch_up, read_status


class SlowJob:
    """A step that takes `row_s` for a row on the harness's clock."""

    def __init__(
        self, harness: StepHarness, stream: str = "readings", *, stored: bool = False, has_results: bool = True
    ) -> None:
        self.job = Job("slow")
        self.row_s = 0.01
        self.rows = 0

        def score(row: Any, _state: Any = None) -> Any:
            self.rows += 1
            function_time.seconds += self.row_s
            harness.clock.advance(self.row_s)
            return {"ts": row["ts"], "device": row["device"], "total": 1} if has_results else None

        def score_batch(rows: Any) -> Any:
            return [score(row) for row in rows.to_pylist()]

        if stored:
            self.job.step(stream=stream, table="totals", stored=True)(score_batch)
        else:
            self.job.step(stream=stream, table="totals", key="device")(score)


def send(harness: StepHarness, devices: int, minutes: range, name: str = "t") -> None:
    harness.commit([row for n in range(devices) for row in harness.make_rows(*minutes, device=f"d{n}", name=name)])


def read_counts(harness: StepHarness) -> tuple[int, int] | None:
    counts = read_status(harness).progress.backfill
    return None if counts is None else (counts.done, counts.total)


@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("devices", [1, *as_extended(1000)], ids=["one device", "one time"])
def test_results_are_stored_after_every_few_seconds_of_work(harness: StepHarness, devices: int, stored: bool) -> None:
    send(harness, devices, range(1000 // devices))
    slow = SlowJob(harness, stored=stored)
    engine = harness.start(slow.job)
    while (before := slow.rows) < 1000:
        engine.step()
        assert 0 < (slow.rows - before) * slow.row_s <= 6
        assert harness.query("SELECT count(*), count(DISTINCT (device, ts)) FROM totals") == [(slow.rows, slow.rows)]


def test_large_part_ends_early_if_the_function_has_become_slow(harness: StepHarness) -> None:
    send(harness, 50, range(200))
    slow = SlowJob(harness)
    slow.row_s = 0.0
    engine = harness.start(slow.job)
    engine.step()
    engine.step()

    before = slow.rows
    slow.row_s = 0.01
    engine.step()
    assert slow.rows - before < 2500

    slow.row_s = 0.0
    catch_up(engine)
    assert harness.query("SELECT count(*), count(DISTINCT (device, ts)) FROM totals") == [(10_000, 10_000)]


@pytest.mark.parametrize("has_budget", [True, False], ids=["checkpoints", "no checkpoints"])
def test_total_over_wide_stays_right_after_a_kill(harness: StepHarness, monkeypatch: Any, has_budget: bool) -> None:
    monkeypatch.setattr(step_input, "_QUERY_ROWS_MAX", 700)
    if not has_budget:
        monkeypatch.setattr(checkpoint_budget, "_BURST_BYTES", 0)
    for name in ("t", "u"):
        send(harness, 10, range(100), name)
    slow = SlowJob(harness, "wide", has_results=False)
    engine = harness.start(slow.job)
    for _ in range(3):
        engine.step()
    assert read_counts(harness) == (slow.rows, 1000)

    engine = harness.start(slow.job)
    engine.step()
    done, total = read_counts(harness)
    before = slow.rows
    catch_up(engine)
    assert (done + slow.rows - before, total) == (1000, 1000)
    assert (slow.rows == 1000) == has_budget
    assert read_counts(harness) is None


def test_counts_of_two_processes_add_up_until_both_have_finished(harness: StepHarness) -> None:
    send(harness, 40, range(30))
    slow = SlowJob(harness)
    first, second = harness.start(slow.job), harness.start(slow.job)
    first.slots, second.slots = range(8), range(8, 16)
    for engine in (first, second, first, second):
        engine.step()
    catch_up(first)
    assert read_counts(harness) == (slow.rows, 1200)

    catch_up(second)
    catch_up(first)
    assert not any(harness.lake.snapshot().progress.read_progress("totals", slot).backfill for slot in range(16))


def test_jobs_list_estimates_the_time_only_while_the_backfill_advances(harness, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: harness.clock.time_us() * 1000)
    send(harness, 1, range(3000))
    engine = harness.start(SlowJob(harness).job)
    engine.step()
    engine.step()
    assert main(["jobs", "list", "--dir", str(tmp_path)]) == 0
    assert "10% of 3,000 rows, 27 s left" in capsys.readouterr().out

    harness.clock.advance(600)
    assert main(["jobs", "list", "--dir", str(tmp_path)]) == 0
    assert "10% of 3,000 rows  " in capsys.readouterr().out
