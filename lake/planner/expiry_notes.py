"""Say when a user's query asks for a time whose rows retention has deleted, or reads a table that is not updated.

Limits: a query asks for a time if a WHERE clause compares a column of the table or view with it, or if it is a macro's
`since` or `until`. A query that names no time asks for the rows that exist, and gets no note.
"""

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING

from edgewater.errors import RejectError
from edgewater.protocol.streams import MINUTES, PARTIALS_SUFFIX, READINGS, READINGS_TEXT
from lake.planner.expired_rows import explain_expired_time, find_complete_from_s
from lake.planner.halted_tables import explain_halted
from lake.query.engine import QueryLimits, QueryParameters, ResultStream, run_query
from lake.query.macros.definitions import WINDOW_MACROS
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.sql_parser import parse_sql
from lake.query.syntax.syntax_tree import (
    find_macro_argument,
    format_expression,
    name_parameters,
    select_parameters,
    walk_syntax_tree,
)
from lake.query.syntax.time_conditions import NOW, find_table_reads
from lake.snapshots.saved_queries import find_required_queries
from lake.snapshots.wide_view import WIDE
from lake.tables.schema import HOURS
from lake.views.all_readings_view import READINGS_ALL

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot


def explain_expired(
    snapshot: InternalSnapshot, sql: str, parameters: QueryParameters | None, limits: QueryLimits
) -> str:
    """Return a sentence for each table that has lost rows of the times which `sql` names, and for each that is
    not being updated. Return "" if there is none.

    The times are evaluated under `limits`, in a query process if those are confined.
    """
    try:
        halted = _explain_halted(snapshot, sql, limits)
        snapshot = snapshot.with_timezone(limits.timezone)
        bounds_by_table = _find_bounds(snapshot, sql, limits)
        bounds = sorted(set[str]().union(*bounds_by_table.values()))
        times_s = _evaluate_times(bounds, parameters, limits) if bounds else {}
    except RejectError, RecursionError:
        return ""  # The statement reports its own error.

    sentences = [halted] if halted else []
    for table, own_bounds in sorted(bounds_by_table.items()):
        own_times_s = [times_s[bound] for bound in own_bounds if bound in times_s]
        if own_times_s and (sentence := explain_expired_time(snapshot, table, min(own_times_s))):
            sentences.append(sentence)
    return " ".join(sentences)


@contextmanager
def add_note(stream: AbstractContextManager[ResultStream], note: str) -> Iterator[ResultStream]:
    """Open `stream`, and give its result the note."""
    with stream as result:
        result.note = note
        yield result


def _explain_halted(snapshot: InternalSnapshot, sql: str, limits: QueryLimits) -> str:
    text = sql.lower()
    if not any(entry.name in text for entry in snapshot.catalog):
        return ""
    if limits.is_confined:
        from lake.query.confined.client import check_tree_size

        check_tree_size(sql, limits)
    return explain_halted(snapshot, analyze_query(sql).possible_tables)


def _find_bounds(snapshot: InternalSnapshot, sql: str, limits: QueryLimits) -> dict[str, set[str]]:
    """Return the SQL of the values that may be times, for each table that the statement reads and that has expired."""
    expired_tables = {
        table for table in (*snapshot.tables, MINUTES, HOURS) if find_complete_from_s(snapshot, table) > 0
    }
    if not expired_tables:
        return {}
    if limits.is_confined:
        from lake.query.confined.client import check_tree_size

        check_tree_size(sql, limits)

    macro_bounds = _list_macro_bounds(sql)
    bounds_by_table: dict[str, set[str]] = {}
    for read in find_table_reads(sql):
        bounds = {comparison.bound for comparison in read.condition.list_comparisons()}
        for table in expired_tables & list_inputs(snapshot, read.table):
            bounds_by_table.setdefault(table, set()).update(bounds, macro_bounds)
    return bounds_by_table


def _list_macro_bounds(sql: str) -> list[str]:
    bounds = []
    for node in walk_syntax_tree(parse_sql(sql)):
        name = node["function"].get("function_name") if node.get("type") == "TABLE_FUNCTION" else None
        for parameter in {"since", "until"}.intersection(WINDOW_MACROS.get(name or "", ())):
            argument = find_macro_argument(node, parameter)
            if argument is not None and argument["expression"]["class"] != "SUBQUERY":
                bounds.append(format_expression(argument["expression"]))
    return bounds


def list_inputs(snapshot: InternalSnapshot, name: str) -> set[str]:
    """Return a table's name, or the names of the tables from which a view is computed."""
    views = find_required_queries([name], snapshot.saved_queries)
    names = {name, *(table for view in views for table in view.reads)}
    if {WIDE, READINGS_ALL}.intersection(names).difference(snapshot.tables, snapshot.saved_queries):
        names |= {READINGS, READINGS_TEXT}
    return {table.removesuffix(PARTIALS_SUFFIX) for table in names}


def _evaluate_times(bounds: Sequence[str], parameters: QueryParameters | None, limits: QueryLimits) -> dict[str, float]:
    """Return the Unix times of those bounds that are times."""
    # By way of text, a value of any other type becomes NULL.
    times = ", ".join(f"epoch(TRY_CAST({bound}::VARCHAR AS TIMESTAMPTZ))" for bound in bounds)
    sql = f"SELECT [{times}] AS times FROM (SELECT now() AS {NOW})"  # noqa: S608 - DuckDB has formatted the bounds
    (row,) = run_query([], sql, select_parameters(sql, name_parameters(parameters)), limits, keep=True).dicts()
    return {bound: at_s for bound, at_s in zip(bounds, row["times"], strict=True) if at_s is not None}
