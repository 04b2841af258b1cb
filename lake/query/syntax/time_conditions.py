"""Find the places where a statement reads a table, and the bounds that its WHERE clause puts on times there.

This looks at the syntax alone. Whether a column is a time, and which rows it stands for, is left to `needed_times.py`.

Guarantees: a row of the table that fails the condition of its place cannot reach the result from there. A part of a
WHERE clause that is not understood counts as true. The SQL of a time has only arithmetic on intervals, so a service
may plan it, even if it came from the network.

Limits: a statement with more than `PARTS_MAX` tables and comparisons is not described.
"""

import copy
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache

from lake.query.syntax.analysis import find_table_path, walk_with_ctes
from lake.query.syntax.determinism import CLOCK_KEYWORDS, is_deterministic, name_nondeterminism
from lake.query.syntax.syntax_tree import (
    Node,
    format_expression,
    format_query,
    parse_select,
    parse_template,
    walk_syntax_tree,
)

PARTS_MAX = 100
NOW = "edgewater_now"
"""The column that stands for the current time in the SQL of a bound."""

_CACHED_QUERIES_MAX = 128
_CLOCKS = {
    **dict.fromkeys(("now", "current_timestamp", "get_current_timestamp", "transaction_timestamp"), NOW),
    **dict.fromkeys(("today", "current_date"), f"{NOW}::DATE"),
    **dict.fromkeys(("localtimestamp", "current_localtimestamp"), f"{NOW}::TIMESTAMP"),
}
_TIME_TYPES = {"date", "timestamp", "datetime", "timestamptz", "timestamp with time zone"}
_ROUNDING_FUNCTIONS = {"time_bucket", "date_trunc", "datetrunc", "timezone"}
"""Their second argument is a time, and their result rises with it."""
_INTERVAL_UNITS = ("microsecond", "millisecond", "second", "minute", "hour", "day", "week", "month", "quarter", "year")
_ARITHMETIC = {"+", "-", "*", "/", "trunc", *(f"to_{unit}s" for unit in _INTERVAL_UNITS)}
_ARITHMETIC_CLASSES = {"CONSTANT", "PARAMETER", "CAST", "TYPE", "FUNCTION"}
_CONSTANT_CLASSES = _ARITHMETIC_CLASSES | {"OPERATOR", "CASE", "COMPARISON", "CONJUNCTION", "BETWEEN"}
_YEAR = re.compile(r"\s*\d{4}\D")
_GREATER = {"COMPARE_GREATERTHAN", "COMPARE_GREATERTHANOREQUALTO"}
_LESS = {"COMPARE_LESSTHAN", "COMPARE_LESSTHANOREQUALTO"}


@dataclass(frozen=True, slots=True)
class Comparison:
    """Says that a time is at least a bound, at most that bound, or both.

    Attributes:
        select: A SELECT of only the time from the table.
        bound: An expression that may have parameters and `NOW`. It rises with `NOW`, or depends only on its date.
        is_plain: Whether it compares a column as it is, and outside any OR. DuckDB skips a table's rows by those.
    """

    select: str
    bound: str
    is_lower: bool
    is_upper: bool
    is_plain: bool


@dataclass(frozen=True, slots=True)
class Junction:
    """Holds if all `parts` do, or with `is_any` if one does. It is true by default."""

    parts: tuple[Condition, ...] = ()
    is_any: bool = False

    def list_comparisons(self) -> Iterator[Comparison]:
        for part in self.parts:
            if isinstance(part, Junction):
                yield from part.list_comparisons()
            else:
                yield part


Condition = Comparison | Junction


@dataclass(frozen=True, slots=True)
class TableRead:
    """One place where a statement names a table."""

    table: str
    condition: Junction = Junction()


class _UnsupportedError(Exception):
    """The statement may read tables that its syntax does not show, or is too large."""


@lru_cache(_CACHED_QUERIES_MAX)
def find_table_reads(sql: str) -> tuple[TableRead, ...]:
    """Return all places where a SELECT names a table, or none if they cannot be determined."""
    if (root := parse_select(sql)) is None:
        return ()
    try:
        return tuple(_StatementReader(root).list_reads())
    except _UnsupportedError, RecursionError:
        return ()


