"""Recognize a query that needs only the first or last few rows of `wide` in the order of time.

That is a SELECT of this form, alone or inside a statement that reads `wide` nowhere else:

    SELECT expressions FROM wide [WHERE filter] [ORDER BY ts [DESC], ...] LIMIT n [OFFSET m]

Each row of the view must give exactly one row of the result if it passes the filter, and the filter must give the same
answer when it is run again. `wide_range.py` then finds the times of those rows.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from lake.query.engine import QueryParameters
from lake.query.syntax.determinism import is_deterministic, name_nondeterminism
from lake.query.syntax.syntax_tree import (
    Node,
    format_expression,
    format_query,
    name_parameters,
    parse_select,
    parse_template,
    walk_syntax_tree,
)
from lake.snapshots.wide_view import WIDE

_KEY_COLUMNS = {"device", "ts"}
_CURRENT_TIME = {"now", "current_timestamp", "get_current_timestamp", "transaction_timestamp"}
_FORBIDDEN_CLAUSES = ("group_expressions", "group_sets", "having", "qualify", "sample")
_UNSUPPORTED_EXPRESSIONS = {"SUBQUERY", "WINDOW", "LAMBDA", "POSITIONAL_REFERENCE"}


class _UnsupportedError(Exception):
    """The query does not have the form."""


@dataclass(frozen=True, slots=True)
class LimitedQuery:
    """A statement that needs only the first `rows` rows of `wide` that pass its filters, and their ties.

    Attributes:
        sql: The statement to run. If the filter asks for the current time, that has become a constant.
        rows: The sum of LIMIT and OFFSET.
        key_filter: The conditions on `device` and `ts` alone, in SQL.
        value_filter: The other conditions, or an empty string if there are none.
        calls: The selected and sorted expressions that call a function. The caller must check that none aggregates or
            unnests, which only DuckDB knows.
        parameters: The values of all parameters, by name or number.
        reads_only_wide: Whether the statement names no other table.
    """

    sql: str
    rows: int
    is_descending: bool
    key_filter: str
    value_filter: str
    calls: tuple[str, ...]
    parameters: Mapping[str, object]
    reads_only_wide: bool


def find_limited_query(
    sql: str, parameters: QueryParameters | None, columns: Collection[str], now_us: int
) -> LimitedQuery | None:
    """Describe `sql` if it has the form, and return None if not. `columns` are the lower-case names of the view's."""
    if (root := parse_select(sql)) is None:
        return None
    try:
        return _describe(sql, root, name_parameters(parameters), columns, now_us)
    except _UnsupportedError:
        return None


def _require(condition: object) -> None:
    if not condition:
        raise _UnsupportedError


def _describe(
    sql: str, root: Node, values: Mapping[str, object], columns: Collection[str], now_us: int
) -> LimitedQuery:
    select, reads_only_wide = _find_select(root)
    modifiers = {modifier["type"]: modifier for modifier in select["modifiers"]}
    modifier_types = [modifier["type"] for modifier in select["modifiers"]]
    _require(modifier_types in (["LIMIT_MODIFIER"], ["ORDER_MODIFIER", "LIMIT_MODIFIER"]))
    limit = modifiers["LIMIT_MODIFIER"]
    orders = modifiers.get("ORDER_MODIFIER", {}).get("orders", [])
    _require(limit["limit_type"] == "ROW_COUNT" and limit["limit"])
    rows = sum(_read_count(limit[part], values) for part in ("limit", "offset") if limit[part])

    expressions = [*select["select_list"], *(order["expression"] for order in orders)]
    nodes = walk_syntax_tree([expressions, select["where_clause"]])
    _require(not any(node.get("class") in _UNSUPPORTED_EXPRESSIONS for node in nodes))
    if _freeze_current_time(select["where_clause"], columns, now_us):
        # The filter has a fixed time, so any other use of the clock would disagree with it.
        _require(is_deterministic(root))
        sql = format_query(root)

    scope = _Scope(select, columns)
    _require(not orders or scope.is_time(orders[0]["expression"]))
    conditions = [scope.resolve(condition) for condition in _split_conjunction(select["where_clause"])]
    _require(is_deterministic(conditions) and not any(map(_has_star, conditions)))

    # Conditions on the keys can be applied to the readings. The others need the pivoted rows.
    on_keys = [condition for condition in conditions if _list_columns(condition) <= _KEY_COLUMNS]
    on_values = [condition for condition in conditions if condition not in on_keys]
    return LimitedQuery(
        sql,
        rows,
        # Without an order any rows will do, and the newest are the most useful.
        is_descending=not orders or orders[0]["type"] == "DESCENDING",
        key_filter=" AND ".join(map(format_expression, on_keys)) or "true",
        value_filter=" AND ".join(map(format_expression, on_values)),
        calls=tuple(format_expression(scope.resolve(call)) for call in _list_calls(expressions)),
        parameters=values,
        reads_only_wide=reads_only_wide,
    )


def _find_select(root: Node) -> tuple[Node, bool]:
    """Return the only SELECT that reads the view, and whether the statement reads nothing else."""
    nodes = [*walk_syntax_tree(root)]
    # A table function can reach the view by a string, and a CTE can hide it.
    _require(not any(node.get("type") in ("TABLE_FUNCTION", "SHOW_REF") for node in nodes))
    ctes = [entry["key"].lower() for node in nodes for entry in (node.get("cte_map") or {}).get("map", ())]
    tables = [node for node in nodes if node.get("type") == "BASE_TABLE"]
    scans = [table for table in tables if table["table_name"].lower() == WIDE]
    _require(WIDE not in ctes and len(scans) == 1)

    (scan,) = scans
    _require(not (scan["sample"] or scan["column_name_alias"] or scan["at_clause"]))
    select = next((node for node in nodes if node.get("type") == "SELECT_NODE" and node["from_table"] is scan), {})
    _require(select and select["aggregate_handling"] == "STANDARD_HANDLING")
    _require(not any(select[clause] for clause in _FORBIDDEN_CLAUSES))
    return select, len(tables) == 1


