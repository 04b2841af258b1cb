"""Queries with `final=`: each result is written once, when no row can count for it any more.

Whether a row counts is a matter of that row alone: it was received less than `final` after the end of its window, or
after its time where the query has no window. So neither a silent device nor a worker that was down changes a result.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from edgewater.errors import RejectError
from lake.query.saved import read_by, tree_of
from lake.query.syntax_tree import nodes_of
from lake.quoting import identifier, literal

__all__ = ["FinalQuery"]


class FinalQuery:
    """The SQL that a query with `final_s` needs. RejectError: its results do not end with a window."""

    def __init__(self, table: str, text: str, final_s: float) -> None:
        self.table = table
        self._text = text
        self._final = f"to_microseconds({round(final_s * 1e6)})"
        select = tree_of(table, text)["statements"][0]["node"]
        kinds = [kind for node in nodes_of(select) for kind in (node.get("class"), node.get("type"))]
        reads = read_by(table, text)
        alone = kinds.count("SELECT_NODE") == 1 and 0 < len(reads) == kinds.count("BASE_TABLE")
        if not alone or "WINDOW" in kinds or "TABLE_FUNCTION" in kinds or select["modifiers"]:
            raise RejectError(
                "final= is for one SELECT over a stream, without OVER, hop, session, DISTINCT, ORDER BY and LIMIT; "
                "leave it out, or let a second query read this one"
            )
        self.stream = reads[0]
        self._around = next(filter(None, map(self._bucket, select["select_list"])), None)
        grouped = select["group_expressions"] or select["aggregate_handling"] == "FORCE_AGGREGATES"
        if (grouped and self._around is None) or len(select["group_sets"]) > 1:
            raise self.never_ends()

    @staticmethod
    def never_ends() -> RejectError:
        """For a query that adds up rows of any time."""
        return RejectError(
            "with final= each group has to end; select time_bucket(INTERVAL '1 hour', ts) and group by it"
        )

    def _bucket(self, node: dict[str, Any]) -> tuple[str, str] | None:
        """Of `time_bucket(..., ts, ...)` the text before and behind the column."""
        if node.get("function_name") != "time_bucket" or len(node["arguments"]) < 2:
            return None
        column = node["arguments"][1]["expression"]
        if column.get("column_names", [""])[-1].lower() != "ts":
            return None
        text, start, at = self._text.encode(), node["query_location"], column["query_location"]
        behind = text[at + column["query_location_length"] : start + node["query_location_length"]]
        return text[start:at].decode(), behind.decode()

    def _window(self, time: str) -> str:
        return time if self._around is None else time.join(self._around)

    @property
    def _counts(self) -> str:
        return f"(unset_clock IS NULL AND {self._window(f'received_at - {self._final}')} <= {self._window('ts')})"

    @property
    def late(self) -> str:
        """The rows that do not count."""
        return f"FROM {identifier(self.stream)} WHERE {self._counts} IS NOT TRUE"

    def closed(self, landed: datetime) -> str:
        """One value: the time before which results are final, when all received before `landed` is there."""
        return f"SELECT {self._window(f'{_time(landed)} - {self._final}')} AS until"

    def results(self, start: datetime | None = None, end: datetime | None = None) -> str:
        """Those of rows from `start` on and before `end`."""
        bounds = "".join(f" AND ts {sign} {_time(at)}" for sign, at in ((">=", start), ("<", end)) if at is not None)
        stream = identifier(self.stream)
        return f"WITH {stream} AS (FROM main.{stream} WHERE {self._counts}{bounds})\n{self._text}"


def _time(at: datetime) -> str:
    return f"{literal(at.isoformat())}::TIMESTAMPTZ"
