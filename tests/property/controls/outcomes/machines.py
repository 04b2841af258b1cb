"""A heater in a room and a pump that fills a tank, each with its probe."""

from dataclasses import dataclass
from enum import Enum
from typing import ClassVar


class Probe(Enum):
    WORKS = "works"
    DEAD = "dead"
    """Its device goes on reporting everything else."""
    STUCK = "stuck"
    """It reads zero."""
    LATE = "late"
    """Its device's clock is an hour behind."""


@dataclass
class Machine:
    """Its rule runs it from `starts_below` to `stops_above`. Its owner minds a level outside `low` and `high`."""

    reading: ClassVar[str]
    low: ClassVar[float]
    starts_below: ClassVar[float]
    stops_above: ClassVar[float]
    high: ClassVar[float]

    name: str
    """The present name of its control."""
    level: float
    probe: Probe = Probe.WORKS
    is_running: bool = False
    is_leaking: bool = False
    """A window is open or a pipe has burst, so the level falls although the machine runs."""
    is_dry: bool = False

    def measure(self) -> float | None:
        if self.probe is Probe.DEAD:
            return None
        return 0.0 if self.probe is Probe.STUCK else round(self.level, 1)

    def advance_one_second(self) -> None:
        raise NotImplementedError


class Room(Machine):
    reading = "temperature"
    low, starts_below, stops_above, high = 16, 19, 22, 25

    def advance_one_second(self) -> None:
        final = 35 if self.is_running and not self.is_leaking else 5
        self.level += (final - self.level) / 2000


class Tank(Machine):
    reading = "level"
    low, starts_below, stops_above, high = 10, 35, 60, 90
    full_above = 70

    def advance_one_second(self) -> None:
        inflow = 0.12 if self.is_running and not (self.is_dry or self.is_leaking) else 0.0
        self.level = min(100.0, max(0.0, self.level + inflow - 0.06))
