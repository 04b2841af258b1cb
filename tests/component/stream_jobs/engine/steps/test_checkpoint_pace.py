"""Test that checkpoints keep up with many keys, although their budget of bytes is used up."""

import pytest

from stream_jobs.engine.steps import checkpoint_budget
from tests.support.data.keyed_steps import Totals, catch_up

SCALE = 1000
"""One row stands for this many. The budget and the limit of unsaved rows shrink alike."""
ROWS_PER_MINUTE = 1000 * 60 // SCALE


@pytest.mark.parametrize("keys", [10**6, 400], ids=["new", "returning"])
def test_crash_at_1000_keys_a_second_replays_at_most_five_minutes(harness, monkeypatch, keys):
    for name in ("CHECKPOINT_BYTES_PER_DAY", "_BURST_BYTES", "_COMMIT_BYTES", "_UNSAVED_ROWS_MAX"):
        monkeypatch.setattr(checkpoint_budget, name, getattr(checkpoint_budget, name) // SCALE)
    totals = Totals()
    engine = harness.start(totals.job)
    numbers = range(11 * ROWS_PER_MINUTE)
    rows = [harness.make_rows(number / ROWS_PER_MINUTE, device=f"d{number % keys}")[0] for number in numbers]
    for start in numbers[::ROWS_PER_MINUTE]:
        harness.clock.advance(60)
        harness.commit(rows[start : start + ROWS_PER_MINUTE])
        catch_up(engine)

    totals.calls.clear()
    catch_up(harness.start(totals.job))

    assert len(totals.calls) <= 5 * ROWS_PER_MINUTE
    assert harness.column("SELECT total FROM totals ORDER BY ts") == [number // keys + 1 for number in numbers]
