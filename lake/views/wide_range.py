"""Restrict `wide` to the times that a query with a LIMIT needs (see `wide_limit.py` for the form of such a query).

DuckDB would pivot all readings before it sorts them, and pushes a bound below the pivot only if that is a constant. So
small queries, the probes, first find the times of the rows that the answer has. The statement then runs on a view that
has only those times.

Guarantees: the answer does not change. The restricted view has all rows of each time that it has, and every row that it
omits either fails the filter or comes after enough rows that pass it. Rows without a time are always kept. If a probe
fails, the statement runs on the whole view and reports its own error.

Limits: this is done for up to `LIMIT_MAX` rows, in lakes with at least `LAKE_ROWS_MIN` readings. A probe pivots at most
`PERIOD_READINGS_MAX` readings, or those of one instant. A filter that few rows pass may need probes of the whole lake.
"""

import re
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.query.engine import QueryLimits, QueryParameters, run_query
from lake.query.relations import Relation
from lake.query.syntax.syntax_tree import select_parameters
from lake.snapshots.wide_view import WIDE
from lake.views.timed_table import TimedTable
from lake.views.wide_limit import LimitedQuery, find_limited_query

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

LAKE_ROWS_MIN = 200_000
"""A smaller lake is pivoted faster than it is probed."""
LIMIT_MAX = 100_000
PERIOD_READINGS_MAX = 2_000_000

_GROWTH = 16
_FIRST_FILES = 2
_SAMPLE_READINGS = 512
"""DuckDB finds this many first rows quickly, but needs seconds for tens of thousands."""
_LISTED_TIMES_MAX = 2000
_TIME_US_MAX = 1 << 61
"""Beyond this, a time may be infinite for DuckDB, or overflow when a period is added."""


