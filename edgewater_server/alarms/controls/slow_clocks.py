"""Tell a device whose clock is behind from one whose readings arrive late. No I/O."""

from dataclasses import dataclass

LAG_MIN_US = 1_000_000
_JITTER_US = 2_000_000
"""Many devices send whole seconds, and a message waits in a batch."""
_APART_MIN_US = 2 * _JITTER_US


@dataclass(slots=True)
class ReadingLag:
    """How long before its arrival the newest reading of a series is dated."""

    received_us: int = 0
    lag_us: int = 0
    is_clock: bool = False
    """Whether the lag is known to come from the device's clock, so that the reading was new when it arrived."""

    def note(self, received_us: int, measured_us: int, *, was_connected: bool) -> None:
        """Follow a reading. A device that `was_connected` since the reading's time had no reason to hold it back."""
        lag_us = received_us - measured_us
        is_same_lag = abs(lag_us - self.lag_us) <= _JITTER_US
        # The readings of a backlog catch up, and a cached one grows older.
        is_steady = is_same_lag and (self.is_clock or received_us - self.received_us >= _APART_MIN_US)
        is_repeated = measured_us == self.received_us - self.lag_us and not is_same_lag
        self.is_clock = is_steady or (was_connected and not is_repeated)
        self.received_us, self.lag_us = received_us, lag_us
