"""Count protocol violations by clients, rate-limit their log lines, and summarize them in one service alert.

The counts start at zero with each process.

Limits: for each kind of violation, at most LOGGED_MAX lines are logged in WINDOW_S seconds, plus one line with the
number that were suppressed. The alert clears WINDOW_S after the last violation.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

WINDOW_S = 60.0
LOGGED_MAX = 5


class ViolationKind(Enum):
    """A kind of violation. Its value is the counter's name in the status file and the description used in the alert."""

    REFUSED = "connections_refused", "connection{s} rejected at connections_max"
    STALLED = "connections_stalled", "stalled connection{s} closed"
    UNIDENTIFIED = "connections_unidentified", "connection{s} rejected for lack of a service certificate"
    MALFORMED = "requests_malformed", "malformed request{s}"
    UNSUPPORTED = "requests_unsupported", "request{s} with an unsupported version"
    FAILED = "requests_failed", "connection{s} closed after a failed request"

    @property
    def counter(self) -> str:
        """The name of the counter in the status file."""
        return self.value[0]

    def describe(self, count: int) -> str:
        """Return the description in the singular or the plural, to follow `count`."""
        return self.value[1].format(s="" if count == 1 else "s")


@dataclass
class _ViolationCounter:
    total: int = 0
    window_from_s: float = float("-inf")
    in_window: int = 0
    last_s: float = float("-inf")
    since_quiet: int = 0


class ViolationTracker:
    """Counters for all kinds of violation. Times are seconds on any monotonic clock."""

    def __init__(self) -> None:
        self._counters = {kind: _ViolationCounter() for kind in ViolationKind}

    def add(self, kind: ViolationKind, now_s: float) -> bool:
        """Count a violation, and return True if it should be logged."""
        counter = self._counters[kind]
        if now_s - counter.last_s >= WINDOW_S:
            counter.since_quiet = 0
        if now_s - counter.window_from_s >= WINDOW_S:
            counter.window_from_s = now_s
            counter.in_window = 0
        counter.total += 1
        counter.in_window += 1
        counter.since_quiet += 1
        counter.last_s = now_s
        return counter.in_window <= LOGGED_MAX

    def pop_suppressed_summaries(self, now_s: float) -> list[str]:
        """Return, once, a log line for each finished window in which violations were suppressed."""
        lines = []
        for kind, counter in self._counters.items():
            suppressed = counter.in_window - LOGGED_MAX
            if suppressed > 0 and now_s - counter.window_from_s >= WINDOW_S:
                lines.append(f"{suppressed} more {kind.describe(suppressed)} in {WINDOW_S:.0f} s")
                counter.in_window = 0
        return lines

    def counts(self) -> Mapping[str, int]:
        """Return the totals since the process started, keyed by counter name."""
        return {kind.counter: counter.total for kind, counter in self._counters.items()}

    def format_alert(self, now_s: float) -> str:
        """Return a one-sentence alert, or "" if there was no violation in the last WINDOW_S seconds."""
        recent = [
            f"{counter.since_quiet} {kind.describe(counter.since_quiet)}"
            for kind, counter in self._counters.items()
            if now_s - counter.last_s < WINDOW_S
        ]
        return f"clients: {', '.join(recent)}; see the log server's standard error for examples" if recent else ""
