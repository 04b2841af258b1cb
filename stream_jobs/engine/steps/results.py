"""Turn what a stateful step has returned into changes to its tables."""

from collections.abc import Sequence
from itertools import batched
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from lake.commits import Commits
from lake.refresh.replacement import Replacement
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.staging.predicates import parse_predicate
from lake.staging.row_deletion import plan_deletion
from lake.tables.row_regions import span_condition
from lake.tables.sql_quoting import quote_identifier
from lake.tables.staging import Removal
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, Span
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

from .failures import CONVERSION_ERRORS, describe_rejected_result
from .protocol import Failure
from .row_labels import KEY
from .step_input import StepInput, make_relation

_PREDICATE_KEYS_MAX = 1000
_ROW_US = f"epoch_us({ROW_TS_COLUMN})"
_SURPLUS = "edgewater surplus"


class Range(NamedTuple):
    """The results of a key from a row time up to, but not including, another."""

    key: str
    start_us: int
    end_us: int


class Difference(NamedTuple):
    """The stored results that the new ones lack, with their KEY, and the new results that are not stored."""

    removed: pa.Table
    added: pa.Table


class ObsoleteResults:
    """For each key, everything from the first to the last obsolete result is deleted, and written again if it stays."""

    def __init__(self) -> None:
        self._bounds: dict[str, tuple[int, int]] = {}

    def __bool__(self) -> bool:
        return bool(self._bounds)

    def add(self, difference: Difference) -> None:
        removed = difference.removed
        if not removed.num_rows:
            return

        times = pa.table({"key": removed[KEY], "us": removed[ROW_TS_COLUMN].cast(pa.int64())})
        for row in times.group_by("key", use_threads=False).aggregate([("us", "min"), ("us", "max")]).to_pylist():
            start, end = self._bounds.get(row["key"], (AFTER_ALL, BEFORE_ALL))
            self._bounds[row["key"]] = min(start, row["us_min"]), max(end, row["us_max"] + 1)

    def subtract_from(self, ranges: Sequence[Range]) -> list[Range]:
        """Return the parts of `ranges` whose results are not deleted."""
        parts = []
        for key, start, end in ranges:
            deleted_start, deleted_end = self._bounds.get(key, (end, end))
            parts += [Range(key, start, min(end, deleted_start)), Range(key, max(start, deleted_end), end)]
        return [part for part in parts if part.start_us < part.end_us]

    def plan_removal(self, source: StepInput, table: str) -> Removal | None:
        ranges = [Range(key, start, end) for key, (start, end) in self._bounds.items()]
        return _plan_removal(source, table, ranges) if ranges else None


def conform_results(
    lake: Commits, table: str, parts: Sequence[pa.Table], failures: list[Failure], accepted: pa.Table | None = None
) -> pa.Table | None:
    """Return the results as `table` stores them. Those that it rejects are found by bisection, and become failures.

    The results must also fit together with the rows `accepted`, which they follow.
    """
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
        if names := _list_result_columns(source.committed, table):
            where = span_condition(span, ROW_TS_COLUMN, None)
            sql = f"SELECT DISTINCT {source.name_result_key(names)} FROM {quote_identifier(table)} WHERE {where}"  # noqa: S608
            keys.update(_query(source, table, sql)[0].to_pylist())
    return keys


def name_result_keys(source: StepInput, rows: pa.Table) -> list[str]:
    """Return the key of each of these results or dead letters."""
    sql = f'SELECT {source.name_result_key(rows.column_names)} FROM "edgewater rows"'  # noqa: S608 - names are quoted
    return [*source.query(sql, rows=rows)[0].to_pylist()]


def plan_results(source: StepInput, table: str, rows: pa.Table | None, ranges: Sequence[Range]) -> Replacement:
    """Return the change that adds `rows` to `table` in place of its results in `ranges`. Equal rows are left alone."""
    difference = compare_results(source, table, rows, ranges)
    obsolete = ObsoleteResults()
    obsolete.add(difference)
    if obsolete:
        difference = compare_results(source, table, rows, obsolete.subtract_from(ranges))

    appended = difference.added if difference.added.num_rows else None
    return Replacement(appended, obsolete.plan_removal(source, table))


def drop_results(source: StepInput, rows: pa.Table, ranges: Sequence[Range]) -> pa.Table:
    """Return the results among `rows` that are outside `ranges`, in their order."""
    times_by_key: dict[str, list[range]] = {}
    for key, start, end in ranges:
        times_by_key.setdefault(key, []).append(range(start, end))

    sql = f'SELECT {source.name_result_key(rows.column_names)}, {_ROW_US} FROM "edgewater rows"'  # noqa: S608 - quoted
    labels = source.query(sql, rows=rows)
    is_kept = []
    for key, time_us in zip(labels[0].to_pylist(), labels[1].to_pylist(), strict=True):
        is_kept.append(not any(time_us in times for times in times_by_key.get(key, ())))
    return rows.filter(pa.array(is_kept, pa.bool_()))


