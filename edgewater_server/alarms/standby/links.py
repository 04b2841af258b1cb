"""Measure what an alarm service needs for its work: the lake, a loop that ends its passes, and the first host's rules.

`stream_jobs/failover.py` has the rule by which a service that lacks one of them yields to a standby.

Limits: only its end tells a slow pass from a hung one. So each slow pass that ends doubles the limit, until there has
been none for _SLOW_MEMORY_S. Otherwise two slow services would keep taking the work from each other.
"""

import contextlib
import math
import time
from collections.abc import Callable, Iterator

from edgewater.errors import RetryError
from stream_jobs.cluster.digests import ALARMS, GRANTS, measure_project_link
from stream_jobs.cluster.rule_difference import RULES
from stream_jobs.failover import BROKEN_AFTER_S
from stream_jobs.jobs.state_store import StateTakenError
from stream_jobs.lake_probe import LAKE_LINK, LakeProbe

LOOP_LINK = "the alarm loop"
HUNG_AFTER_S = 25.0
_SLOW_MEMORY_S = 3600.0
_REFUSAL_MEMORY_S = 60.0
"""A standby cannot test whether the lake accepts its writes again, so it assumes that after this long."""


class AlarmLinks:
    """The loop reports its work with `watch()`. Any thread may call the other methods."""

    def __init__(self, probe: LakeProbe, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self.probe = probe
        self._monotonic_s = monotonic_s
        self._limit_s = HUNG_AFTER_S
        self._busy_since_s = math.inf
        self._slow_at_s = self._unreachable_at_s = -math.inf
        self._first_refusal_s = self._last_refusal_s = -math.inf

    @contextlib.contextmanager
    def watch(self) -> Iterator[None]:
        """Return the context for one piece of the loop's work. A RetryError in it counts as a failure of the lake."""
        self._busy_since_s = self._monotonic_s()
        try:
            yield
        except RetryError as error:
            if not isinstance(error, StateTakenError):
                self._note_refusal()
            raise
        finally:
            self._adapt_limit()
            self._busy_since_s = math.inf

    def note_success(self) -> None:
        """Record a pass that has succeeded."""
        self._last_refusal_s = -math.inf

    def _note_refusal(self) -> None:
        if self._unreachable_at_s >= self._busy_since_s:
            return  # The probe has seen this outage, and will see its end.
        if not self._is_refused():
            self._first_refusal_s = self._monotonic_s()
        self._last_refusal_s = self._monotonic_s()

    def _is_refused(self) -> bool:
        return self._monotonic_s() - self._last_refusal_s < _REFUSAL_MEMORY_S

    def _adapt_limit(self) -> None:
        busy_s = self._measure_busy_s()
        if busy_s >= self._limit_s:
            self._limit_s *= 2
        if busy_s >= HUNG_AFTER_S:
            self._slow_at_s = self._monotonic_s()
        elif self._monotonic_s() - self._slow_at_s > _SLOW_MEMORY_S:
            self._limit_s = HUNG_AFTER_S

    def _measure_busy_s(self) -> float:
        # A loop that waits for an unreachable lake is not hung, and a standby without the lake is no better off.
        return self._monotonic_s() - max(self._busy_since_s, self._unreachable_at_s)

    def measure_failures(self, *, has_partner: bool) -> dict[str, float]:
        """Return the failures for a `LinkWatchdog`."""
        return self._measure_own_failures(has_partner=has_partner) | measure_project_link(ALARMS, GRANTS, RULES)

    def _measure_own_failures(self, *, has_partner: bool) -> dict[str, float]:
        if failures := self.probe.measure_failures(has_partner=has_partner):
            self._unreachable_at_s = self._monotonic_s()
            return failures
        if self._is_refused():
            return {LAKE_LINK: self._last_refusal_s - self._first_refusal_s}
        return {LOOP_LINK: BROKEN_AFTER_S} if self._measure_busy_s() >= self._limit_s else {}

    def describe_problem(self) -> str:
        """Return the `waiting_for` of a status if the lake is unreachable or the loop hangs, and otherwise ""."""
        if outage := self.probe.describe_outage():
            return outage
        if self._measure_busy_s() >= self._limit_s:
            return f"{LOOP_LINK}, whose pass has not ended in {self._limit_s:g} s; if that lasts, restart the service"
        return ""
