"""Tells the people who look after many devices how this one is: a short message now and then, beside the batches.

Nothing waits for a report, and one that is lost is followed by the next.
"""

from __future__ import annotations

from edge_agent.spool.spool import Spool
from edgewater.protocol import health_reports, topics
from edgewater.system.clock import Clock

from .broker_failover import BrokerLine
from .problems import Problems

__all__ = ["REPORT_INTERVAL_S", "Reporting"]

REPORT_INTERVAL_S = 10.0
_PAUSE_S = 1.0
"""Between two reports, however often the problem changes."""


class Reporting:
    """Of one agent, for the sender's thread."""

    def __init__(self, spool: Spool, clock: Clock, problems: Problems) -> None:
        self._spool = spool
        self._clock = clock
        self._problems = problems
        self._topic = topics.report_topic(spool.device)
        self._reported = ""
        self.at_s = float("inf")
        """When the next one is due; the first with the connection."""
        self.other_problem = ""
        """What troubles the identity or the functions; set by the main thread."""

    def end(self, line: BrokerLine, now_s: float) -> None:
        """Say the last word of a process that ends in order: its silence is none, and what it held is durable."""
        self.at_s = now_s
        self.turn(line, now_s, ended=True)

    def turn(self, line: BrokerLine, now_s: float, *, ended: bool = False) -> None:
        """Send a report when it is time, or when the problem is another one."""
        problem = self._problems.latest or self.other_problem
        soon = problem != self._reported and now_s >= self.at_s - REPORT_INTERVAL_S + _PAUSE_S
        if not line.usable or (now_s < self.at_s and not soon):
            return
        self._reported, self.at_s = problem, now_s + REPORT_INTERVAL_S
        report = health_reports.make_report(
            time_us=self._clock.time_us(),
            backlog_batches=self._spool.batches,
            backlog_bytes=self._spool.bytes,
            rows_dropped=self._spool.counts.dropped_rows,
            problem=problem,
            ended=ended,
        )
        line.publish(self._topic, health_reports.encode_report(report))
