"""Periodically publish a short report on this device's health, for fleet monitoring.

Reports are not acknowledged or resent. The next report replaces a lost one.
"""

from __future__ import annotations

from edge_agent.spool.spool import Spool
from edgewater.protocol import health_reports, topics
from edgewater.system.clock import Clock

from .broker_failover import BrokerFailover
from .problems import ProblemTracker

__all__ = ["REPORT_INTERVAL_S", "HealthReporter"]

REPORT_INTERVAL_S = 10.0
_INTERVAL_MIN_S = 1.0
"""The minimum time between two reports, however often the problem changes."""


class HealthReporter:
    """Publishes one agent's reports. Use it from the sender's thread."""

    def __init__(self, spool: Spool, clock: Clock, problems: ProblemTracker) -> None:
        self._spool = spool
        self._clock = clock
        self._problems = problems
        self._topic = topics.report_topic(spool.device)
        self._reported_state = ("", False)
        self.is_enabled = True
        self.next_report_s = float("inf")
        """When the next report is due. The first one is sent on connecting."""
        self.other_problem = ""
        """The current problem with the certificate or the functions. The main thread sets it."""
        self.stuck_call = ""
        """Describes the calls that do not return. The main thread sets it."""

    def send_final_report(self, failover: BrokerFailover, now_s: float) -> None:
        """Report a clean shutdown, so that the device is not considered offline. Its backlog is safe in the spool."""
        self.next_report_s = now_s
        self.send_if_due(failover, now_s, ended=True)

    def send_if_due(self, failover: BrokerFailover, now_s: float, *, ended: bool = False) -> None:
        """Send a report if the interval has passed or the problem has changed."""
        problem = self._problems.latest or self.other_problem
        stuck_call = "" if ended else self.stuck_call
        state = (problem, bool(stuck_call))  # The text of a stuck call changes every second.
        problem_changed = (
            state != self._reported_state and now_s >= self.next_report_s - REPORT_INTERVAL_S + _INTERVAL_MIN_S
        )
        if not failover.usable or (now_s < self.next_report_s and not problem_changed):
            return
        self._reported_state = state
        self.next_report_s = now_s + REPORT_INTERVAL_S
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
        )
        failover.publish(self._topic, health_reports.encode_report(report))
