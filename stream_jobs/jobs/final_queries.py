"""Queries with `final=`: each result is written once, when no row can count for it any more.

Whether a row counts is a matter of that row alone: it was received less than `final` after the end of its window, or
after its time where the query has no window. So neither a silent device nor a worker that was down changes a result.
"""

from __future__ import annotations

from datetime import datetime

from lake.tables.sql_quoting import quote_identifier

from .windows import WindowedQuery, time_literal

__all__ = ["FinalQuery"]


class FinalQuery(WindowedQuery):
    """The SQL that a query with `final_s` needs. RejectError: its results do not end with a window."""

    def __init__(self, table: str, text: str, final_s: float) -> None:
        super().__init__(table, text, "final=")
        self._final = f"to_microseconds({round(final_s * 1e6)})"

    @property
    def _counts(self) -> str:
        return f"(unset_clock IS NULL AND {self.window(f'received_at - {self._final}')} <= {self.window('ts')})"

    @property
    def late(self) -> str:
        """The rows that do not count."""
        return f"FROM {quote_identifier(self.stream)} WHERE {self._counts} IS NOT TRUE"

    def closed(self, landed: datetime) -> str:
        """One value: the time before which results are final, when all received before `landed` is there."""
        return f"SELECT {self.window(f'{time_literal(landed)} - {self._final}')} AS until"

    def results(self, start: datetime | None = None, end: datetime | None = None) -> str:
        """Those of rows from `start` on and before `end`."""
        bounds = "".join(
            f" AND ts {sign} {time_literal(at)}" for sign, at in ((">=", start), ("<", end)) if at is not None
        )
        return self.over(self._counts + bounds)
