"""Queries whose results can be computed window by window: one SELECT over a stream, with a `time_bucket` of `ts`."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from edgewater.errors import RejectError
from lake.query.saved_queries import find_referenced_tables, parse_query
from lake.query.syntax_tree import walk_syntax_tree
from lake.tables.sql_quoting import quote_identifier, quote_literal

__all__ = ["StoredQuery", "WindowedQuery", "time_literal"]


class WindowedQuery:
    """What `final=` and `stored=` have in common; `option` is which. RejectError: the query is none of that kind."""

    def __init__(self, table: str, text: str, option: str) -> None:
        self.table = table
        self.text = text
        self.option = option
        select = parse_query(table, text)["statements"][0]["node"]
        kinds = [kind for node in walk_syntax_tree(select) for kind in (node.get("class"), node.get("type"))]
        reads = find_referenced_tables(table, text)
        alone = kinds.count("SELECT_NODE") == 1 and 0 < len(reads) == kinds.count("BASE_TABLE")
        if not alone or "WINDOW" in kinds or "TABLE_FUNCTION" in kinds or select["modifiers"]:
            raise RejectError(
                f"{option} is for one SELECT over a stream, without OVER, hop, session, DISTINCT, ORDER BY and LIMIT; "
                "leave it out, or let a second query read this one"
            )
        self.stream = reads[0]
        bucket = next(filter(self._bucket, select["select_list"]), None)
        self._around = None if bucket is None else self._bucket(bucket)
        self.column: str = "" if bucket is None else bucket["alias"]
        """Of the results, with the start of their window."""
        grouped = select["group_expressions"] or select["aggregate_handling"] == "FORCE_AGGREGATES"
        if (grouped and bucket is None) or len(select["group_sets"]) > 1:
            raise self.never_ends()

    def never_ends(self) -> RejectError:
        """For a query that adds up rows of any time."""
        return RejectError(
            f"with {self.option} each group has to end; select time_bucket(INTERVAL '1 hour', ts) AS start and group "
            "by it"
        )

    def _bucket(self, node: dict[str, Any]) -> tuple[str, str] | None:
        """Of `time_bucket(..., ts, ...)` the text before and behind the column."""
        if node.get("function_name") != "time_bucket" or len(node["arguments"]) < 2:
            return None
        column = node["arguments"][1]["expression"]
        if column.get("column_names", [""])[-1].lower() != "ts":
            return None
        text, start, at = self.text.encode(), node["query_location"], column["query_location"]
        behind = text[at + column["query_location_length"] : start + node["query_location_length"]]
        return text[start:at].decode(), behind.decode()

    def window(self, time: str) -> str:
        """SQL for the start of the window of a time."""
        return time if self._around is None else time.join(self._around)

    def over(self, where: str) -> str:
        """The query, of those rows of its stream."""
        stream = quote_identifier(self.stream)
        return f"WITH {stream} AS (FROM main.{stream} WHERE {where})\n{self.text}"


class StoredQuery(WindowedQuery):
    """One with `stored=True`."""

    def __init__(self, table: str, text: str) -> None:
        super().__init__(table, text, "stored=")
        if self._around is None or not self.column:
            raise self.never_ends()
        if len(find_referenced_tables(table, text)) > 1:
            raise RejectError("stored= is for a query without JOIN; let a second query read this one and join")
        self._length = self._around[0].partition("(")[2].rpartition(",")[0]

    def results(self, first: datetime | None = None, last: datetime | None = None) -> str:
        """Those of the windows from `first` to `last`, or of all."""
        where = "unset_clock IS NULL AND ts IS NOT NULL"
        if first is None or last is None:
            return self.over(where)
        low, high = time_literal(first), time_literal(last)
        # Only bounds of `ts` itself let files be skipped; wide ones, since local days and months differ in length.
        margin = f"2 * ({self._length})::INTERVAL"
        near = f"ts BETWEEN {low} - {margin} AND {high} + {margin}"
        return self.over(f"{where} AND {near} AND {self.window('ts')} BETWEEN {low} AND {high}")


def time_literal(at: datetime) -> str:
    """As SQL."""
    return f"{quote_literal(at.isoformat())}::TIMESTAMPTZ"
