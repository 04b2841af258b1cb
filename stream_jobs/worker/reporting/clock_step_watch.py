"""Watch the server's clock from the default worker, and store each of its steps in `clock_corrections`.

Guarantees: a step is stored once, whenever the worker is killed. No other row waits or changes.
"""

import logging
from pathlib import Path
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.protocol.streams import CLOCK_CORRECTIONS
from edgewater.status.periodic import PeriodicCheck
from edgewater.system.wall_clock.system_clock import DeviceClocks, LinuxClocks
from lake.tables.schema import BUILTIN_TABLES

from .clock_steps import ClockStep, ClockSteps

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 2.0


class ClockStepWatch(PeriodicCheck):
    """A thread that keeps `steps` current."""

    def __init__(self, lake: Commits, run_dir: str, clocks: DeviceClocks | None = None) -> None:
        self.steps = ClockSteps(Path(run_dir) if run_dir else None, clocks or LinuxClocks())
        self._lake = lake
        self._awaited_transaction: int | None = None
        super().__init__("record the steps of the server's clock", INTERVAL_S, _log)

    def _check_once(self) -> None:
        self.steps.poll()
        steps = self.steps.list_unstored()
        if not steps or not self._publish_earlier_commits():
            return

        stored = self._lake.snapshot(held=False).distinct_values(CLOCK_CORRECTIONS, "clock")
        if rows := [_build_row(step) for step in steps if step.name not in stored]:
            self._lake.write({CLOCK_CORRECTIONS: pa.Table.from_pylist(rows, BUILTIN_TABLES[CLOCK_CORRECTIONS])})
        self.steps.mark_stored()

    def _publish_earlier_commits(self) -> bool:
        """Return True once a snapshot would show the rows that an interrupted attempt has committed."""
        if self._awaited_transaction is None:
            self._awaited_transaction = self._lake.coordinator.read_state(lambda state: max(state.pending, default=0))
        if self._lake.publish() < self._awaited_transaction:
            return False  # Another process leads, and has yet to publish them.
        self._awaited_transaction = None
        return True


def _build_row(step: ClockStep) -> dict[str, object]:
    return {
        "ts": step.until_us,
        "clock": step.name,
        "shift_us": step.shift_us,
        "received_at": step.until_us,
        "unset_since": step.since_us,
    }
