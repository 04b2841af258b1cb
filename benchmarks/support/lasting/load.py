"""Describe a lasting load, and pace its messages."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from benchmarks.support.slow_readings import NAMES, Integers, SlowFleet

TICKS_PER_S = 5
RATE_STEP = TICKS_PER_S * len(NAMES)
"""Every rate is a multiple of this, so that each tick has the same number of messages."""


class Tick(NamedTuple):
    """The messages that are sent together. `number` counts from 0, and `due_s` is a Unix time."""

    number: int
    due_s: float
    messages: Integers


@dataclass(frozen=True, slots=True)
class Load:
    """`rate` readings a second, which follow the `history` messages that the lake starts with.

    If the devices would send less than that at their interval, the readings' times run faster than the clock. With
    `has_minutes`, the lake stores `readings_1m` from the start, instead of having its workers' default.
    """

    rate: int
    seconds: int
    devices: int
    interval_s: int
    history: int = 0
    has_minutes: bool = False

    @property
    def messages(self) -> int:
        """The number of all messages, including the history."""
        return self.history + self.seconds * self.rate // len(NAMES)

    @property
    def readings_per_interval(self) -> int:
        return self.devices * len(NAMES)

    def describe(self) -> str:
        speed = self.rate * self.interval_s / self.readings_per_interval
        clock = "in real time" if speed == 1 else f"at {speed:.3g} times real time"
        minutes = ", minutes as a table" if self.has_minutes else ""
        return f"{self.rate:,}/s of {self.devices:,} devices at {self.interval_s} s {clock}{minutes}"

    def create_fleet(self) -> SlowFleet:
        """Return a fleet whose last message has the time at which a run that starts now will end."""
        span_ms = self.messages * self.interval_s * 1000 // self.devices
        end_ms = round((time.time() + self.seconds) * 1000)
        return SlowFleet(self.devices, self.interval_s * 1000, end_ms - span_ms)

    def pace(self) -> Iterator[Tick]:
        """Yield each tick when it is due, or at once if the caller is late."""
        count = self.rate // RATE_STEP
        started_s = time.time()
        for number in range(self.seconds * TICKS_PER_S):
            due_s = started_s + (number + 1) / TICKS_PER_S
            time.sleep(max(0.0, due_s - time.time()))
            yield Tick(number, due_s, np.arange(count) + self.history + number * count)
