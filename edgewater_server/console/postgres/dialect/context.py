"""Tell the rules what they need to know about an expression: its type, its constant text, and how it was spelled.

DuckDB finds the types. That of a column comes from describing a query that selects it from the same tables, and that
of a function from describing a call with arguments of the same types. Neither reads a row.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache

import pyarrow as pa

from edgewater.errors import RejectError
from edgewater_server.console.network_sql import MEMORY_BYTES, TIMEOUT_S
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.nodes import (
    build,
    get_function_name,
    list_operands,
    make_call,
    make_string,
    read_spelling,
    replace_node,
)
from lake.query.engine import QueryLimits, run_query
from lake.query.syntax.sql_parser import name_sql_types
from lake.query.syntax.syntax_tree import Node, format_query, parse_template, walk_syntax_tree

INTEGERS = ("TINYINT", "UTINYINT", "SMALLINT", "USMALLINT", "INTEGER", "UINTEGER", "BIGINT")
"""The types that a client sees as integers. The larger ones arrive as `numeric`."""
TIMESTAMPTZ = "TIMESTAMP WITH TIME ZONE"
UNKNOWN = "UNKNOWN"
"""The type of NULL, a quoted constant and a text parameter, all of which take the type that their place needs."""

_TYPE_KEY = "found_type"


@dataclass(slots=True)
class Scope:
    """The CTEs, the FROM clause and the aliases that an expression can name. `outer` has the enclosing query's."""

    outer: Scope | None
    ctes: list[Node] = field(default_factory=list)
    table: Node | None = None
    aliases: dict[str, Node] = field(default_factory=dict)
    column_types: dict[tuple[str, ...], str] = field(default_factory=dict)
    expected_columns: dict[tuple[str, ...], Node] = field(default_factory=dict)
    """The columns that are described together, as soon as the type of one is needed."""

    def expect_columns(self, expressions: list[Node]) -> None:
        """Note the columns that `expressions` name, before the rules change them."""
        for node in expressions:
            if node["class"] == "COLUMN_REF":
                self.expected_columns[tuple(node["column_names"])] = node | {"alias": ""}
            elif node["class"] not in ("LAMBDA", "STAR"):
                self.expect_columns(list_operands(node))


