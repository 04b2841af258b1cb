"""The queue of idle keys equals a scan of all keys, and a pass without rows looks at none."""

import pickle
import random
import sys
from typing import Any

from stream_jobs.engine.steps.history import Checkpoint, History
from stream_jobs.engine.steps.idle_keys import IdleKeys
from stream_jobs.engine.steps.shared_reads import AGE_MAX_S
from stream_jobs.engine.steps.step_engine import StepEngine
from tests.support.data.keyed_steps import FIRST, StepHarness, Totals, catch_up


def test_due_keys_equal_a_scan_despite_rewinds_deletions_and_a_watermark_that_goes_back(seed: int) -> None:
    chance = random.Random(seed)
    histories: dict[str, History] = {}
    queue = IdleKeys(histories, 10)
    for now in range(2000):
        key = chance.choice("abcdefgh")
        row_us = now - chance.choice([0, 0, 5, 30])
        histories[key] = History(0, None, [Checkpoint(row_us, row_us + chance.choice([0, 0, 10]), row_us, 1, 0)])
        queue.update([key])
        if chance.random() < 0.1:
            del histories[key]

        watermark_us = now - chance.choice([0, 0, 20])
        due = queue.pop_due(watermark_us)
        heads = {key: history.checkpoints[-1] for key, history in histories.items()}
        assert sorted(due) == sorted(key for key, head in heads.items() if head.row_us == head.last < watermark_us - 10)
        queue.update(due)


def count_lines_of_a_pass(engine: StepEngine) -> int:
    lines = 0

    def trace(frame: Any, _event: str, _argument: Any) -> Any:
        nonlocal lines
        lines += frame.f_globals.get("__name__", "").startswith("stream_jobs.")
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        engine.step()
    finally:
        sys.settrace(previous)
    return lines


def test_a_pass_without_rows_runs_the_same_lines_for_any_number_of_keys(harness: StepHarness) -> None:
    totals = Totals(
        idle="1 hour", on_idle=lambda _row, _state: None, forget="2 hours", codec=(pickle.dumps, pickle.loads)
    )
    engine = harness.start(totals.job, watermark=lambda _: FIRST, retention_s={"readings": 86_400})
    lines = []
    for minute, keys in enumerate((1, 2, 200)):
        harness.commit([harness.make_rows(minute, device=f"d{key}")[0] for key in range(keys)])
        catch_up(engine)
        harness.clock.advance(AGE_MAX_S + 1)
        catch_up(engine)  # This drops the shared reads.
        lines.append(count_lines_of_a_pass(engine))
    assert lines[1] == lines[2] > 0