def _read_count(expression: Node, values: Mapping[str, object]) -> int:
    count: object = None
    if expression["class"] == "PARAMETER":
        count = values.get(expression["identifier"].lower())
    elif expression["class"] == "CONSTANT" and expression["literal"]["kind"] == "INTEGER":
        text = expression["literal"]["text"]
        if text.isdecimal():
            count = int(text)
    if not isinstance(count, int) or count < 0:
        raise _UnsupportedError
    return count


def _freeze_current_time(condition: Node | None, columns: Collection[str], now_us: int) -> bool:
    """Replace now() and its synonyms by a constant, in place. Return whether there were any."""
    clocks = [node for node in walk_syntax_tree(condition) if _is_current_time(node, columns)]
    for node in clocks:
        node.clear()
        node.update(parse_template("SELECT make_timestamptz(0)")["select_list"][0])
        node["arguments"][0]["expression"]["literal"]["text"] = str(now_us)
    return bool(clocks)


def _is_current_time(node: Node, columns: Collection[str]) -> bool:
    name = name_nondeterminism(node)
    is_column = node.get("class") == "COLUMN_REF" and name in columns
    return name in _CURRENT_TIME and not (is_column or node.get("arguments") or node.get("schema"))


def _split_conjunction(condition: Node | None) -> list[Node]:
    if condition is None:
        return []
    if condition["type"] != "CONJUNCTION_AND":
        return [condition]
    return [part for child in condition["children"] for part in _split_conjunction(child)]


def _has_star(expression: Node) -> bool:
    return any(node.get("class") == "STAR" for node in walk_syntax_tree(expression))


def _list_columns(expression: Node) -> set[str]:
    return {node["column_names"][0] for node in walk_syntax_tree(expression) if node.get("class") == "COLUMN_REF"}


def _list_calls(expressions: Iterable[Node]) -> list[Node]:
    """Return the expressions that call a function, including those in `* REPLACE (...)`."""
    values = []
    for item in expressions:
        if item["class"] == "STAR":
            values += [entry["value"] for entry in item["replace_list"]]
        else:
            values.append(item)
    return [item for item in values if any(node.get("class") == "FUNCTION" for node in walk_syntax_tree(item))]


class _Scope:
    """Resolves the names in one SELECT on the view."""

    def __init__(self, select: Node, columns: Collection[str]) -> None:
        self._items: list[Node] = select["select_list"]
        self._table = (select["from_table"]["alias"] or WIDE).lower()
        self._columns = columns

    def resolve(self, tree: Any, aliases: tuple[str, ...] = ()) -> Any:
        """Return a copy of an expression that has only the view's columns, by their unqualified lower-case names."""
        if isinstance(tree, list):
            return [self.resolve(item, aliases) for item in tree]
        if not isinstance(tree, dict):
            return tree
        if tree.get("class") != "COLUMN_REF":
            # In `temperature.round()`, the parser takes the column for a schema.
            _require(tree.get("class") != "FUNCTION" or tree["schema"] in ("", "main"))
            return {key: self.resolve(value, aliases) for key, value in tree.items()}
        if column := self._find_column(tree):
            return tree | {"column_names": [column]}

        # Any other name must be the alias of one selected expression. `aliases` detects one that refers to itself.
        name = ".".join(tree["column_names"]).lower()
        named = self._list_named(name)
        _require(len(named) == 1 and len(tree["column_names"]) == 1 and name not in aliases)
        return self.resolve(named[0], (*aliases, name)) | {"alias": tree["alias"]}

    def is_time(self, key: Node) -> bool:
        """Return True if the sort key is certainly the view's `ts`. A selected column of its name has priority."""
        if key["class"] == "STAR":  # ORDER BY ALL
            is_narrowed = any(key[part] for part in ("expr", "exclude_list", "qualified_exclude_list"))
            is_all = key["columns"] and not is_narrowed
            return is_all and not key["replace_list"] and self._find_column(self._items[0]) == "ts"

        if key["class"] == "CONSTANT":  # ORDER BY 2
            position = _read_count(key, {})
            before = self._items[:position]
            is_known = 0 < position == len(before) and not any(map(_has_star, before))
            return is_known and self._find_column(before[-1]) == "ts"

        if key["class"] != "COLUMN_REF" or not all(map(self._keeps_names, self._items)):
            return False
        named = self._list_named(key["column_names"][-1].lower())
        is_qualified = len(key["column_names"]) > 1
        meanings = [key, *named] if is_qualified or not named else named
        return all(self._find_column(item) == "ts" for item in meanings)

    def _keeps_names(self, item: Node) -> bool:
        """Return False if a selected item could have the name `ts`, or a star an alias, and be something else."""
        if item["class"] == "COLUMN_REF":
            return self._find_column(item) is not None
        if item["class"] != "STAR":
            return not _has_star(item)
        replaced = {entry["key"].lower() for entry in item["replace_list"]}
        is_own = item["relation_name"].lower() in ("", self._table)
        return is_own and not item["alias"] and not item["rename_list"] and "ts" not in replaced

    def _list_named(self, name: str) -> list[Node]:
        return [item for item in self._items if item["alias"].lower() == name]

    def _find_column(self, expression: Node) -> str | None:
        *table, name = map(str.lower, expression.get("column_names") or [""])
        return name if table in ([], [self._table]) and name in self._columns else None
