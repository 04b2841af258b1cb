"""One reading of one device, value by value in the order of time. Pure.

A run begins with the first value beyond a limit and ends with the first that the alarm takes for over. It is an alarm
when it has lasted for long enough.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

import msgspec

from .config_types import Alarm
from .occurrence import Current

__all__ = ["Run", "Series"]

_SPANS_MAX = 8


class Run(msgspec.Struct):
    """Of one alarm."""

    since: datetime
    bound: float
    value: float | None = None
    raised: bool = False
    assumed: bool = False
    """Raised since its last value held for long enough; the next one may show that it did not."""
    over: datetime | None = None
    recent: int = 0
    """A bit for each of the last values: whether it was beyond."""


class Series(msgspec.Struct):
    """What is remembered of a reading that was beyond a limit at some time."""

    device: str
    reading: str
    runs: dict[str, Run] = {}
    spans: list[tuple[datetime, datetime]] = []
    """From when to when it had any runs. Outside them nothing is remembered, so judging can begin anew there."""
    received: datetime | None = None

    def is_late(self, at: datetime) -> bool:
        """Whether a value of that time may change what was judged."""
        return bool(self.spans) and at <= self.spans[-1][1]

    def back_to(self, at: datetime) -> datetime:
        """Forget what a value of that time may change; from when on values are to be judged."""
        while self.is_late(at):
            at = min(at, self.spans.pop()[0])
            self.runs.clear()
        return at

    def judge(self, alarms: Sequence[Alarm], at: datetime, value: float) -> list[Current]:
        """Take the next value; the alarms that it ends."""
        had_runs = bool(self.runs)
        ended = [one for alarm in alarms if (one := self._judge(alarm, at, value)) is not None]
        if had_runs:
            self.spans[-1] = self.spans[-1][0], at
        elif self.runs:
            self.spans.append((at, at))
            if len(self.spans) > _SPANS_MAX:
                self.spans[:2] = [(self.spans[0][0], self.spans[1][1])]
        return ended

    def _judge(self, alarm: Alarm, at: datetime, value: float) -> Current | None:
        counts = alarm.counts_at(at)
        run, bound = self.runs.get(alarm.name), alarm.beyond(value) if counts else None
        if run is None:
            if bound is None:
                return None
            run = self.runs[alarm.name] = Run(at, bound)
        if bound is not None and not run.raised:
            run.value, run.bound = value, bound
        is_over = not counts or alarm.is_over(value)
        if alarm.times is not None:
            run.recent = (run.recent << 1 | (bound is not None)) % (1 << alarm.times[1])
            is_over = is_over and not run.recent
            run.raised |= run.recent.bit_count() >= alarm.times[0]
        elif alarm.holds or not is_over:
            run.raised |= (at - run.since).total_seconds() >= alarm.hold_s
        run.over = (run.over or at) if is_over else None
        if run.over is None or (run.raised and (at - run.over).total_seconds() < alarm.ends_after_s):
            return None
        del self.runs[alarm.name]
        return self._found(alarm, run, run.over) if run.raised else None

    def held_until(self, alarms: Sequence[Alarm], landed: datetime) -> bool:
        """No value has come until `landed`; whether that raises an alarm that `holds`.

        Until the last value time is the device's, since then ours: a wrong clock or a backlog lengthens nothing."""
        changed = False
        for alarm in alarms:
            run = self.runs.get(alarm.name)
            if alarm.holds and run is not None and self.received is not None and not (run.raised or run.assumed):
                lasted = self.spans[-1][1] - run.since + (landed - self.received)
                run.assumed = lasted >= timedelta(seconds=alarm.hold_s)
                changed |= run.assumed
        return changed

    def lasting(self, alarms: Sequence[Alarm]) -> Iterator[Current]:
        """The alarms that there are now."""
        for alarm in alarms:
            if (run := self.runs.get(alarm.name)) is not None and (run.raised or run.assumed):
                yield self._found(alarm, run, None)

    def _found(self, alarm: Alarm, run: Run, until: datetime | None) -> Current:
        return Current(alarm, self.device, self.reading, run.since, until, run.value, run.bound)
