"""Run the queries of `sql` and `table` rules in threads, so that a slow one does not hold up the service's loop.

The loop waits briefly, so a quick query's result is applied in the pass that starts it. A slower query goes on, and a
later pass collects its result. A query that was slow the last time starts only while no other runs, which leaves a
thread for the quick ones.

Limits: _RUNNING_MAX queries run at once. Until they have run once, two slow queries can delay those of other rules.
"""

import math
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime

from edgewater.system.clock import Clock
from edgewater.system.processes.background_threads import start_thread_without_signals
from edgewater_server.alarms.definition.config_types import AlarmRule
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from edgewater_server.alarms.evaluation.timeline import Timeline
from lake.commits import Commits
from lake.snapshots.internal_snapshot import InternalSnapshot

_RUNNING_MAX = 2
_RESULT_AGE_MAX_S = 60.0
"""No result is collected while the lake is behind. One that has waited for this long says little about the present."""

RuleQuery = Callable[[InternalSnapshot, AlarmRule, datetime, threading.Event], list[Occurrence]]
"""Returns what holds for a rule at a time. Setting the event cancels it."""


@dataclass(frozen=True, slots=True)
class Moment:
    """The time to which a result refers, as wall time and as steady time."""

    now: datetime
    steady: datetime


class QueryRun:
    """One run of a rule's query, which starts at once. `started_s` and `ended_s` are times of the monotonic clock."""

    def __init__(self, rule: AlarmRule, at: Moment, query: RuleQuery, snapshot: InternalSnapshot, clock: Clock) -> None:
        self.rule = rule
        self.at = at
        self.started_s = clock.monotonic_s()
        self.ended_s = math.inf
        self.cancel = threading.Event()
        self._occurrences: list[Occurrence] = []
        self._error: BaseException | None = None

        def run() -> None:
            try:
                self._occurrences = query(snapshot, rule, at.now, self.cancel)
            except BaseException as error:  # noqa: BLE001 - `get_result()` raises it in the loop
                self._error = error
            self.ended_s = clock.monotonic_s()

        self.thread = start_thread_without_signals(run, "alarm query")

    @property
    def has_ended(self) -> bool:
        return self.ended_s < math.inf

    def get_result(self) -> list[Occurrence]:
        """Return the result of a run that has ended, or raise its error."""
        if self._error is not None:
            raise self._error
        return self._occurrences


class QueryRunner:
    """The running queries of a service. They outlast a reload of its state, which any brief failure of the lake causes.

    A pass waits for its queries for `wait_s` in all. With None, it waits for each to end, however long that takes.
    """

    def __init__(self, lake: Commits, timeline: Timeline, clock: Clock, wait_s: float | None) -> None:
        self._lake = lake
        self._timeline = timeline
        self._clock = clock
        self._wait_s = wait_s
        self._runs: dict[str, QueryRun] = {}
        self._cancelled: list[QueryRun] = []
        self._started_s: dict[str, float] = {}
        self._slow: set[str] = set()
        self.timezone = "UTC"

    def set_timezone(self, timezone: str) -> None:
        """Run queries in `timezone`, and cancel those that have started in another zone."""
        if timezone != self.timezone:
            self.cancel_outdated(())
            self.timezone = timezone

    def run(self, active: Iterable[AlarmRule], due: Iterable[AlarmRule], query: RuleQuery) -> dict[str, QueryRun]:
        """Start the `due` rules for which there is room, and return the runs that have ended, by rule.

        The runs of rules that are not `active` are cancelled.
        """
        self.cancel_outdated(active)
        # The rule that has waited longest goes first, so that none is left out for ever.
        waiting = [rule for rule in due if rule.name not in self._runs]
        waiting.sort(key=lambda rule: self._started_s.get(rule.name, -math.inf))

        deadline_s = None if self._wait_s is None else time.monotonic() + self._wait_s
        for rule in waiting:
            running = sum(not run.has_ended for run in self._runs.values())
            if rule.name in self._slow:
                if not running:
                    self._start(rule, query)
            elif running < _RUNNING_MAX:
                run = self._start(rule, query)
                run.thread.join(None if deadline_s is None else deadline_s - time.monotonic())
                if not run.has_ended:
                    break  # The time of this pass is used up.
        return self._collect()

    def _start(self, rule: AlarmRule, query: RuleQuery) -> QueryRun:
        at = Moment(self._timeline.now, self._timeline.steady)
        # Threads cannot share a snapshot, which builds its views on demand.
        snapshot = self._lake.snapshot().with_timezone(self.timezone)
        run = self._runs[rule.name] = QueryRun(rule, at, query, snapshot, self._clock)
        self._started_s[rule.name] = run.started_s
        return run

    def _collect(self) -> dict[str, QueryRun]:
        ended = {name: run for name, run in self._runs.items() if run.has_ended}
        for name, run in ended.items():
            del self._runs[name]
            if self._wait_s is not None and run.ended_s - run.started_s > self._wait_s:
                self._slow.add(name)
            else:
                self._slow.discard(name)

        oldest_s = self._clock.monotonic_s() - _RESULT_AGE_MAX_S
        return {name: run for name, run in ended.items() if self._wait_s is None or run.ended_s >= oldest_s}

    def cancel_outdated(self, rules: Iterable[AlarmRule]) -> None:
        """Cancel the runs from before an edit of the settings or a step of the clock, and those of other rules."""
        current = {rule.name: rule for rule in rules}
        steady_offset = self._timeline.era.steady_offset
        self._cancelled = [run for run in self._cancelled if not run.has_ended]
        for name, run in [*self._runs.items()]:
            if current.get(name) is not run.rule or run.at.steady - run.at.now != steady_offset:
                run.cancel.set()
                self._cancelled.append(self._runs.pop(name))

    def cancel_all(self, timeout_s: float) -> None:
        """Cancel all runs and wait for their threads, because a process may crash if it exits during a query."""
        self.cancel_outdated(())
        deadline_s = time.monotonic() + timeout_s
        for run in self._cancelled:
            run.thread.join(deadline_s - time.monotonic())
