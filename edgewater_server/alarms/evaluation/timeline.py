"""Notice steps of the wall clock, so that they change neither the order of readings nor any duration.

Rows and status files carry wall times. Each step starts a new era, and a time is converted with the steps before it:

    wall time      what the clock showed
    ordered time   the wall time plus all steps back. It never goes back, so it sorts readings.
    steady time    the ordered time minus all steps forward. It advances like a monotonic clock, also across restarts.

All three are equal until the first step.

Limits: STEPS_MAX steps are remembered. While the service is stopped, a step forward counts as elapsed time, and a step
back is noticed only as far as the clock is then before the time that was last stored.
"""

import logging
from collections.abc import Mapping
from datetime import datetime, timedelta

import msgspec

from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.clock import Clock, read_utc
from edgewater.text.units import format_duration
from stream_jobs.jobs.state_store import StateEntries

_log = logging.getLogger("edgewater.alarms")

STEPS_MAX = 16
ZERO = timedelta(0)
_TOLERANCE = timedelta(seconds=1)
_READ_S_MAX = 0.1

_Session = tuple[str | None, int]


class Era(msgspec.Struct, frozen=True, array_like=True):
    """The time between two steps, as the sums of the steps back and forward before it."""

    back: timedelta = ZERO
    forward: timedelta = ZERO

    @property
    def steady_offset(self) -> timedelta:
        """The offset that converts a wall time of this era to steady time."""
        return self.back - self.forward

    @property
    def stepped(self) -> timedelta:
        """The total size of the steps, which is larger in a later era."""
        return self.back + self.forward


class _Step(msgspec.Struct):
    before: Era
    is_back: bool
    old_until: datetime
    """The latest time that the clock can have shown before the step."""
    new_from: datetime
    """The earliest time that it can have shown after the step."""
    last_seqs: dict[_Session, int]
    """For a step back, the last seq before it in each session. Times cannot tell, because they occur twice."""


class Timeline:
    """The current time in the three forms. `advance()` reads the clock."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._steps: list[_Step] = []
        self._is_loaded = False
        self.era = Era()
        self.now, self._monotonic_s = self._read_clock()
        self.is_changed = False
        """Whether there is a step that is not stored yet."""

    @property
    def ordered(self) -> datetime:
        """The current ordered time."""
        return self.now + self.era.back

    @property
    def steady(self) -> datetime:
        """The current steady time."""
        return self.now + self.era.steady_offset

    @property
    def has_steps(self) -> bool:
        """False if all times belong to the current era."""
        return bool(self._steps)

    def load(self, stored: Mapping[tuple[str, str], StateEntries], last_seqs: Mapping[_Session, int]) -> None:
        """Continue from the stored state. After the first call, the steps in memory are the newer ones."""
        if self._is_loaded:
            self.is_changed = self.has_steps
            return

        self._is_loaded = True
        if steps := stored["clock", "steps"].get("steps"):
            self.era, self._steps = msgspec.msgpack.decode(steps, type=prepare_type(tuple[Era, list[_Step]]))
        if now := stored["clock", "now"].get("now"):
            stored_at = msgspec.msgpack.decode(now)
            if self.now < stored_at - _TOLERANCE:
                self._add_step(self.now - stored_at, self.now, last_seqs)

    def advance(self, last_seqs: Mapping[_Session, int]) -> bool:
        """Read the clock, and return True if it has stepped. `last_seqs` says which readings have been read so far."""
        previous = self.now
        previous_s = self._monotonic_s
        self.now, self._monotonic_s = self._read_clock()
        size = self.now - previous - timedelta(seconds=self._monotonic_s - previous_s)
        if abs(size) <= _TOLERANCE:
            return False
        self._add_step(size, previous + size, last_seqs)
        return True

    def _read_clock(self) -> tuple[datetime, float]:
        # A pause between reading the two clocks would look like a step.
        while True:
            monotonic_s = self._clock.monotonic_s()
            now = read_utc(self._clock)
            if self._clock.monotonic_s() - monotonic_s < _READ_S_MAX:
                return now, monotonic_s

    def _add_step(self, size: timedelta, new_from: datetime, last_seqs: Mapping[_Session, int]) -> None:
        is_back = size < ZERO
        _log.info(
            "the clock was set %s by %s", "back" if is_back else "forward", format_duration(abs(size).total_seconds())
        )
        step = _Step(self.era, is_back, self.now - size, new_from, {**last_seqs} if is_back else {})
        self._steps = [*self._steps, step][-STEPS_MAX:]
        self.era = Era(self.era.back + max(-size, ZERO), self.era.forward + max(size, ZERO))
        self.is_changed = True

    def find_era(self, at: datetime, position: tuple[_Session, int] | None = None) -> Era:
        """Return the era in which the server's clock showed `at`, or the latest such era if there are several.

        For the arrival time of a row, `position` is its session and seq.
        """
        steps = self._steps
        era = self.era
        latest = self.now
        if position is not None:
            session, seq = position
            for index, step in enumerate(steps):
                if seq <= step.last_seqs.get(session, -1):
                    steps = steps[:index]
                    era = step.before
                    latest = step.old_until
                    break

        # A time after the end of an era belongs to an earlier one, if the clock has ever shown it.
        was_shown = any(step.is_back and at <= step.old_until + _TOLERANCE for step in steps)
        for step in reversed(steps):
            is_after_era = at > latest + _TOLERANCE
            if step.is_back and is_after_era:
                if position is not None:
                    # The row was on its way to the lake during the step. Soon its time will not show that any more.
                    step.last_seqs[position[0]] = position[1]
                    self.is_changed = True
            elif at >= step.new_from and not (is_after_era and was_shown):
                break
            era = step.before
            latest = step.old_until
        return era

    def find_earliest(self, since: datetime) -> datetime:
        """Return a wall time that no row has preceded from `since` on. It is earlier if the clock stepped forward."""
        steady = since + self.era.steady_offset
        eras = [step.before for step in self._steps if step.old_until + step.before.steady_offset >= steady]
        return min([since, *(steady - era.steady_offset for era in eras)])

    def get_age_s(self, at: datetime) -> float:
        """Return the time that has elapsed since the server's clock showed `at`."""
        return max(0.0, (self.steady - at - self.find_era(at).steady_offset).total_seconds())

    def take_changes(self) -> dict[str, StateEntries]:
        """Return the state to store, by step name."""
        entries = {"now": msgspec.msgpack.encode(self.now)}
        if self.is_changed:
            entries["steps"] = msgspec.msgpack.encode((self.era, self._steps))
        self.is_changed = False
        return {"clock": entries}
