"""Follow how many rows of an export are unsent, and how long the oldest has waited. No I/O.

Limits: a row waits from the first count that includes it, so a restart begins the wait again.
"""

from collections import deque
from typing import NamedTuple

from edgewater.status.notices import Notice
from edgewater.status.services import ExportBacklog
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

_LATE_S = 60.0


class _Count(NamedTuple):
    at_s: float
    finished_after: int
    """The value of `Backlog._finished` at which all rows of this count have an outcome."""


class Backlog:
    """The unsent rows of one destination, which are sent oldest first."""

    def __init__(self) -> None:
        self._finished = 0
        self._counts: deque[_Count] = deque()

    @property
    def rows(self) -> int:
        return self._counts[-1].finished_after - self._finished if self._counts else 0

    def get_wait_s(self, now_s: float) -> float:
        return now_s - self._counts[0].at_s if self._counts else 0.0

    def note_count(self, rows: int, now_s: float) -> None:
        """Note the number of unsent rows. It is lower than expected if rows have left the table."""
        finished_after = self._finished + rows
        since_s = now_s
        while self._counts and self._counts[-1].finished_after >= finished_after:
            since_s = self._counts.pop().at_s
        if rows:
            self._counts.append(_Count(since_s, finished_after))

    def note_outcomes(self, rows: int) -> None:
        self._finished += rows
        while self._counts and self._counts[0].finished_after <= self._finished:
            self._counts.popleft()


def list_lag_warnings(backlogs: list[ExportBacklog]) -> list[Notice]:
    """Return a warning for each export that has a row which has waited for a minute."""
    return [
        Notice(
            level="warning",
            kind="export",
            name=f"{backlog['table']} to {backlog['receiver']}",
            text=f"the export of {backlog['table']} to [to.{backlog['receiver']}] is "
            f"{count_of(backlog['rows'], 'row')} behind, and the oldest has waited for "
            f"{format_duration(backlog['wait_s'])}",
        )
        for backlog in backlogs
        if backlog["wait_s"] >= _LATE_S
    ]