class _StatementReader:
    def __init__(self, root: Node) -> None:
        self._root = root
        self._parts = 0

    def list_reads(self) -> Iterator[TableRead]:
        selects: dict[int, Node] = {}
        for node, ctes in walk_with_ctes(self._root):
            path = find_table_path(node, ctes)
            # `mean_of` reads a table that it is not given.
            if path is None or node.get("function_name") == "mean_of" or _hides_clock_keyword(node):
                raise _UnsupportedError
            if node.get("type") == "SELECT_NODE" and node["where_clause"] and not node["sample"]:
                # The walk reaches a SELECT before its tables.
                selects |= {id(table): node for table in list_filtered_tables(node["from_table"])}
            elif path:
                yield self._read_table(path[-1], node, selects.get(id(node)))

    def _count_part(self) -> None:
        self._parts += 1
        if self._parts > PARTS_MAX:
            raise _UnsupportedError

    def _read_table(self, name: str, table: Node, select: Node | None) -> TableRead:
        self._count_part()
        if select is None:
            return TableRead(name)
        condition = self._read_condition(select["where_clause"], table, select, is_required=True)
        return TableRead(name, Junction((condition,)))

    def _read_condition(self, node: Node, table: Node, select: Node, *, is_required: bool) -> Condition:
        """Describe a part of a WHERE clause. `is_required` is False within an OR."""

        def compare(time: Node, bound: Node, *, is_lower: bool, is_upper: bool) -> Condition:
            column = _find_operand(time)
            if column["class"] != "COLUMN_REF" or _get_clock(column) or not _may_be_time(bound):
                return Junction()
            if (bound_sql := _format_bound(bound)) is None:
                return Junction()

            self._count_part()
            alias = _find_alias(column, select) if select["from_table"] is table else None
            is_plain = is_required and time is column and alias is None
            return Comparison(_select_time(time, table, alias), bound_sql, is_lower, is_upper, is_plain)

        kind = node["type"]
        if kind in ("CONJUNCTION_AND", "CONJUNCTION_OR"):
            is_any = kind == "CONJUNCTION_OR"
            is_required = is_required and not is_any
            parts = [self._read_condition(part, table, select, is_required=is_required) for part in node["children"]]
            return _join(parts, is_any=is_any)

        if kind == "COMPARE_BETWEEN":
            lower = compare(node["input"], node["lower"], is_lower=True, is_upper=False)
            upper = compare(node["input"], node["upper"], is_lower=False, is_upper=True)
            return _join([lower, upper])

        if kind == "COMPARE_IN":
            time, *values = node["children"]
            return _join([compare(time, value, is_lower=True, is_upper=True) for value in values], is_any=True)

        if kind == "COMPARE_EQUAL" or kind in _GREATER | _LESS:
            forward = compare(node["left"], node["right"], is_lower=kind not in _LESS, is_upper=kind not in _GREATER)
            backward = compare(node["right"], node["left"], is_lower=kind not in _GREATER, is_upper=kind not in _LESS)
            return _join([forward, backward])
        return Junction()


def _join(parts: Sequence[Condition], *, is_any: bool = False) -> Junction:
    """Return the AND or the OR of `parts`, without those that are always true."""
    bounding = tuple(part for part in parts if part != Junction())
    return Junction() if is_any and len(bounding) < len(parts) else Junction(bounding, is_any)


def _hides_clock_keyword(node: Node) -> bool:
    """Return True if a node may give a column a name such as `current_date`, which then is not the clock."""
    for key, value in node.items():
        if key not in ("column_names", "function_name", "path"):
            names = value if isinstance(value, list) else [value]
            if any(isinstance(name, str) and name.lower() in CLOCK_KEYWORDS for name in names):
                return True
    return False


