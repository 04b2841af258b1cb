"""Hold what a run has measured, and judge whether it has held its rate."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from benchmarks.support.measure import Cost, median
from lake.maintenance.hourly_rollup import CHECK_INTERVAL_S

from .load import Load

DELAY_MAX_S = 2.0
_FILE_GROWTH_MAX = 1.5
"""From the second quarter of a run to the last. Files that accumulate at a steady pace grow by a factor of 2.3."""
_HOURS_RUN_MIN_S = CHECK_INTERVAL_S + 30
"""A shorter run ends before the workers can have stored the hours."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The state at the Unix time `at_s`.

    `readings` are those that the run has stored, and `cpu_s` is what storing them has taken. `small_files` do not have
    their final size yet. `workers` has the totals of each worker's maintenance timers, with its status under `status`.
    """

    at_s: float
    readings: int
    cpu_s: float
    files: int = 0
    small_files: int = 0
    query_s: float = math.nan
    workers: Sequence[Mapping[str, Any]] = ()

    @property
    def maintenance_cpu_s(self) -> float:
        return sum(sum(worker["cpu_s"].values()) for worker in self.workers) if self.workers else math.nan


@dataclass(slots=True)
class Outcome:
    """One program's run. Delays are listed by the Unix time at which their reading was due.

    `hours_due` readings were in the lake at the first check of the hours, and the stored hours sum up `hours_stored`.
    `index_bytes` are those of the hours, or of the peer's index.
    """

    program: str
    load: Load
    samples: list[Sample] = field(default_factory=list)
    costs: dict[str, Cost] = field(default_factory=dict)
    row_delays_s: dict[float, float] = field(default_factory=dict)
    alarm_delays_s: dict[float, float] = field(default_factory=dict)
    hours_due: int = 0
    hours_stored: int = 0
    data_bytes: float = math.nan
    index_bytes: float = math.nan
    errors: list[str] = field(default_factory=list)

    def compute_cpu_us(self) -> tuple[float, float]:
        """Return the CPU microseconds of a reading, in all and in maintenance.

        The time until each series has a reading is left out if the run is twice as long, because a new series has a
        cost that does not last.
        """
        first, last = self.samples[0], self.samples[-1]
        if last.readings >= 2 * self.load.readings_per_interval:
            first = next(sample for sample in self.samples if sample.readings >= self.load.readings_per_interval)

        millions = (last.readings - first.readings) / 1e6 or math.nan
        return (last.cpu_s - first.cpu_s) / millions, (last.maintenance_cpu_s - first.maintenance_cpu_s) / millions

    def count_small_files(self, quarter: int) -> float:
        """Return their median number in a quarter of the run, from 1 to 4."""
        count = len(self.samples)
        return median(sample.small_files for sample in self.samples[(quarter - 1) * count // 4 : quarter * count // 4])

    def judge(self) -> str:
        """Return whether the rate was held, or what was missed."""
        misses = ["WRONG"] if self.errors else []
        is_edgewater = bool(self.samples[-1].workers)
        # A history's hours are stored already, so the next ones may not be due for an hour.
        has_due_hours = self.load.seconds >= _HOURS_RUN_MIN_S and not self.load.history

        if self.count_small_files(4) > _FILE_GROWTH_MAX * self.count_small_files(2):
            misses.append("files accumulate")
        if has_due_hours and self.hours_stored < self.hours_due:
            misses.append(f"only {self.hours_stored * 100 // self.hours_due} % of the due hours are stored")
        for name, delays_s in (("rows", self.row_delays_s), ("alarms", self.alarm_delays_s)):
            if late := sum(delay_s > DELAY_MAX_S for delay_s in delays_s.values()):
                misses.append(f"{late / len(delays_s) * 100:.3g} % of the {name} take over {DELAY_MAX_S:g} s")

        if misses:
            return "; ".join(misses)
        return "held, but no hours were due" if is_edgewater and not has_due_hours else "held"
