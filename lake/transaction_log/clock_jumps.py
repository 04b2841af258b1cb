"""Decide how far a reading of the clock can be trusted with deleting or freezing data (docs/adr/0026-clock-jumps.md).

A reading that is more than `GAP_US_MAX` from the previous one is a jump. The trusted time is the reading minus all
forward jumps. A jump ends when the clock returns, when the user confirms the clock, or after `PROBATION_US`.

Limits: a server that was off cannot be told from a wrong clock, and smaller steps are not noticed.
"""

import msgspec
from msgspec.structs import replace

from edgewater.system.clock import Clock

_DAY_US = 86_400_000_000
GAP_US_MAX = 4 * _DAY_US
"""A server may be off for a long weekend."""
PROBATION_US = 7 * _DAY_US
SKEW_US_MAX = 600_000_000
"""Clocks that differ by less than this agree."""
CONFIRMATION_NOTE = "clock confirmed"
"""The note of a commit by which the user confirms the time of its record."""

_SCHEDULE_US_MAX = 35 * _DAY_US
_JUMPS_MAX = 16


class Jump(msgspec.Struct, frozen=True):
    """The clock went from `from_us` to `to_us`, and has run for `waited_us` since."""

    from_us: int
    to_us: int
    waited_us: int = 0

    @property
    def size_us(self) -> int:
        """The size of the jump, which is negative if the clock went back."""
        return self.to_us - self.from_us


class ClockHistory(msgspec.Struct, frozen=True, omit_defaults=True):
    """The latest reading of the clock, or 0 before the first, and the jumps that have not ended, oldest first."""

    latest_us: int = 0
    jumps: tuple[Jump, ...] = ()

    @property
    def trusted_us(self) -> int:
        """The time by which data may be deleted or frozen."""
        return self.latest_us - self.sum_forward_jumps(PROBATION_US)

    @property
    def may_be_behind(self) -> bool:
        return any(jump.size_us < 0 for jump in self.jumps)

    def sum_forward_jumps(self, within_us: int) -> int:
        """Return how far the clock has jumped forward in the last `within_us`."""
        return sum(jump.size_us for jump in self.jumps if jump.size_us > 0 and jump.waited_us <= within_us)

    def observe(self, now_us: int, *, is_witnessed: bool = False) -> ClockHistory:
        """Return the history after another reading. For `is_witnessed`, see `Uptime.has_witnessed()`."""
        if not self.latest_us:
            return ClockHistory(now_us)

        previous = self._undo_jumps(now_us)
        step_us = now_us - previous.latest_us
        if is_witnessed or abs(step_us) <= GAP_US_MAX:
            return ClockHistory(now_us, _age_jumps(previous.jumps, step_us))

        # Weekly or monthly runs of maintenance end each other's jumps, but a second wild reading must not.
        elapsed_us = GAP_US_MAX if step_us > _SCHEDULE_US_MAX else max(step_us, 0)
        jumps = (*_age_jumps(previous.jumps, elapsed_us), Jump(previous.latest_us, now_us))
        return ClockHistory(now_us, jumps[-_JUMPS_MAX:])

    def _undo_jumps(self, now_us: int) -> ClockHistory:
        """Return the history without the jumps from which the clock has returned."""
        closest = candidate = self
        while candidate.jumps:
            candidate = ClockHistory(candidate.latest_us - candidate.jumps[-1].size_us, candidate.jumps[:-1])
            if abs(now_us - candidate.latest_us) < abs(now_us - closest.latest_us):
                closest = candidate
        return closest


def _age_jumps(jumps: tuple[Jump, ...], elapsed_us: int) -> tuple[Jump, ...]:
    aged = [replace(jump, waited_us=jump.waited_us + elapsed_us) for jump in jumps]
    return tuple(jump for jump in aged if jump.waited_us < PROBATION_US)


class Uptime:
    """Uses a process's monotonic clock as a second witness of the time that has passed."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._started_us = clock.time_us()
        self._started_s = clock.monotonic_s()

    def has_witnessed(self, previous_us: int, now_us: int) -> bool:
        """Return True if two readings look like a jump, but this process has run through the time between them."""
        if not self._started_us <= previous_us + GAP_US_MAX < now_us:
            return False

        uptime_us = (self._clock.monotonic_s() - self._started_s) * 1e6
        return now_us <= self._started_us + uptime_us + SKEW_US_MAX
