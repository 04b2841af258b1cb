"""Periodically publish a short report on this device's health, for fleet monitoring.

Reports are not acknowledged or resent. The next report replaces a lost one.

A batch is a sign of life too. While batches go out, a healthy report that has been sent twice is repeated only once a
minute. With a send interval every report is sent, because the reports keep the connection alive.

Guarantees: a connected agent sends a batch or a report at least every REPORT_INTERVAL_S + _BATCH_JITTER_S, or once in
its send interval. Bridges of every release rely on that to tell whether it is silent.

Limits: a changed problem is reported at once. With a send interval, that happens at most EARLY_REPORTS_MAX times in an
interval, so that a problem that comes and goes cannot use up a data plan. Damage that was found at the start is a
problem until it has been reported for DAMAGE_REPORTED_S. Time without a connection does not count.
"""

from __future__ import annotations

import functools
import math
import sys
from pathlib import Path

from edge_agent.spool.spool import Spool
from edgewater.protocol import health_reports, topics
from edgewater.protocol.fixed_phrases import format_exit_problem
from edgewater.system.clock import Clock

from .broker_failover import BrokerFailover
from .problems import ProblemTracker

REPORT_INTERVAL_S = 10.0
_UNCHANGED_INTERVAL_S = 60.0
_BATCH_JITTER_S = 1.0
"""The next batch may be this late before a report takes its place."""
_UNCHANGED_REPORTS = 2
"""One may be lost, and a bridge needs two to believe that a clock is wrong."""
_INTERVAL_MIN_S = 1.0
"""The minimum time between two reports, however often the problem changes."""
EARLY_REPORTS_MAX = 4
DAMAGE_REPORTED_S = 86_400.0


@functools.cache  # An import has a reporter for each device.
def find_agent_version() -> str:
    """Return the installed version, or an empty string. `importlib.metadata` would cost the agent too much memory."""
    for folder in sys.path:
        for path in Path(folder).glob("edgewater-*.dist-info"):
            return path.stem.removeprefix("edgewater-")
    return ""


class HealthReporter:
    """Publishes one agent's reports. Use it from the sender's thread."""

    def __init__(self, spool: Spool, clock: Clock, problems: ProblemTracker, send_interval_s: float = 0.0) -> None:
        self._spool = spool
        self._clock = clock
        self._problems = problems
        self._topic = topics.report_topic(spool.device)

        self._reported_state = ("", False)
        self._interval_s = send_interval_s or REPORT_INTERVAL_S
        self._early_reports_max = EARLY_REPORTS_MAX if send_interval_s else math.inf
        self._early_report_times_s: list[float] = []
        self._version = find_agent_version()
        self._reconnects = 0
        self._damage_reported_s = 0.0

        self._may_skip = not send_interval_s
        self._last_summary: object = None
        self._unchanged_reports = 0
        self._reported_at_s = self._batch_sent_s = -math.inf

        self.is_enabled = True
        self.is_expected_back = False
        """Whether the device must be missed if the agent stays away after it has stopped."""
        self.next_report_s = float("inf")
        """When the next report is due, unless it can be skipped. The first one is sent on connecting."""
        self.fallbacks: tuple[str, ...] = ()
        """What the agent does instead of using a bad disk or a damaged file, worst first. The main thread sets it."""
        self.exit_reason = ""
        """The error that ends the agent, if any. The main thread sets it."""
        self.other_problem = ""
        """The current problems with the certificate and the functions. The main thread sets it."""
        self.stuck_call = ""
        """Describes the calls that do not return. The main thread sets it."""
        self.load_warning = ""
        """A warning about what a function file does as it loads. The main thread sets it."""

    def on_connected(self, reconnects: int, now_s: float) -> None:
        """Make a report due, because earlier ones may be lost."""
        self._reconnects = reconnects
        self.next_report_s = now_s
        self.on_new_bridge()

    def on_new_bridge(self) -> None:
        """Do not skip the next reports, because this bridge may not have the last one."""
        self._unchanged_reports = 0

    def on_batch_sent(self) -> None:
        self._batch_sent_s = self._clock.monotonic_s()

    def send_final_report(self, failover: BrokerFailover, now_s: float) -> None:
        """Send a last report. It excuses the device's silence, unless the agent is expected back or has failed."""
        self.next_report_s = now_s
        self._may_skip = False
        self.send_if_due(failover, now_s, ended=not (self.is_expected_back or self.exit_reason))

    def send_if_due(self, failover: BrokerFailover, now_s: float, *, ended: bool = False) -> None:
        """Send a report if the interval has passed or the problem has changed."""
        if not failover.usable:
            return

        problem = self._describe_problems()
        stuck_call = "" if ended else self.stuck_call
        state = (problem, bool(stuck_call))  # The text of a stuck call changes every second.

        last_sign_of_life_s = max(self._reported_at_s, self._batch_sent_s)
        is_quiet = now_s >= last_sign_of_life_s + self._interval_s + _BATCH_JITTER_S
        is_replacing_batch = is_quiet and self._reported_at_s < self._batch_sent_s
        if now_s < self.next_report_s and not is_replacing_batch:
            if state == self._reported_state or not self._may_report_early(now_s):
                return
            self._early_report_times_s.append(now_s)

        is_healthy = state == self._reported_state == ("", False)
        self._reported_state = state
        self.next_report_s = now_s + self._interval_s
        summary = self._summarize(now_s)
        if summary != self._last_summary or not is_healthy:
            self._last_summary = summary
            self._unchanged_reports = 0
        if not is_quiet and self._can_skip(now_s):
            return

        self._unchanged_reports += 1
        self._reported_at_s = now_s
        if not self.is_enabled:
            return

        report = health_reports.make_report(
            time_us=self._clock.time_us(),
            backlog_batches=self._spool.batches,
            backlog_bytes=self._spool.bytes,
            rows_dropped=self._spool.counts.dropped_rows,
            problem=problem,
            ended=ended,
            stuck_call=stuck_call,
            interval_s=self._interval_s,
            agent_version=self._version,
            reconnects=self._reconnects,
            load_warning="" if ended else self.load_warning,
        )
        failover.publish(self._topic, health_reports.encode_report(report))

        if "damage" in self._problems:
            self._damage_reported_s += self._interval_s
            if self._damage_reported_s > DAMAGE_REPORTED_S:
                self._problems.clear("damage")

    def _describe_problems(self) -> str:
        if self.exit_reason:
            return format_exit_problem(self.exit_reason)
        return health_reports.join_problems((*self.fallbacks, self._problems.latest, self.other_problem))

    def _summarize(self, now_s: float) -> object:
        """Return the values whose change is worth a report: a clock step is, but the size of a single batch is not."""
        spool = self._spool
        clock_offset_minutes = round((self._clock.time_us() / 1e6 - now_s) / 60)
        backlog_bytes = spool.bytes if spool.batches > 1 else 0
        return spool.batches, backlog_bytes, spool.counts.dropped_rows, clock_offset_minutes, self.load_warning

    def _can_skip(self, now_s: float) -> bool:
        return (
            self._may_skip
            and self._unchanged_reports >= _UNCHANGED_REPORTS
            and self._reported_at_s < self._batch_sent_s
            and now_s < self._reported_at_s + _UNCHANGED_INTERVAL_S
        )

    def _may_report_early(self, now_s: float) -> bool:
        self._early_report_times_s = [at_s for at_s in self._early_report_times_s if at_s > now_s - self._interval_s]
        is_spaced = now_s >= self._reported_at_s + _INTERVAL_MIN_S
        return is_spaced and len(self._early_report_times_s) < self._early_reports_max