def restrict_wide(
    snapshot: InternalSnapshot,
    relations: list[Relation],
    sql: str,
    parameters: QueryParameters | None,
    limits: QueryLimits,
) -> tuple[list[Relation], str]:
    """Return the relations and the statement to run. Both are unchanged if the statement needs the whole view."""
    by_name = {relation.name: relation for relation in relations}
    wide = by_name[WIDE]
    other_selects = [relation.select or "" for relation in relations if relation is not wide]
    if any(re.search(rf"\b{WIDE}\b", select, re.IGNORECASE) for select in other_selects):
        return relations, sql  # Another view reads `wide`, and may need all of its rows.

    table_names = [READINGS]
    if f"FROM {READINGS_TEXT}" in (wide.select or ""):
        table_names.append(READINGS_TEXT)

    try:
        tables = [TimedTable.load(by_name[name], "ts", snapshot.summaries(name)) for name in table_names]
        ranges = [item for table in tables for item in table.list_ranges()]
        is_finite = all(item.low_us > -_TIME_US_MAX and item.high_us < _TIME_US_MAX for item in ranges)
        if sum(item.rows for item in ranges) < LAKE_ROWS_MIN or not is_finite:
            return relations, sql

        column_names = {column.name.lower() for column in wide.columns}
        query = find_limited_query(sql, parameters, column_names, time.time_ns() // 1000)
        if query is None or not 0 < query.rows <= LIMIT_MAX:
            return relations, sql
        times = _Search(query, wide, tables, limits).find_times()
    except RejectError, OSError, pa.ArrowException:
        return relations, sql  # The statement runs on the whole view, and reports its own error.

    condition, periods = _describe_times(sorted({*times}), is_sparse=bool(query.value_filter))
    if any(item.has_nulls for item in ranges):
        condition = f"({condition}) OR ts IS NULL"
    by_name[WIDE] = replace(wide, select=f"FROM ({wide.select}) WHERE {condition}")
    if query.reads_only_wide:
        # Nothing else reads these tables, so they need only the files of those times.
        by_name |= {table.relation.name: table.select_periods(periods) for table in tables}
    return [*by_name.values()], query.sql


def _describe_times(times: Sequence[int], *, is_sparse: bool) -> tuple[str, list[tuple[int, int]]]:
    """Return a condition that holds at the sorted `times`, and the bounds of all periods in which it holds."""
    if not times:
        return "false", []
    between = _build_between(times[0], times[-1])
    if not is_sparse or len(times) > _LISTED_TIMES_MAX:
        return between, [(times[0], times[-1])]
    return f"{between} AND epoch_us(ts) IN ({', '.join(map(str, times))})", [(time_us, time_us) for time_us in times]


def _build_between(low_us: int, high_us: int) -> str:
    return f"ts BETWEEN make_timestamptz({low_us}::BIGINT) AND make_timestamptz({high_us}::BIGINT)"


class _Search:
    """Finds the times of the first rows that pass a query's filters.

    It works with positions, which are times in the order of the query: microseconds, negated if that is descending.
    """

    def __init__(self, query: LimitedQuery, wide: Relation, tables: Sequence[TimedTable], limits: QueryLimits) -> None:
        self._query = query
        self._wide = wide
        self._tables = tables
        self._limits = limits
        self._sign = -1 if query.is_descending else 1
        self._position = f"{self._sign} * epoch_us(ts)"

        self._file_starts: dict[str, int] = {}
        """The first position that each file may have."""
        for table in tables:
            for file, times in table.ranges.items():
                self._file_starts[file] = -times.high_us if query.is_descending else times.low_us

    def find_times(self) -> list[int]:
        """Return the time of each of the first `query.rows` rows. Raise RejectError if a probe fails."""
        if self._query.calls:
            # DuckDB refuses aggregates and unnest() in a WHERE clause.
            condition = " AND ".join(f"{call} IS NULL" for call in self._query.calls)
            self._run([Relation(WIDE, self._wide.columns, [])], f"SELECT 1 FROM {WIDE} WHERE {condition}")  # noqa: S608

        rows_max = _SAMPLE_READINGS if self._query.value_filter else self._query.rows
        positions = self._sample(-_TIME_US_MAX, rows_max)
        # A sample cannot apply the value filter, and may have too few rows. It then only sizes the first period.
        if positions and (self._query.value_filter or len(positions) < self._query.rows):
            sample_length = positions[-1] - positions[0] + 1
            positions = self._search_periods(positions[0], sample_length * _GROWTH)
        return [self._sign * position for position in positions[: self._query.rows]]

    def _sample(self, start: int, rows_max: int) -> list[int]:
        """Return the positions of the first rows from `start` on that pass the key filter, without pivoting.

        They are fewer than `rows_max` if `_SAMPLE_READINGS` readings make no more.
        """
        low_us, high_us = self._to_times(start, _TIME_US_MAX)
        files = [file for table in self._tables for file in table.list_files(low_us, high_us)]
        files.sort(key=self._file_starts.__getitem__)

        order = "DESC" if self._query.is_descending else "ASC"
        keys = f"{self._select_keys(low_us, high_us)} ORDER BY ts {order} LIMIT {_SAMPLE_READINGS}"
        sql = f"SELECT {self._position} AS position, count(*) AS readings FROM ({keys}) GROUP BY device, ts ORDER BY 1"  # noqa: S608

        # Read more and more files, until no unread one starts before the last position of the sample.
        count = _FIRST_FILES
        while True:
            relations = []
            for table in self._tables:
                table_files = [file for file in files[:count] if file in table.ranges]
                relations.append(replace(table.relation, files=table_files))
            positions, readings = (column.to_pylist() for column in self._run(relations, sql).columns)
            positions = positions[:rows_max]

            is_full = len(positions) == rows_max or sum(readings) == _SAMPLE_READINGS
            last = positions[-1] if is_full else _TIME_US_MAX
            needed = sum(self._file_starts[file] < last for file in files)
            if needed <= count:
                return [*positions]
            count = min(needed, count * _GROWTH)

    def _search_periods(self, start: int, length: int) -> list[int]:
        """Pivot one period after another, and return the positions of the first rows that pass both filters."""
        positions: list[int] = []
        while len(positions) < self._query.rows and start < _TIME_US_MAX:
            length = max(1, min(length, _TIME_US_MAX - start))
            period = self._to_times(start, start + length - 1)
            readings = self._count_readings(*period)
            if readings > PERIOD_READINGS_MAX and length > 1:
                length //= _GROWTH
            elif readings:
                positions += self._pivot(*period, self._query.rows - len(positions))
                start += length
                # At this density of readings, the next period has at most three quarters of the limit.
                length = min(length * _GROWTH, length * PERIOD_READINGS_MAX * 3 // (4 * readings))
            else:
                # The period is empty, so jump to the next row.
                start = min(self._sample(start, 1), default=_TIME_US_MAX)
                length *= _GROWTH
        return positions

    def _count_readings(self, low_us: int, high_us: int) -> int:
        """Count the readings of a period that pass the key filter. Stop when they are too many."""
        sql = f"SELECT count(*) FROM ({self._select_keys(low_us, high_us)} LIMIT {PERIOD_READINGS_MAX + 1})"  # noqa: S608
        return int(self._run(self._select_files(low_us, high_us), sql)[0][0].as_py())

    def _pivot(self, low_us: int, high_us: int, count: int) -> list[int]:
        """Return the positions of the first `count` rows of a period that pass both filters."""
        conditions = (_build_between(low_us, high_us), self._query.key_filter, self._query.value_filter or "true")
        sql = f"SELECT min({self._position}, {count}) FROM {WIDE} WHERE {' AND '.join(conditions)}"  # noqa: S608
        return self._run([*self._select_files(low_us, high_us), self._wide], sql)[0][0].as_py() or []

    def _select_keys(self, low_us: int, high_us: int) -> str:
        keys = " UNION ALL ".join(f"SELECT device, ts FROM {table.relation.name}" for table in self._tables)  # noqa: S608
        return f"FROM ({keys}) WHERE {_build_between(low_us, high_us)} AND {self._query.key_filter}"

    def _select_files(self, low_us: int, high_us: int) -> list[Relation]:
        return [replace(table.relation, files=table.list_files(low_us, high_us)) for table in self._tables]

    def _to_times(self, first: int, last: int) -> tuple[int, int]:
        return (-last, -first) if self._query.is_descending else (first, last)

    def _run(self, relations: Sequence[Relation], sql: str) -> pa.Table:
        parameters = select_parameters(sql, self._query.parameters)
        return run_query(relations, sql, parameters, self._limits).arrow()
