"""Turn what a stateful step has returned into changes to its tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import pyarrow as pa

from lake.commits import Commits
from lake.derived.replacement import Replacement
from lake.internal_snapshot import InternalSnapshot
from lake.tables.row_regions import span_condition
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import Removal
from lake.transaction_log.regions import Span
from lake.user_transactions.predicates import parse_predicate
from lake.user_transactions.row_deletion import plan_deletion
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

from .failures import CONVERSION_ERRORS, describe_rejected_result
from .protocol import Failure
from .row_labels import KEY
from .step_input import StepInput, make_relation

__all__ = ["Range", "conform_results", "list_result_keys", "plan_results", "read_results"]

Range = tuple[str, int, int]
"""The results of a key from a row time up to, but not including, another."""

_PREDICATE_KEYS_MAX = 1000
_ROW_US = f"epoch_us({ROW_TS_COLUMN})"


def conform_results(lake: Commits, table: str, parts: Sequence[pa.Table], failures: list[Failure]) -> pa.Table | None:
    """Return the results as `table` stores them. Those that it rejects are found by bisection, and become failures."""
    accepted = None
    pending = [*reversed(parts)]
    while pending:
        rows = pending.pop()
        try:
            checked = lake.check(table, rows)
            if accepted is not None:
                checked = pa.concat_tables([accepted, checked], promote_options="permissive")
            accepted = checked
        except CONVERSION_ERRORS as error:
            if rows.num_rows == 1:
                failures.append(describe_rejected_result(table, rows.to_pylist()[0], error))
            else:
                halves = rows.slice(rows.num_rows // 2), rows.slice(0, rows.num_rows // 2)
                pending += [half.drop_columns(_list_null_columns(half)) for half in halves]
    return accepted


def _list_null_columns(rows: pa.Table) -> list[str]:
    return [name for name in rows.column_names if rows[name].null_count == rows.num_rows]


def list_result_keys(source: StepInput, span: Span) -> set[str]:
    """Return the keys that have results for rows from the times of `span`."""
    keys: set[str] = set()
    for table in source.step.tables:
        if names := _list_result_columns(source.snapshot, table):
            where = span_condition(span, ROW_TS_COLUMN, None)
            sql = f"SELECT DISTINCT {source.name_result_key(names)} FROM {quote_identifier(table)} WHERE {where}"  # noqa: S608
            keys.update(_query(source, table, sql)[0].to_pylist())
    return keys


def read_results(source: StepInput, table: str, ranges: Sequence[Range]) -> pa.Table:
    """Return the stored results in `ranges`."""
    if not ranges or not _list_result_columns(source.snapshot, table):
        return pa.table({})
    return _query(source, table, _select_stored(source, table, ranges), ranges=_to_table(ranges))


def plan_results(source: StepInput, table: str, rows: pa.Table | None, ranges: Sequence[Range]) -> Replacement:
    """Return the change that adds `rows` to `table` in place of its results in `ranges`. Equal rows are left alone."""
    if not _has_results(source, table, ranges):
        return Replacement(rows if rows is not None and rows.num_rows else None)
    names = [*_list_result_columns(source.snapshot, table), *(() if rows is None else rows.column_names)]
    both = f'SELECT *, 0 AS "is new" FROM ({_select_stored(source, table, ranges)})'  # noqa: S608 - names are quoted
    both += "" if rows is None else ' UNION ALL BY NAME SELECT *, 1 AS "is new" FROM "edgewater rows"'
    # For each key, everything from the first to the last obsolete result is deleted, and written again if it stays.
    sql = f"""WITH counted AS (
            SELECT * EXCLUDE ("is new"), sum("is new")::BIGINT AS "new copies", count(*) - "new copies" AS "old copies"
            FROM (SELECT *, {source.name_result_key(names)} AS "{KEY}" FROM ({both})) GROUP BY ALL
        ), bounded AS (
            SELECT *, min({_ROW_US}) FILTER ("old copies" > "new copies") OVER by_key AS "first obsolete",
                max({_ROW_US}) FILTER ("old copies" > "new copies") OVER by_key AS "last obsolete"
            FROM counted WINDOW by_key AS (PARTITION BY "{KEY}")
        )
        SELECT *, "new copies" - if({_ROW_US} BETWEEN "first obsolete" AND "last obsolete", 0, "old copies") AS "to add"
        FROM bounded WHERE "to add" > 0 OR {_ROW_US} = "first obsolete" ORDER BY {ROW_TS_COLUMN}"""  # noqa: S608
    found = _query(source, table, sql, ranges=_to_table(ranges), **({} if rows is None else {"rows": rows}))
    indexes = [index for index, copies in enumerate(found["to add"].to_pylist()) for _ in range(copies)]
    bounds = zip(*(found[name].to_pylist() for name in (KEY, "first obsolete", "last obsolete")), strict=True)
    obsolete = [(key, first, last + 1) for key, first, last in dict.fromkeys(bounds) if first is not None]
    appended = found.select(rows.column_names).take(indexes) if rows is not None and indexes else None
    return Replacement(appended, _plan_removal(source, table, obsolete))


def _has_results(source: StepInput, table: str, ranges: Sequence[Range]) -> bool:
    """A backfill has none, and this is much cheaper than comparing its rows with none."""
    if not ranges or not _list_result_columns(source.snapshot, table):
        return False
    sql = f"SELECT 1 {_select_stored(source, table, ranges)} LIMIT 1"
    return bool(_query(source, table, sql, ranges=_to_table(ranges)).num_rows)


def _list_result_columns(snapshot: InternalSnapshot, table: str) -> list[str]:
    """Return the columns of `table`, or none if it has no results."""
    names = [column.name for column in snapshot.stored_columns(table)]
    return names if ROW_TS_COLUMN in names and snapshot.files(table) else []


def _query(source: StepInput, table: str, sql: str, **tables: pa.Table) -> pa.Table:
    relations = [make_relation(f"edgewater {name}", rows) for name, rows in tables.items()]
    return source.snapshot.query_with(relations, sql, [table], source.limits).arrow()


def _to_table(ranges: Sequence[Range]) -> pa.Table:
    return pa.table([*zip(*ranges, strict=True)], ["range_key_", "range_start_", "range_end_"])


def _bound_times(ranges: Sequence[Range]) -> str:
    """Return a condition that is true for all results in `ranges`, and lets DuckDB skip files."""
    return span_condition(Span(min(item[1] for item in ranges), max(item[2] for item in ranges)), ROW_TS_COLUMN, None)


def _select_stored(source: StepInput, table: str, ranges: Sequence[Range]) -> str:
    key = source.name_result_key(_list_result_columns(source.snapshot, table))
    return f"""FROM (FROM {quote_identifier(table)} WHERE {_bound_times(ranges)}) SEMI JOIN "edgewater ranges"
        ON {key} = range_key_ AND {_ROW_US} >= range_start_ AND {_ROW_US} < range_end_"""


def _plan_removal(source: StepInput, table: str, ranges: Sequence[Range]) -> Removal | None:
    """Plan the deletion of `ranges`, which has each key at most once."""
    columns = source.snapshot.stored_columns(table)
    position = f"list_position(?, {source.name_result_key([column.name for column in columns])})"
    where = f"{_ROW_US} >= list_extract(?, {position}) AND {_ROW_US} < list_extract(?, {position})"
    predicates = []
    for group in _split(sorted(ranges, key=lambda item: item[1])):
        keys, starts, ends = map(list, zip(*group, strict=True))
        condition = f"{_bound_times(group)} AND {where}"
        predicates.append(parse_predicate(table, condition, [starts, keys, ends, keys], columns))
    deletion = plan_deletion(source.snapshot, table, predicates) if predicates else None
    return None if deletion is None else deletion.removal


def _split(ranges: Sequence[Range]) -> Iterator[Sequence[Range]]:
    return (ranges[start : start + _PREDICATE_KEYS_MAX] for start in range(0, len(ranges), _PREDICATE_KEYS_MAX))
