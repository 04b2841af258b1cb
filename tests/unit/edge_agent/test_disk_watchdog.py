"""When an agent restarts to leave its disk, or to return to it."""

from dataclasses import dataclass
from pathlib import Path

import pytest

from edge_agent.disk_watchdog import DiskWatchdog
from edge_agent.spool.errors import DiskFault

DAY_S = 86_400


@dataclass
class FakeStandIn:
    is_in_use: bool = False
    is_possible: bool = True
    fault: DiskFault | None = None
    is_requested: bool = False
    checks: int = 0

    def find_disk_fault(self) -> DiskFault | None:
        self.checks += 1
        return self.fault

    def request(self) -> None:
        self.is_requested = True


def run(run_dir: Path, stand_in: FakeStandIn, *, trial_s: float = 0.0, **changes: bool) -> int | None:
    """Return the second of the restart, or None if a day passes without one."""
    watchdog = DiskWatchdog(run_dir, stand_in, 0.0, trial_s)
    state = {"is_failing": not stand_in.is_in_use, "has_backlog": False, "may_restart": True, **changes}
    for now_s in range(0, DAY_S, 10):
        watchdog.poll(now_s, **state)
        if watchdog.wants_restart:
            watchdog.record_restart()
            return now_s
    return None


def test_waits_double_with_each_restart_until_the_disk_has_worked_for_long(tmp_path: Path) -> None:
    stand_ins = [FakeStandIn(is_in_use=number % 2 == 1) for number in range(9)]

    assert [run(tmp_path, each) for each in stand_ins] == [300, 600, 1200, 2400, 4800, 9600, 19200, 21600, 21600]
    assert [each.is_requested for each in stand_ins] == [not each.is_in_use for each in stand_ins]
    assert run(tmp_path, FakeStandIn(), is_failing=False) is None
    assert run(tmp_path, FakeStandIn()) == 300


@pytest.mark.parametrize(
    ("stand_in", "changes"),
    [
        (FakeStandIn(), {"has_backlog": True}),
        (FakeStandIn(fault=DiskFault.READ_ONLY), {"has_backlog": True}),
        (FakeStandIn(), {"may_restart": False}),
        (FakeStandIn(is_possible=False), {}),
        (FakeStandIn(is_in_use=True), {"may_restart": False}),
        (FakeStandIn(is_in_use=True, fault=DiskFault.FULL), {"is_failing": True}),
    ],
)
def test_no_restart_while_it_is_forbidden_or_would_not_help(tmp_path: Path, stand_in: FakeStandIn, changes) -> None:
    assert run(tmp_path, stand_in, **changes) is None
    assert stand_in.checks <= DAY_S / 60


def test_backlog_of_a_full_disk_does_not_delay_the_restart(tmp_path: Path) -> None:
    assert run(tmp_path, FakeStandIn(fault=DiskFault.FULL), has_backlog=True) == 300


def test_restart_waits_for_the_end_of_the_launchers_trial(tmp_path: Path) -> None:
    assert run(tmp_path, FakeStandIn(), trial_s=1000) == 1000


def test_commit_that_succeeds_starts_the_wait_again(tmp_path: Path) -> None:
    watchdog = DiskWatchdog(tmp_path, FakeStandIn(), 0.0)
    for now_s in range(0, 3000, 10):
        watchdog.poll(now_s, is_failing=now_s % 250 != 0, has_backlog=False, may_restart=True)
    assert not watchdog.wants_restart