@dataclass(slots=True)
class Context:
    """One query while it is rewritten.

    Attributes:
        values: The value of each parameter, by number.
        parameter_types: The OID of each parameter, by number. That of an open parameter is missing.
        describe: Returns the schema of a query of the lake, given its SQL and its parameters.
        check_limits: Raises if the query was cancelled or its time is over.
        scope: The scope of the expression that is being rewritten.
    """

    sql: str
    timezone: str
    values: Mapping[str, object]
    parameter_types: dict[str, int]
    describe: Callable[[str, Mapping[str, object]], pa.Schema]
    check_limits: Callable[[], object]
    scope: Scope = field(default_factory=lambda: Scope(None))

    def read_spelling(self, node: Node) -> str:
        return read_spelling(node, self.sql)

    def find_text(self, node: Node) -> str | None:
        """Return the text of a quoted constant or a text parameter, or None for any other expression and for NULL."""
        while node["class"] == "CAST" and _is_plain_text_type(node["type_expr"]):
            node = node["child"]
        if node["class"] == "CONSTANT" and node["literal"]["kind"] == "STRING":
            return str(node["literal"]["text"])
        value = self.values.get(node["identifier"]) if node["class"] == "PARAMETER" else None
        return value if isinstance(value, str) else None

    def is_null(self, node: Node) -> bool:
        """Return True for the constant NULL and for a parameter without a value, with or without casts."""
        while node["class"] == "CAST":
            node = node["child"]
        if node["class"] == "PARAMETER":
            return self.values[node["identifier"]] is None
        return bool(node["class"] == "CONSTANT" and node["literal"]["kind"] == "NULL_LITERAL")

    def require_text(self, node: Node, what: str) -> str | None:
        """Return the text of a constant or a parameter, or None for NULL. Raise PostgresError for other expressions."""
        text = self.find_text(node)
        if text is None and not self.is_null(node):
            raise PostgresError("0A000", f"{what} must be a quoted constant or a parameter")
        return text

    def find_type(self, node: Node) -> str:
        """Return DuckDB's name for the type of an expression that has been rewritten. Raise DuckDB's error, if any."""
        if _TYPE_KEY not in node:
            self.check_limits()
            node[_TYPE_KEY] = self._derive_type(node)
        return str(node[_TYPE_KEY])

    def _derive_type(self, node: Node) -> str:
        match node["class"]:
            case "CONSTANT" if node["literal"]["kind"] in ("STRING", "NULL_LITERAL"):
                return UNKNOWN
            case "CONSTANT" if node["literal"]["kind"] == "INTEGER" and len(node["literal"]["text"]) < 10:
                return "INTEGER"  # Nine digits always fit into 32 bits.
            case "PARAMETER":
                return _name_value_type(self.values.get(node["identifier"]))
            case "COMPARISON" | "CONJUNCTION" | "BETWEEN":
                return "BOOLEAN"
            case "OPERATOR" if node["type"] == "GROUPING_FUNCTION":
                return "INTEGER"
            case "COLUMN_REF":
                return self._find_column_type(node)
            case "SUBQUERY":
                return self._describe_in_scope(node) if node["subquery_type"] == "SCALAR" else "BOOLEAN"
            case "CAST":
                return _describe_expression(node | {"child": build("NULL")}, [])

        if any(operand["class"] in ("LAMBDA", "STAR") for operand in list_operands(node)):
            return self._describe_in_scope(node)
        return self._describe_call(node)

    def _find_column_type(self, column: Node) -> str:
        names = tuple(column["column_names"])
        if names in self.scope.expected_columns:
            self._describe_expected_columns()
        if names not in self.scope.column_types:
            try:
                self.scope.column_types[names] = self._describe_in_scope(column)
            except RejectError:
                # Where no column has the name, DuckDB also accepts an alias of the SELECT list.
                item = self.scope.aliases.pop(".".join(names).lower(), None)
                if item is None:
                    raise
                self.scope.column_types[names] = self.find_type(item)
        return self.scope.column_types[names]

    def _describe_expected_columns(self) -> None:
        """Find all their types with one query, because each query of `wide` binds all of its columns again."""
        columns, self.scope.expected_columns = self.scope.expected_columns, {}
        if len(columns) == 1:
            return

        # A struct, because the probe may become a scalar subquery.
        packed = make_call("struct_pack", *columns.values())
        for index, argument in enumerate(packed["arguments"]):
            argument["name"] = f"c{index}"
        try:
            fields = self._probe(packed).field("probe").type
        except RejectError:
            return  # One is an alias or a mistake, which describing each column alone will show.
        self.scope.column_types.update(zip(columns, name_sql_types(pa.schema(fields)).values(), strict=True))

    def _describe_in_scope(self, expression: Node) -> str:
        return name_sql_types(self._probe(expression))["probe"]

    def _probe(self, expression: Node) -> pa.Schema:
        """Return the schema of a query that selects `expression` in the current scope, as the column `probe`."""
        query = parse_template("SELECT 1") | {"select_list": [expression | {"alias": "probe"}]}
        scope: Scope | None = self.scope
        while scope is not None:
            query["cte_map"] = {"map": scope.ctes}
            query["from_table"] = scope.table or query["from_table"]
            scope = scope.outer
            if scope is not None:
                subquery = build("(SELECT 1)")
                subquery["alias"] = "probe"
                subquery["subquery"]["node"] = query
                query = parse_template("SELECT 1") | {"select_list": [subquery]}
        return self.describe(format_query(query), select_parameters(query, self.values))

    def _describe_call(self, call: Node) -> str:
        """Describe `call` with a column in place of each operand, apart from constants, which can decide the type."""
        if call["class"] == "WINDOW":
            window = build("sum(1) OVER ()")
            call = window | {key: call[key] for key in ("type", "function_name", "qualified_name", "arguments")}
        copy = _copy_without_operands(call)
        types: list[str] = []
        for operand, place in zip(list_operands(call), list_operands(copy), strict=True):
            if operand["class"] == "CONSTANT":
                replace_node(place, operand)
            elif (operand_type := self.find_type(operand)) != UNKNOWN:
                replace_node(place, build(f"c{len(types)}"))
                types.append(operand_type)
            elif (text := self.find_text(operand)) is not None:
                replace_node(place, make_string(text))
            elif get_function_name(call) not in ("", "+", "-"):
                replace_node(place, build("CAST(NULL AS VARCHAR)"))
        return _describe_expression(copy, types)


def select_parameters(query: Node, values: Mapping[str, object]) -> dict[str, object]:
    """Return the values of the parameters that occur in `query`, because DuckDB refuses others."""
    numbers = {node["identifier"] for node in walk_syntax_tree(query) if node.get("class") == "PARAMETER"}
    return {number: value for number, value in values.items() if number in numbers}


def _is_plain_text_type(node: Node) -> bool:
    return node["type_name"].lower() in ("varchar", "text") and not node["children"]


def _name_value_type(value: object) -> str:
    """Return the type of a parameter that has no cast. Only DuckDB's dialect leaves one that is not text without."""
    if value is None or isinstance(value, str):
        return UNKNOWN
    return name_sql_types(pa.schema({"value": pa.scalar(value).type}))["value"]


def _copy_without_operands(tree: Node) -> Node:
    """Return a copy of an expression with NULL in place of each of its operands."""

    def copy(item: object) -> object:
        if isinstance(item, list):
            return [copy(child) for child in item]
        if not isinstance(item, dict):
            return item
        return build("NULL") if "class" in item else _copy_without_operands(item)

    return {key: copy(value) for key, value in tree.items()}


def _describe_expression(expression: Node, column_types: list[str]) -> str:
    select = format_query(parse_template("SELECT 1") | {"select_list": [expression | {"alias": ""}]})
    columns = [f"NULL::{name} AS c{index}" for index, name in enumerate(column_types)]
    return _describe_select(f"{select} FROM (SELECT {', '.join(columns) or 1})")


@lru_cache(1000)
def _describe_select(sql: str) -> str:
    # Binding evaluates some of the client's constants.
    limits = QueryLimits(TIMEOUT_S, MEMORY_BYTES, is_confined=True)
    name = str(run_query([], f"DESCRIBE {sql}", None, limits, keep=True).arrow()["column_type"][0])
    return UNKNOWN if name == '"NULL"' else name
