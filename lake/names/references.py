"""List the tables, streams and readings that a setting or a query names."""

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from edgewater.errors import RejectError
from edgewater.protocol.streams import PARTIALS_SUFFIX
from lake.query.errors import UnknownColumnError, UnknownTableError
from lake.query.syntax.analysis import analyze_query, find_table_path
from lake.query.syntax.determinism import CLOCK_KEYWORDS
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.snapshots.saved_queries import find_required_queries, parse_query
from lake.snapshots.wide_view import WIDE
from lake.tables.schema import BUILTIN_TABLES
from lake.views.all_readings_view import READINGS_ALL
from lake.views.table_listing import BUILTIN_VIEWS


class Kind(Enum):
    """The kinds of things that a name can be required to match."""

    TABLE = auto()
    """A table or view that a query can read."""
    EXPIRING_TABLE = auto()
    """A table that stores rows and has a time column, as retention requires."""
    STREAM = auto()
    STREAM_TABLE = auto()
    """A stream that is read from its table, as steps with a key do. Any other table or view will do too."""
    READING = auto()
    TEXT_READING = auto()
    ANY_READING = auto()
    """A reading with numbers or with texts."""
    WIDE_COLUMN = auto()


class Reference(NamedTuple):
    """A name in a setting. `setting` tells the user where it is written, as in "alarm 'too hot'"."""

    setting: str
    kind: Kind
    name: str
    job: str = ""


_KIND_BY_TABLE = {
    "readings": Kind.READING,
    "readings_1m": Kind.READING,
    "device_readings": Kind.READING,
    "readings_text": Kind.TEXT_READING,
    READINGS_ALL: Kind.ANY_READING,
}
"""The tables whose column `name` holds the name of a reading."""
_NOT_READINGS = {"device", "ts", *CLOCK_KEYWORDS}


def list_retention_references(setting: str, tables: Iterable[str]) -> list[Reference]:
    """Return a reference for each table that has an age limit."""
    return [Reference(setting, Kind.EXPIRING_TABLE, table) for table in tables]


def list_queryable_tables(snapshot: InternalSnapshot) -> set[str]:
    """Return the names of all tables and views that a query can read."""
    stored = {*snapshot.tables, *BUILTIN_TABLES}
    mergeable = [table for table in stored if any(column.fold for column in snapshot.columns(table))]
    return {*stored, *(table + PARTIALS_SUFFIX for table in mergeable), *BUILTIN_VIEWS, *snapshot.saved_queries}


def list_query_references(setting: str, sql: str, job: str = "") -> list[Reference]:
    """Return the tables that a SELECT reads and the readings that it asks for by name.

    A reading is recognized in `name = '...'`, `name IN (...)` and `mean_of('...')`, and as a column of a query that
    reads only `wide`. Raise RejectError if `sql` is not one SELECT.
    """
    nodes = [*walk_syntax_tree(parse_query(setting, sql))]
    in_catalog = {node["table_name"].lower() for node in nodes if node.get("schema_name") not in (None, "", "main")}
    tables = [table for table in analyze_query(sql).tables if table not in in_catalog]
    names = [(Kind.TABLE, table) for table in tables]
    for node in nodes:
        if node.get("type") == "SELECT_NODE":
            names += _compared_readings(node, tables)
        elif node.get("function_name") == "mean_of":
            first = [argument["expression"] for argument in node["arguments"][:1]]
            names += [(Kind.READING, name) for name in _strings(first)]
    if tables == [WIDE]:
        names += [(Kind.WIDE_COLUMN, column) for column in _wide_columns(nodes)]
    return [Reference(setting, kind, name, job) for kind, name in dict.fromkeys(names)]


def is_missing_name_error(snapshot: InternalSnapshot, sql: str, error: Exception) -> bool:
    """Return True if `sql` failed only for a table or reading that does not exist, which is reported as a warning."""
    try:
        views = find_required_queries(analyze_query(sql).possible_tables, snapshot.saved_queries)
        texts = [sql, *(view.query for view in views)]
        references = [reference for text in texts for reference in list_query_references("the query", text)]
    except RejectError:
        return False  # The query has another fault, which the caller reports.
    tables = list_queryable_tables(snapshot)
    unknown_table = error.table.lower() if isinstance(error, UnknownTableError) else None
    unknown_column = error.column.lower() if isinstance(error, UnknownColumnError) else None
    return any(
        (kind is Kind.TABLE and name not in tables and name == unknown_table)
        or (kind is Kind.WIDE_COLUMN and name.lower() == unknown_column)
        for _, kind, name, _ in references
    )


def _own_nodes(tree: object) -> Iterator[Node]:
    """Yield the nodes of a tree except in nested SELECTs, which have other tables, and after NOT."""
    if not isinstance(tree, dict | list):
        return
    children = tree.values() if isinstance(tree, dict) else tree
    for child in children:
        if isinstance(child, dict):
            if child.get("type") in ("SELECT_NODE", "OPERATOR_NOT"):
                continue
            yield child
        yield from _own_nodes(child)


def _compared_readings(select: Node, tables: list[str]) -> Iterator[tuple[Kind, str]]:
    """Yield the strings with which one SELECT compares the column `name` of a table of readings."""
    nodes = [*_own_nodes(select)]
    kind_by_column: dict[tuple[str, ...], Kind] = {}
    for node in nodes:
        table = (find_table_path(node) or [""])[-1]
        if table in _KIND_BY_TABLE and table in tables:
            alias = (node["alias"] or table).lower()
            kind_by_column["name",] = kind_by_column[alias, "name"] = _KIND_BY_TABLE[table]
    for node in nodes:
        if node.get("type") not in ("COMPARE_EQUAL", "COMPARE_IN"):
            continue
        operands = node.get("children") or [node["left"], node["right"]]
        for operand in operands:
            if kind := kind_by_column.get(tuple(map(str.lower, operand.get("column_names", ())))):
                yield from ((kind, name) for name in _strings(operands))


def _strings(expressions: Iterable[Node]) -> list[str]:
    literals = [expression["literal"] for expression in expressions if "literal" in expression]
    return [literal["text"] for literal in literals if literal["kind"] == "STRING"]


def _wide_columns(nodes: list[Node]) -> list[str]:
    """Return the columns that a query over `wide` uses and does not define itself."""
    aliases = [node.get("alias") or "" for node in nodes]
    aliases += [alias for node in nodes for key in ("column_name_alias", "aliases") for alias in node.get(key) or ()]
    # Lambda parameters and the columns of table functions and PIVOT look like any other column.
    if any(node.get("type") in ("LAMBDA", "TABLE_FUNCTION", "PIVOT") for node in nodes):
        return []
    defined = {WIDE, *_NOT_READINGS, *map(str.lower, aliases)}
    columns = [node["column_names"][-1] for node in nodes if node.get("type") == "COLUMN_REF"]
    return [column for column in columns if column.lower() not in defined]
