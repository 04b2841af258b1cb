"""What clients did that they should not, and what the log did about it: counted, logged sparingly, told as one alarm.

**Delivery**: counts are of this process. **Bounds**: of each kind LOGGED_MAX lines in WINDOW_S seconds are logged, and
one that says how many more there were; the alarm is one sentence, and ends WINDOW_S after the last event.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum

__all__ = ["LOGGED_MAX", "WINDOW_S", "Complaints", "Kind"]

WINDOW_S = 60.0
LOGGED_MAX = 5


class Kind(Enum):
    """By the name of their counter in the status, with what the alarm calls them."""

    REFUSED = "connections_refused", "connections beyond connections_max refused"
    STALLED = "connections_stalled", "connections of clients that neither sent nor took their bytes closed"
    UNIDENTIFIED = "connections_unidentified", "connections without a service's certificate refused"
    MALFORMED = "requests_malformed", "malformed requests"
    UNSUPPORTED = "requests_unsupported", "requests in versions that this log does not have"
    FAILED = "requests_failed", "requests that had no answer but to close the connection"

    @property
    def counter(self) -> str:
        """Name in the status file."""
        return self.value[0]

    @property
    def words(self) -> str:
        """What the alarm says."""
        return self.value[1]


@dataclass
class _Tally:
    total: int = 0
    window_from_s: float = float("-inf")
    in_window: int = 0
    last_s: float = float("-inf")
    since_quiet: int = 0


class Complaints:
    """All kinds together; times in seconds of any steady clock."""

    def __init__(self) -> None:
        self._tallies = {kind: _Tally() for kind in Kind}

    def add(self, kind: Kind, now_s: float) -> bool:
        """Count one; whether it is to be logged."""
        tally = self._tallies[kind]
        if now_s - tally.last_s >= WINDOW_S:
            tally.since_quiet = 0
        if now_s - tally.window_from_s >= WINDOW_S:
            tally.window_from_s, tally.in_window = now_s, 0
        tally.total += 1
        tally.in_window += 1
        tally.since_quiet += 1
        tally.last_s = now_s
        return tally.in_window <= LOGGED_MAX

    def unsaid(self, now_s: float) -> list[str]:
        """Lines to log now for what was not logged in windows that are over; each is given once."""
        lines = []
        for kind, tally in self._tallies.items():
            more = tally.in_window - LOGGED_MAX
            if more > 0 and now_s - tally.window_from_s >= WINDOW_S:
                lines.append(f"{more} more {kind.words} in {WINDOW_S:.0f} s")
                tally.in_window = 0
        return lines

    def counts(self) -> Mapping[str, int]:
        """All counters since the start, by name."""
        return {kind.counter: tally.total for kind, tally in self._tallies.items()}

    def alarm(self, now_s: float) -> str:
        """One sentence while there were events in the last WINDOW_S; empty otherwise."""
        recent = [
            f"{tally.since_quiet} {kind.words}"
            for kind, tally in self._tallies.items()
            if now_s - tally.last_s < WINDOW_S
        ]
        return f"clients: {', '.join(recent)}; the log's standard error names some of them" if recent else ""
