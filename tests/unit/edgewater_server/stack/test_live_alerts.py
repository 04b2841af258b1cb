"""Tests for when `edgewater up` prints, repeats and resolves problems."""

from typing import Any

import pytest

from edgewater_server.stack.live_alerts import QUIET_S, ConditionWatch
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from tests.support.data.statuses import make_function_entry, parse_statuses

NOW_S = 1_700_000_000.0


def _observe(
    error: str = "", *, failed: int = 0, calls: int = 0, pid: int = 5, version: str = "1", waiting_for: str = ""
) -> tuple[StackObservation, Any]:
    function = make_function_entry(last_error=error, failed=failed, calls=calls, version=version)
    files = {
        "agent-a": {"kind": "agent", "pid": pid, "at": NOW_S, "connected": "x", "functions": [function]},
        "worker": {"pid": 6, "at": NOW_S, "waiting_for": waiting_for, "state": "running"},
    }
    observation = StackObservation("data", NOW_S, parse_statuses(files), dict.fromkeys(files, True), {}, {})
    return observation, build_status_report(observation, None)


def test_function_error_is_printed_immediately_and_repeated_with_backoff() -> None:
    watch = ConditionWatch()
    printed: list[tuple[int, str]] = []
    for second in range(3600):
        observed = _observe("ZeroDivisionError (boiler.py:6)", failed=second + 1, calls=second + 1)
        printed += [(second, line) for line in watch.update(*observed, second)]
    assert printed[0] == (0, "function boiler fails: ZeroDivisionError (boiler.py:6)")
    assert printed[1] == (
        60, "function boiler still fails: ZeroDivisionError (boiler.py:6) (61 of 61 calls failed)"
    )  # fmt: skip
    assert [second for second, _ in printed] == [0, 60, 180, 420, 900, 1860]


def test_recovery_is_printed_after_the_quiet_period() -> None:
    watch = ConditionWatch()
    watch.update(*_observe("no", failed=1, calls=1), 0)
    assert watch.update(*_observe(failed=1, calls=2), 1) == []
    assert watch.update(*_observe(failed=1, calls=9), QUIET_S) == ["function boiler has recovered"]
    assert watch.update(*_observe(failed=1, calls=99), 100) == []
    assert watch.update(*_observe("no", failed=2, calls=100), 101) == ["function boiler fails: no"]


def test_flapping_problem_prints_few_lines() -> None:
    watch = ConditionWatch()
    printed = [
        watch.update(*_observe("no" if second % 10 == 0 else "", failed=1, calls=9), second) for second in range(3600)
    ]
    assert 3 < sum(map(len, printed)) < 15


def test_restart_is_not_reported_as_recovery_and_new_errors_print_immediately() -> None:
    watch = ConditionWatch()
    watch.update(*_observe("no", failed=1, calls=1), 0)
    assert watch.update(*_observe(pid=7), 30) == []
    assert watch.update(*_observe("no", failed=1, calls=1, pid=7), 31) == ["function boiler fails: no"]
    assert watch.update(*_observe("hm", failed=1, calls=1, pid=7, version="2"), 32) == ["function boiler fails: hm"]


def test_transient_problem_is_printed_only_after_the_grace_period() -> None:
    watch = ConditionWatch()
    assert watch.update(*_observe(waiting_for="the lake"), 0) == []
    assert watch.update(*_observe(), 1) == []
    assert watch.update(*_observe(waiting_for="the lake"), 2) == []
    assert watch.update(*_observe(waiting_for="the lake"), 8) == ["worker does not work: waits for the lake"]


def test_second_problem_of_a_service_is_printed_and_it_recovers_only_with_the_last() -> None:
    watch = ConditionWatch()

    def update(now_s: float, *damage: str) -> list[str]:
        files = parse_statuses({"log": {"pid": 1, "at": NOW_S, "damage": damage}})
        observation = StackObservation("data", NOW_S, files, {"log": True}, {}, {})
        return watch.update(observation, build_status_report(observation, None), now_s)

    assert update(0, "a is bad") == ["log reports that a is bad"]
    assert update(1, "a is bad", "b is bad") == ["log reports that b is bad"]
    assert update(10, "b is bad") == []
    assert update(20) == ["log has recovered"]


def test_devices_that_are_only_counted_get_whole_sentences_and_no_claim_of_recovery() -> None:
    watch = ConditionWatch()

    def update(silent_count: int, now_s: float) -> list[str]:
        devices = [{"device": f"d{number}", "seen_at": NOW_S - 99, "silent": True} for number in range(silent_count)]
        bridge = {"pid": 7, "at": NOW_S}
        files = {"bridge": bridge, "bridge-devices": bridge | {"known": 32, "silent": silent_count, "devices": devices}}
        observation = StackObservation("data", NOW_S, parse_statuses(files), dict.fromkeys(files, True), {}, {})
        return watch.update(observation, build_status_report(observation, None), now_s)

    update(32, 0)
    assert "27 more devices are silent or have a problem: edgewater devices" in update(32, 10)
    assert update(5, 20) == ["no other devices are silent or have a problem"]


@pytest.mark.parametrize(("working", "words"), [(["gas"], "has recovered"), ([], "is no longer reported, but has not")])
def test_receiver_has_recovered_only_after_a_success(working: list[str], words: str) -> None:
    watch = ConditionWatch()

    def update(now_s: float, **fields: Any) -> list[str]:
        files = parse_statuses({"alarms": {"pid": 1, "at": NOW_S, "alarms_open": 1, **fields}})
        observation = StackObservation("data", NOW_S, files, {"alarms": True}, {}, {})
        return watch.update(observation, build_status_report(observation, None), now_s)

    update(0, failing_receivers=["[to.gas]: no"])
    assert update(10, failing_receivers=["[to.gas]: no"]) == ["receiver [to.gas] fails: no"]
    [line] = update(20, working_receivers=working)
    assert line.startswith(f"receiver [to.gas] {words}")
