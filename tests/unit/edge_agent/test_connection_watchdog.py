"""Test when an agent that does not connect is restarted, and which agent the launcher then starts."""

import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from edge_agent.connection_watchdog import FIRST_WAIT_S, GRACE_S, RECOVERED_S, WAIT_MAX_S, ConnectionWatchdog
from edge_agent.install import launch

DAY_S = 86_400
STEP_S = 10


class _Run:
    """One run of an agent, from the time 0. `is_broker_up` is asked with the time of each probe."""

    def __init__(
        self, folder: Path, is_broker_up: Callable[[float], bool] = lambda _: True, send_interval_s: float = 0
    ) -> None:
        self.now_s = 0.0
        self.probes = 0
        self._is_broker_up = is_broker_up
        self.watchdog = ConnectionWatchdog(folder, self._probe, send_interval_s, 0.0)

    def _probe(self) -> bool:
        self.probes += 1
        return self._is_broker_up(self.now_s)

    def advance(self, seconds: float, *, is_connected: bool = False) -> None:
        """Poll until the time is over or the agent is stuck."""
        end_s = self.now_s + seconds
        while self.now_s < end_s and not self.watchdog.is_stuck:
            self.now_s += STEP_S
            self.watchdog.poll(is_connected, self.now_s)
            for thread in threading.enumerate():
                if thread.name == "probe":
                    thread.join()


def test_restarts_back_off_and_then_try_the_older_agents_in_turn(tmp_path: Path) -> None:
    record = {"id": "", "tries": 0, "state": "", "reason": "", "has_crashed": False, "passed": ["new", "old"]}
    launch.write_json(tmp_path / launch.RECORD, record)
    waits_s, agents = [], []
    for _ in range(7):
        run = _Run(tmp_path)
        run.advance(DAY_S)
        run.watchdog.record_restart(run.now_s)
        waits_s.append(run.now_s - GRACE_S - 2 * STEP_S)
        agents.append(launch.choose_agent(tmp_path, tmp_path, run.now_s + 60)[0]["agent"])

    assert waits_s == [900, 1800, 3600, 7200, 14_400, WAIT_MAX_S, WAIT_MAX_S]
    assert agents == ["new", "new", "old", "", "new", "old", ""]


def test_outage_of_days_causes_no_restart_and_four_probes_a_day(tmp_path: Path) -> None:
    run = _Run(tmp_path, lambda _: False)
    run.advance(DAY_S)
    first_day = run.probes
    run.advance(2 * DAY_S)
    assert not run.watchdog.is_stuck
    assert run.probes - first_day == 8


def test_link_that_works_for_one_probe_causes_no_restart(tmp_path: Path) -> None:
    run = _Run(tmp_path, lambda now_s: now_s == FIRST_WAIT_S)
    run.advance(DAY_S)
    assert not run.watchdog.is_stuck


@pytest.mark.parametrize("send_interval_s", [0, 3600])
def test_agent_that_connects_by_itself_after_a_good_probe_is_not_restarted(
    tmp_path: Path, send_interval_s: float
) -> None:
    run = _Run(tmp_path, send_interval_s=send_interval_s)
    for _ in range(3):
        run.advance(max(FIRST_WAIT_S, 2 * send_interval_s) + send_interval_s + 60)
        run.advance(STEP_S, is_connected=True)
    assert (run.probes, run.watchdog.is_stuck) == (3, False)


def test_restart_is_reported_until_the_agent_has_stayed_connected(tmp_path: Path) -> None:
    _Run(tmp_path).watchdog.record_restart(0.0)
    run = _Run(tmp_path)
    run.advance(RECOVERED_S - 60, is_connected=True)
    assert "restarted 1 time" in run.watchdog.problem

    run.advance(120, is_connected=True)
    assert run.watchdog.problem == _Run(tmp_path).watchdog.problem == ""