def compare_results(source: StepInput, table: str, rows: pa.Table | None, ranges: Sequence[Range]) -> Difference:
    """Compare `rows` with the stored results in `ranges`. Equal rows are matched one for one."""
    if not _has_results(source, table, ranges):
        return Difference(pa.table({}), pa.table({}) if rows is None else rows)

    tables = {"ranges": _to_table(ranges)}
    both = f'SELECT *, -1 AS "{_SURPLUS}" FROM ({_select_stored(source, table, ranges)})'  # noqa: S608 - names are quoted
    if rows is not None:
        tables["rows"] = rows
        both += f' UNION ALL BY NAME SELECT *, 1 AS "{_SURPLUS}" FROM "edgewater rows"'  # noqa: S608 - a constant

    key = source.name_result_key(_list_result_columns(source.committed, table))
    sql = f"""SELECT *, {key} AS "{KEY}"
        FROM (SELECT * EXCLUDE ("{_SURPLUS}"), sum("{_SURPLUS}")::BIGINT AS "{_SURPLUS}" FROM ({both}) GROUP BY ALL)
        WHERE "{_SURPLUS}" <> 0 ORDER BY {ROW_TS_COLUMN}, "{KEY}" """  # noqa: S608 - names are quoted
    distinct = _query(source, table, sql, **tables)

    surplus = distinct[_SURPLUS]
    removed = _repeat_rows(distinct.drop_columns(_SURPLUS), pc.negate(surplus))
    added = pa.table({}) if rows is None else _repeat_rows(distinct.select(rows.column_names), surplus)
    return Difference(removed, added)


def _repeat_rows(rows: pa.Table, counts: pa.ChunkedArray) -> pa.Table:
    """Return each row as often as its count says. A negative count is like 0."""
    if not pc.any(pc.greater(counts, 1)).as_py():
        return rows.filter(pc.equal(counts, 1))
    return rows.take([index for index, count in enumerate(counts.to_pylist()) for _ in range(count)])


def _has_results(source: StepInput, table: str, ranges: Sequence[Range]) -> bool:
    """A backfill has none, and this is much cheaper than comparing its rows with none."""
    if not ranges or not _list_result_columns(source.committed, table):
        return False
    sql = f"SELECT 1 {_select_stored(source, table, ranges)} LIMIT 1"
    return bool(_query(source, table, sql, ranges=_to_table(ranges)).num_rows)


def _list_result_columns(snapshot: InternalSnapshot, table: str) -> list[str]:
    """Return the columns of `table`, or none if it has no results."""
    names = [column.name for column in snapshot.stored_columns(table)]
    return names if ROW_TS_COLUMN in names and snapshot.files(table) else []


def _query(source: StepInput, table: str, sql: str, **tables: pa.Table) -> pa.Table:
    relations = [make_relation(f"edgewater {name}", rows) for name, rows in tables.items()]
    return source.committed.query_with(relations, sql, [table], source.limits).arrow()


def _to_table(ranges: Sequence[Range]) -> pa.Table:
    return pa.table([*zip(*ranges, strict=True)], ["range_key_", "range_start_", "range_end_"])


def _bound_times(ranges: Sequence[Range]) -> str:
    """Return a condition that is true for all results in `ranges`, and lets DuckDB skip files."""
    first = min(item.start_us for item in ranges)
    last = max(item.end_us for item in ranges)
    return span_condition(Span(first, last), ROW_TS_COLUMN, None)


def _select_stored(source: StepInput, table: str, ranges: Sequence[Range]) -> str:
    key = source.name_result_key(_list_result_columns(source.committed, table))
    return f"""FROM (FROM {quote_identifier(table)} WHERE {_bound_times(ranges)}) SEMI JOIN "edgewater ranges"
        ON {key} = range_key_ AND {_ROW_US} >= range_start_ AND {_ROW_US} < range_end_"""


def _plan_removal(source: StepInput, table: str, ranges: Sequence[Range]) -> Removal | None:
    """Plan the deletion of `ranges`, which has each key at most once."""
    columns = source.committed.stored_columns(table)
    position = f"list_position(?, {source.name_result_key([column.name for column in columns])})"
    where = f"{_ROW_US} >= list_extract(?, {position}) AND {_ROW_US} < list_extract(?, {position})"

    predicates = []
    for group in batched(sorted(ranges, key=lambda item: item.start_us), _PREDICATE_KEYS_MAX, strict=False):
        keys, starts, ends = map(list, zip(*group, strict=True))
        condition = f"{_bound_times(group)} AND {where}"
        predicates.append(parse_predicate(table, condition, [starts, keys, ends, keys], columns))

    deletion = plan_deletion(source.committed, table, predicates) if predicates else None
    return None if deletion is None else deletion.removal