def list_filtered_tables(item: Node) -> Iterator[Node]:
    """Yield the tables of a FROM clause whose rows may be filtered before they are joined."""
    if item["sample"]:
        return
    if item["type"] == "BASE_TABLE":
        yield item
    if item["type"] != "JOIN" or item["alias"]:
        return

    is_ordinary = item["ref_type"] in ("REGULAR", "CROSS", "NATURAL")
    if item["join_type"] in ("INNER", "LEFT", "SEMI", "ANTI") and (is_ordinary or item["ref_type"] == "ASOF"):
        yield from list_filtered_tables(item["left"])
    if item["join_type"] in ("INNER", "RIGHT") and is_ordinary:
        yield from list_filtered_tables(item["right"])


def _is_arithmetic(tree: object) -> bool:
    """Return True for constants that take no time or memory to evaluate, such as `7 * INTERVAL 1 DAY`."""
    for node in walk_syntax_tree(tree):
        kind = node.get("class", "CONSTANT")
        if kind not in _ARITHMETIC_CLASSES or node.get("function_name", "+") not in _ARITHMETIC:
            return False
        if node.get("schema") or (kind == "TYPE" and node["children"]):
            return False
    return True


def _find_operand(node: Node) -> Node:
    """Return what remains of an expression without the calls around it that round or move a time."""
    if node["class"] == "CAST" and node["type_expr"].get("type_name", "").lower() in _TIME_TYPES:
        return _find_operand(node["child"])
    if node["class"] != "FUNCTION" or node["schema"] or any(item["name"] for item in node["arguments"]):
        return node

    name = node["function_name"]
    arguments = [argument["expression"] for argument in node["arguments"]]
    variable = [index for index, argument in enumerate(arguments) if not _is_arithmetic(argument)]
    if len(arguments) < 2 or len(variable) != 1:
        return node
    rises = name == "+" or (name == "-" and variable == [0]) or (name in _ROUNDING_FUNCTIONS and variable == [1])
    return _find_operand(arguments[variable[0]]) if rises else node


def _find_alias(column: Node, select: Node) -> Node | None:
    """Return the selected time that a name in the WHERE clause stands for, unless the table has such a column."""
    name = ".".join(column["column_names"]).lower()
    items: list[Node] = [item for item in select["select_list"] if item["alias"].lower() == name]
    is_time = len(items) == 1 and _find_operand(items[0])["class"] == "COLUMN_REF"
    return items[0] if is_time else None


def _select_time(time: Node, table: Node, alias: Node | None) -> str:
    name = "edgewater_time"
    items = copy.deepcopy([*([] if alias is None else [alias]), time | {"alias": name}])
    for node in walk_syntax_tree(items):
        if len(path := node.get("column_names", ())) == 3 and path[0].lower() == "main":
            del path[0]  # The planner knows no schemas.

    select = format_query(parse_template("SELECT 1") | {"select_list": items, "from_table": table})
    return select if alias is None else f"SELECT {name} FROM ({select})"  # noqa: S608 - DuckDB has formatted it


def _get_clock(node: Node) -> str | None:
    """Return the SQL in terms of `NOW`, if `node` asks for the current time or date."""
    return None if node.get("arguments") or node.get("schema") else _CLOCKS.get(name_nondeterminism(node))


def _may_be_time(bound: Node) -> bool:
    """Return False for a number, or a text such as a device's name. Most filters compare those."""
    literal = bound.get("literal")
    return literal is None or (literal["kind"] == "STRING" and _YEAR.match(literal["text"]) is not None)


def _format_bound(bound: Node) -> str | None:
    """Return the value of `Comparison.bound`, or None if the expression is no such constant."""
    for node in walk_syntax_tree(bound):
        if node.get("class", "CONSTANT") not in _CONSTANT_CLASSES and not _get_clock(node):
            return None

    bound = copy.deepcopy(bound)
    clocks = [node for node in walk_syntax_tree(bound) if _get_clock(node)]
    uses_only_date = all(_get_clock(node) == _CLOCKS["today"] for node in clocks)
    if not uses_only_date and not _get_clock(_find_operand(bound)):
        return None

    for node in clocks:
        replacement = parse_template(f"SELECT {_get_clock(node)}")["select_list"][0]
        node.clear()
        node.update(replacement)
    return format_expression(bound) if is_deterministic(bound) else None
