"""Decide when the agent restarts to leave a disk that takes no rows, or to return to it (see `stand_in.py`).

The agent leaves after FIRST_WAIT_S of failed commits. Only a full disk's backlog can be sent afterwards, so with any
other fault it first waits until bridges have acknowledged that. It returns once the disk works and has room again, and
no sooner than FIRST_WAIT_S after its start.

A restart interrupts controls, so each one doubles both waits, until the disk has worked for RECOVERED_S.

Limits: a wait is at most WAIT_MAX_S. The disk is checked at most every CHECK_INTERVAL_S. The count of restarts ends
with a reboot.
"""

from __future__ import annotations

import logging
from pathlib import Path

from edge_agent.spool.errors import DiskFault
from edge_agent.stand_in import StandIn
from edgewater.system.attempt_counter import AttemptCounter
from edgewater.text.units import format_duration

FIRST_WAIT_S = 300.0
WAIT_MAX_S = 6 * 3600.0
RECOVERED_S = 3600.0
CHECK_INTERVAL_S = 60.0
_RESTARTS_FILE = "disk-restarts"

log = logging.getLogger("edgewater.agent")


class DiskWatchdog:
    """Watches one run of the agent, from its main thread. No restart happens in its first `trial_s`."""

    def __init__(self, run_dir: Path, stand_in: StandIn, now_s: float, trial_s: float = 0.0) -> None:
        self._stand_in = stand_in
        self._restarts = AttemptCounter(run_dir / _RESTARTS_FILE, first_wait_s=FIRST_WAIT_S, wait_max_s=WAIT_MAX_S)
        self._is_failing = False
        self._changed_at_s = now_s
        self._check_at_s = now_s + trial_s
        self.wants_restart = False

    def poll(self, now_s: float, *, is_failing: bool, has_backlog: bool, may_restart: bool) -> None:
        """Advance to `now_s`, and set `wants_restart` if the agent must exit.

        `is_failing` and `has_backlog` describe the spool that is in use.
        """
        is_in_memory = self._stand_in.is_in_use
        if not is_in_memory and is_failing != self._is_failing:
            self._is_failing = is_failing
            self._changed_at_s = now_s
        lasted_s = now_s - self._changed_at_s

        if not (is_in_memory or is_failing):
            if self._restarts.count and lasted_s >= RECOVERED_S:
                self._restarts.save(0)
            return
        if self.wants_restart or not may_restart or lasted_s < self._restarts.wait_s or now_s < self._check_at_s:
            return

        self._check_at_s = now_s + CHECK_INTERVAL_S
        if is_in_memory:
            if not self._stand_in.find_disk_fault():
                log.info("the disk works again; restarting to move the spool there")
                self.wants_restart = True
        elif self._stand_in.is_possible and (not has_backlog or self._stand_in.find_disk_fault() is DiskFault.FULL):
            log.error("the disk has taken no rows for %s; restarting with a spool in memory", format_duration(lasted_s))
            self.wants_restart = True

    def record_restart(self) -> None:
        """Count the restart, and tell the next start if it must leave the disk."""
        self._restarts.save(self._restarts.count + 1)
        if not self._stand_in.is_in_use:
            self._stand_in.request()
