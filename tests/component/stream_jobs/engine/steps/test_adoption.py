"""Test continuing from the state of an earlier release. tests/compatibility/releases has a real sample."""

from datetime import timedelta
from pathlib import Path

import msgspec
import pyarrow as pa

from stream_jobs.jobs.state_store import StateStore
from tests.support.data.keyed_steps import FIRST, TOTALS, StepHarness, Totals, catch_up, read_status


def run_as_before(folder: Path, device_of_results: str = "a") -> StepHarness:
    """Return a lake in which the earlier release has totaled the rows of minutes 0, 2 and 4."""
    harness = StepHarness(folder, now=60)
    harness.send(0, 2, 4)
    times = [FIRST + timedelta(minutes=minute) for minute in (0, 2, 4)]
    results = pa.table({"ts": times, "device": [device_of_results] * 3, "total": [1.0, 2.0, 3.0], "row_ts": times})
    position = [times[-1], (True, "a"), (True, 1), (True, 1), (True, 2)]
    entries = {'key ["a"]': [position, {"total": 3.0}], 'seq ["a",1]': 1}
    store = StateStore(harness.lake, "meter")
    store.load()
    store.commit({"totals": results}, {"total": {name: msgspec.msgpack.encode(item) for name, item in entries.items()}})
    return harness


def test_only_unread_rows_are_given_and_a_late_row_replays_the_key(tmp_path: Path) -> None:
    harness, totals = run_as_before(tmp_path), Totals()
    harness.send(5)
    catch_up(engine := harness.start(totals.job))
    assert (harness.column(TOTALS), len(totals.calls)) == ([1, 2, 3, 4], 1)
    harness.send(1, value=10.0)
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 11, 12, 13, 14]


def test_state_is_the_keys_horizon_where_rows_are_gone(tmp_path: Path) -> None:
    harness = run_as_before(tmp_path)
    harness.delete('"row" = 0')
    harness.send(6)
    catch_up(engine := harness.start(Totals().job))
    assert not read_status(harness).progress.ignored
    harness.send(3, 5)
    catch_up(engine)
    assert harness.column(TOTALS) == [1, 2, 3, 4, 5]
    assert read_status(harness).progress.ignored


def test_results_that_overrode_their_key_are_recomputed_with_it(tmp_path: Path) -> None:
    harness = run_as_before(tmp_path, device_of_results="all")
    catch_up(harness.start(Totals(extra={"device": "all"}).job))
    assert harness.query("SELECT row_key, total FROM totals ORDER BY ALL") == [('["a"]', total) for total in (1, 2, 3)]
