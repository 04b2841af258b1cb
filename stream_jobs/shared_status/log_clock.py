"""Estimate the message log's clock, so that machines whose clocks differ can compare their times."""

from edgewater.system.clock import Clock

_TOLERANCE_S = 1.0


class LogClock:
    """The log's time. It starts from this machine's clock, and is corrected only when an append contradicts it."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._origin_s = clock.time_us() / 1e6 - clock.monotonic_s()
        self._offset_s = 0.0

    def observe(self, append_time_s: float, not_before_s: float) -> None:
        """Learn from a record that was appended between the monotonic time `not_before_s` and now."""
        lowest_s, highest_s = append_time_s - self._clock.monotonic_s(), append_time_s - not_before_s
        self._origin_s = min(max(self._origin_s, lowest_s), highest_s)

    def convert_monotonic(self, monotonic_s: float) -> float:
        """Return the log's time at a monotonic time of this machine."""
        return self._origin_s + monotonic_s

    def get_offset_s(self) -> float:
        """Return how far the log's clock is ahead of this machine's.

        The result changes only in steps of over a second, so a time is converted to the same value again and again. It
        is 0 for clocks that agree.
        """
        offset_s = self.convert_monotonic(self._clock.monotonic_s()) - self._clock.time_us() / 1e6
        if abs(offset_s - self._offset_s) > _TOLERANCE_S:
            self._offset_s = round(offset_s, 3)
        return self._offset_s
