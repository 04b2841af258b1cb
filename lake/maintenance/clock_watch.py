"""Report jumps of the clock, let the user confirm it, and lower times that a wrong clock has stored."""

from typing import TYPE_CHECKING

from edgewater.errors import FencedError
from edgewater.status.notices import Notice
from edgewater.text.units import format_duration
from lake.maintenance.file_replacement import MaintenanceContext
from lake.maintenance.future_times import plan_lowering
from lake.stores import paths
from lake.tables.row_regions import format_time
from lake.transaction_log.clock_jumps import CONFIRMATION_NOTE, PROBATION_US, ClockHistory
from lake.transaction_log.records import Decision

if TYPE_CHECKING:
    from lake.commits import Commits

_CHECK_INTERVAL_S = 60.0


def confirm_clock(lake: Commits) -> None:
    """Record that this machine's clock is right, which ends all jumps. It needs no lease. May raise RetryError."""
    staging = lake.coordinator.read_state(lambda log_state: paths.new_staging(log_state.number))
    lake.coordinator.commit(Decision(staging, {}, note=CONFIRMATION_NOTE))
    lake.publish()


def describe_jumps(lake: Commits, history: ClockHistory, *, has_retention: bool) -> list[Notice]:
    """Return a notice if the clock is in doubt. It is only a note if neither retention nor a job can be waiting."""
    if not history.jumps:
        return []

    jump = history.jumps[-1]
    times = f"from {format_time(jump.from_us)} to {format_time(jump.to_us)}"
    remedy = "If the clock is wrong, set it. If it is right, run: edgewater lake maintain --confirm-clock"
    if jump.size_us < 0:
        text = f"the clock went back {times}. {remedy}"
        return [Notice(level="warning", kind="clock", name="lake", text=text)]

    remaining = format_duration((PROBATION_US - jump.waited_us) / 1e6)
    waiting = "retention and log trimming"
    is_waiting = has_retention
    if not lake.clock.is_synchronized():
        waiting = "retention, log trimming and final results"
        catalog = lake.snapshot(held=False, merged=False).catalog
        is_waiting |= any(entry.kind in ("final", "keyed") for entry in catalog)

    text = f"the clock jumped, or nothing ran, {times}; {waiting} leave out that time for another {remaining}. {remedy}"
    return [Notice(level="warning" if is_waiting else "note", kind="clock", name="lake", text=text)]


class ClockWatch:
    """The part of maintenance that follows the clock. It is not thread-safe."""

    def __init__(self, context: MaintenanceContext, lake: Commits) -> None:
        self._context = context
        self._lake = lake
        self._due_s = float("-inf")
        self._seen_jumps = 0
        self.notices: list[Notice] = []

    def step(self) -> bool:
        """Do what is due. Return True if a jump has begun or ended, or if stored times were lowered."""
        context = self._context
        history = context.coordinator.assess_clock(context.clock.time_us())
        has_changed = len(history.jumps) != self._seen_jumps
        if not has_changed and context.clock.monotonic_s() < self._due_s:
            return False

        snapshot = self._lake.snapshot(held=False, merged=False)
        lowering = plan_lowering(snapshot, history)
        jump_notices = describe_jumps(self._lake, history, has_retention=bool(context.policy.retention_s))
        self.notices = [*jump_notices, *lowering.notices]

        if lowering.updates:
            if not context.coordinator.try_acquire_lease():
                return False
            try:
                self._lake.write({}, lowering.updates)
            except FencedError:
                return False  # The next step plans again.

        self._seen_jumps = len(history.jumps)
        self._due_s = context.clock.monotonic_s() + _CHECK_INTERVAL_S
        return has_changed or bool(lowering.updates)
