"""What `edgewater up` says while it runs: troubles at once, then now and then, and when they are over."""

from __future__ import annotations

from typing import Any

from edgewater_server.stack.live_alerts import QUIET_S, TroubleWatch
from edgewater_server.status.raw_values import Observed
from edgewater_server.status.report import observe

NOW_S = 1_700_000_000.0


def _document(
    error: str = "", *, failed: int = 0, calls: int = 0, pid: int = 5, version: str = "1", waiting_for: str = ""
) -> dict[str, Any]:
    function = {
        "name": "boiler", "state": "running", "last_error": error, "failed": failed, "calls": calls, "version": version
    }  # fmt: skip
    files = {
        "agent-a": {"pid": pid, "at": NOW_S, "spool_batches": 0, "connected": "x", "functions": [function]},
        "worker": {"pid": 6, "at": NOW_S, "waiting_for": waiting_for, "state": "running"},
    }
    return observe(Observed("data", NOW_S, files, dict.fromkeys(files, True), {}, {}), None)


def test_the_first_error_is_told_at_once_and_then_a_count_now_and_then() -> None:
    """An hour of failures each second is a handful of lines."""
    watch = TroubleWatch()
    said: list[tuple[int, str]] = []
    for second in range(3600):
        document = _document("ZeroDivisionError (boiler.py:6)", failed=second + 1, calls=second + 1)
        said += [(second, line) for line in watch.new(document, second)]
    assert said[0] == (0, "function boiler fails: ZeroDivisionError (boiler.py:6)")
    assert said[1] == (
        60, "function boiler still fails: ZeroDivisionError (boiler.py:6) (61 of 61 calls failed)"
    )  # fmt: skip
    assert [second for second, _ in said] == [0, 60, 180, 420, 900, 1860]


def test_it_says_when_it_works_again() -> None:
    """Not before it has worked for some seconds."""
    watch = TroubleWatch()
    watch.new(_document("no", failed=1, calls=1), 0)
    assert watch.new(_document(failed=1, calls=2), 1) == []
    assert watch.new(_document(failed=1, calls=9), QUIET_S) == ["function boiler works again"]
    assert watch.new(_document(failed=1, calls=99), 100) == []
    assert watch.new(_document("no", failed=2, calls=100), 101) == ["function boiler fails: no"]


def test_what_fails_now_and_then_is_no_flood() -> None:
    """A function that fails every tenth second for an hour."""
    watch = TroubleWatch()
    said = [watch.new(_document("no" if second % 10 == 0 else "", failed=1, calls=9), second) for second in range(3600)]
    assert 3 < sum(map(len, said)) < 15


def test_a_part_that_was_started_again_has_not_proved_anything() -> None:
    """Its function is not said to work before it was called; another version's error is told at once."""
    watch = TroubleWatch()
    watch.new(_document("no", failed=1, calls=1), 0)
    assert watch.new(_document(pid=7), 30) == []
    assert watch.new(_document("no", failed=1, calls=1, pid=7), 31) == ["function boiler fails: no"]
    assert watch.new(_document("hm", failed=1, calls=1, pid=7, version="2"), 32) == ["function boiler fails: hm"]


def test_what_may_pass_is_told_when_it_lasts() -> None:
    """A worker waits for its lake: a moment is not worth a line."""
    watch = TroubleWatch()
    assert watch.new(_document(waiting_for="the lake"), 0) == []
    assert watch.new(_document(), 1) == []
    assert watch.new(_document(waiting_for="the lake"), 2) == []
    assert watch.new(_document(waiting_for="the lake"), 8) == ["worker does not work: waits for the lake"]
