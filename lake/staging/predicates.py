"""Validate a `where` condition, and find the files that may have matching rows.

A condition is one DuckDB expression over the columns of a row. DuckDB's own parser checks it, so that no text can add a
second statement, a subquery, or a volatile function. It is then bound to the table's columns. All of this happens
before anything is staged, and DuckDB reads no file for it.

Files are pruned by their statistics. Comparisons of a column with a constant, BETWEEN and IN, combined by AND and OR,
become conditions on each file's minimum and maximum. Any other expression is assumed to match every file. So is a
condition with a `time_bucket()` that follows a local clock.

Limits: a condition has at most `CHARACTERS_MAX` characters.
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import LimitError, RejectError, SettingsError, quote_value
from edgewater.text.durations import Purpose, match_duration
from lake.query.engine import QueryLimits, Relation, open_in_memory_session
from lake.query.macros.local_buckets import needs_local_buckets
from lake.query.syntax.determinism import VOLATILE_FUNCTIONS
from lake.query.syntax.syntax_tree import name_parameters, walk_syntax_tree
from lake.tables.schema import arrow_schema
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.records import Column

CHARACTERS_MAX = 100_000

_NUMERIC_TYPES = ("byte", "short", "integer", "long", "float", "double")
_TEMPORAL_TYPES = ("date", "timestamp")
_FORBIDDEN_NODES = {
    "SUBQUERY": "has a subquery; take its values first, with t.query, and give them as parameters",
    "WINDOW": "has a window function; a condition looks at one row",
    "STAR": "has a *; name the columns",
    "DEFAULT": "has a DEFAULT",
}
_MIRRORED_COMPARISONS = {
    "COMPARE_LESSTHAN": "COMPARE_GREATERTHAN",
    "COMPARE_GREATERTHAN": "COMPARE_LESSTHAN",
    "COMPARE_LESSTHANOREQUALTO": "COMPARE_GREATERTHANOREQUALTO",
    "COMPARE_GREATERTHANOREQUALTO": "COMPARE_LESSTHANOREQUALTO",
    "COMPARE_EQUAL": "COMPARE_EQUAL",
}
_INTERVAL_FUNCTIONS = ("ago", "date_add", "+")
"""Functions for which DuckDB converts a text to an interval without a cast."""
_INTERVAL_PART = re.compile(r"[0-9.]{1,20}\s*[A-Za-z]+")
_TRUE = {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "BOOLEAN", "text": "true"}}

Tree = dict[str, Any]


@dataclass(frozen=True, slots=True)
class RowPredicate:
    """A validated condition on `table`: its SQL, the values of its `?` parameters, and DuckDB's syntax tree.

    Every query that evaluates it must run in `timezone` (see `get_query_limits()`).
    """

    table: str
    sql: str
    parameters: tuple[object, ...]
    tree: Tree
    timezone: str = "UTC"

    def wrap_error(self, error: RejectError) -> RejectError:
        """Return an error that names this condition as the cause of `error`."""
        return _predicate_error(self.table, self.sql, str(error))


def get_query_limits(conditions: Sequence[RowPredicate]) -> QueryLimits:
    """Return the limits for a query that evaluates `conditions`, which must all have the same time zone."""
    (timezone,) = {condition.timezone for condition in conditions}
    return QueryLimits(timezone=timezone)


def parse_predicate(
    table: str, where: str, parameters: Sequence[object], columns: tuple[Column, ...], timezone: str = "UTC"
) -> RowPredicate:
    """Parse `where`, and bind it to the `columns` of `table`.

    Raise RejectError if it is not a valid condition on them.
    """
    if not isinstance(where, str):
        raise RejectError(f"where must be a condition as a string, not {quote_value(where)}")
    if parameters and re.search(r"\$\w", where):
        raise _predicate_error(table, where, "its parameters are numbered with $; write ? for each, in order")
    if len(where) > CHARACTERS_MAX:
        raise LimitError("characters of a condition", len(where), CHARACTERS_MAX, "give its values as parameters")
    with open_in_memory_session([Relation(table, columns, [])], timezone) as query:
        parsed = json.loads(_get_first_value(query("SELECT json_serialize_sql(?)", [f"SELECT (\n{where}\n)"])))
        if parsed["error"]:
            raise _predicate_error(table, where, str(parsed["error_message"]))
        tree = _extract_single_expression(parsed["statements"])
        if tree is None:
            raise _predicate_error(table, where, "it is more than one expression")
        if forbidden := next(
            (node["class"] for node in walk_syntax_tree(tree) if node.get("class") in _FORBIDDEN_NODES), None
        ):
            raise _predicate_error(table, where, f"it {_FORBIDDEN_NODES[forbidden]}")
        for node in walk_syntax_tree(tree):
            if (name := node.get("function_name", "").lower()) in VOLATILE_FUNCTIONS or name == "error":
                raise _predicate_error(table, where, f"the function {name} is not deterministic, or has a side effect")
        try:
            # Bind it in a WHERE clause, so that DuckDB rejects what is not allowed there, and in a SELECT list, to get
            # its type.
            query(f"SELECT 1 FROM {quote_identifier(table)} WHERE (\n{where}\n)", parameters)  # noqa: S608 - one expression
            typed = query(f"SELECT (\n{where}\n) FROM {quote_identifier(table)}", parameters)  # noqa: S608 - one expression
        except RejectError as error:
            raise _predicate_error(table, where, str(error)) from None
    if typed.schema[0].type != pa.bool_():
        raise _predicate_error(table, where, f"it gives {typed.schema[0].type}; a condition is true or false")
    return RowPredicate(table, where, tuple(parameters), tree, timezone)


def check_intervals(predicate: RowPredicate) -> None:
    """Raise RejectError if a user's condition for a deletion has an interval such as '6M', which is minutes in SQL."""
    operands = []
    for node in walk_syntax_tree(predicate.tree):
        if node.get("class") == "CAST" and node["type_expr"].get("type_name", "").lower() == "interval":
            operands.append(node["child"])
        elif node.get("function_name", "").lower() in _INTERVAL_FUNCTIONS:
            operands += [argument["expression"] for argument in node["arguments"]]

    parameters = name_parameters(predicate.parameters)
    try:
        for operand in operands:
            value = parameters.get(operand.get("identifier", "")) or operand.get("literal", {}).get("text")
            for part in _INTERVAL_PART.findall(str(value)):
                match_duration(part, "the interval", Purpose.DELETION)
    except SettingsError as error:
        raise _predicate_error(predicate.table, predicate.sql, str(error)) from None


def find_candidate_files(predicate: RowPredicate, columns: tuple[Column, ...], files: pa.Table) -> pa.Table:
    """Return the `files` (see `delta.read_file_list()`) whose statistics allow a row that matches the predicate."""
    translator = _BoundsTranslator(predicate, columns, files)
    where = translator.translate(predicate.tree)
    if not translator.used_statistics or needs_local_buckets(f"SELECT (\n{predicate.sql}\n)", predicate.timezone):
        return files
    statistic_columns = [Column("path", "string")]
    rows = {"path": files["path"].cast(pa.string())}
    for name, column in translator.used_statistics.items():
        statistic_columns.append(Column(name, column.type))
        rows[name] = files[name].cast(arrow_schema([column]).field(0).type)
    values = {parameter_id: predicate.parameters[int(parameter_id) - 1] for parameter_id in translator.identifiers}
    statistics = Relation("files", tuple(statistic_columns), None, rows=pa.table(rows))
    with open_in_memory_session([statistics], predicate.timezone) as query:
        statement = json.loads(
            _get_first_value(query("SELECT json_serialize_sql(?)", ["SELECT path FROM files WHERE true"]))
        )
        statement["statements"][0]["node"]["where_clause"] = where
        try:
            sql = _get_first_value(query("SELECT json_deserialize_sql(?)", [json.dumps(statement)]))
            paths = query(sql, values)["path"]
        except RejectError:
            return files  # A bound that cannot be compared with the constant prunes nothing.
    return files.filter(pc.is_in(rows["path"], paths.combine_chunks().cast(pa.string())))


def _get_first_value(result: pa.Table) -> str:
    return str(result.column(0)[0].as_py())


def _predicate_error(table: str, where: str, reason: str) -> RejectError:
    reason = reason.removeprefix("the query failed: ")
    # DuckDB counts lines in the wrapping statement, where the condition starts on line 2.
    reason = re.sub(r"\nLINE (\d+):", lambda match: f"\nLINE {int(match[1]) - 1}:", reason)
    return RejectError(f"the condition {quote_value(where)} on table {table} cannot be used: {reason}")


def _extract_single_expression(statements: Sequence[Tree]) -> Tree | None:
    """Return the expression's tree if `statements` is exactly one `SELECT <expression>`, otherwise None."""
    if len(statements) != 1:
        return None
    node = statements[0]["node"]
    is_bare_select = node["type"] == "SELECT_NODE" and node["from_table"]["type"] == "EMPTY"
    has_clauses = any(
        node.get(part) for part in ("where_clause", "group_expressions", "having", "qualify", "sample", "modifiers")
    )
    if not is_bare_select or has_clauses or len(node["select_list"]) != 1 or (node.get("cte_map") or {}).get("map"):
        return None
    return dict(node["select_list"][0])


class _BoundsTranslator:
    """Translates a condition on rows into a condition on the files' minimum and maximum values."""

    def __init__(self, predicate: RowPredicate, columns: tuple[Column, ...], files: pa.Table) -> None:
        self.used_statistics: dict[str, Column] = {}
        """The statistics that the translated condition reads, each with the column that it describes."""
        self.identifiers: set[str] = set()
        """The parameters that the translated condition refers to."""
        self._predicate = predicate
        self._columns = {column.name.lower(): column for column in columns}
        self._statistics = set(files.column_names)

    def translate(self, tree: Tree) -> Tree:
        """Return a condition that is true for every file that may have a row matching `tree`."""
        kind = tree["type"]
        if kind in ("CONJUNCTION_AND", "CONJUNCTION_OR"):
            return {**tree, "alias": "", "children": [self.translate(child) for child in tree["children"]]}
        if kind in _MIRRORED_COMPARISONS:
            if self._resolve_column(tree["left"]) is None:
                return self._translate_comparison(tree["right"], _MIRRORED_COMPARISONS[kind], tree["left"])
            return self._translate_comparison(tree["left"], kind, tree["right"])
        if kind == "COMPARE_BETWEEN":
            return _and_node(
                self._translate_comparison(tree["input"], "COMPARE_GREATERTHANOREQUALTO", tree["lower"]),
                self._translate_comparison(tree["input"], "COMPARE_LESSTHANOREQUALTO", tree["upper"]),
            )
        if kind == "COMPARE_IN":
            first, *values = tree["children"]
            return _or_node(*(self._translate_comparison(first, "COMPARE_EQUAL", value) for value in values))
        return _TRUE

    def _translate_comparison(self, left: Tree, kind: str, value: Tree) -> Tree:
        column = self._resolve_column(left)
        if column is None or not self._is_comparable(column, value):
            return _TRUE
        if kind == "COMPARE_EQUAL":
            return _and_node(
                self._compare_bound("min", column, "COMPARE_LESSTHANOREQUALTO", value),
                self._compare_bound("max", column, "COMPARE_GREATERTHANOREQUALTO", value),
            )
        return self._compare_bound("min" if "LESS" in kind else "max", column, kind, value)

    def _compare_bound(self, end: str, column: Column, kind: str, value: Tree) -> Tree:
        name = f"{end}.{column.name}"
        if name not in self._statistics:
            return _TRUE
        self.used_statistics[name] = column
        self.identifiers.update(
            node["identifier"] for node in walk_syntax_tree(value) if node.get("class") == "PARAMETER"
        )
        bound = {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [name]}
        unknown = {"class": "OPERATOR", "type": "OPERATOR_IS_NULL", "children": [bound]}
        return _or_node(unknown, {"class": "COMPARISON", "type": kind, "left": bound, "right": value})

    def _resolve_column(self, tree: Tree) -> Column | None:
        if tree.get("class") != "COLUMN_REF":
            return None
        *qualifiers, name = tree["column_names"]
        if [part.lower() for part in qualifiers] not in ([], [self._predicate.table]):
            return None
        return self._columns.get(name.lower())

    def _is_comparable(self, column: Column, value: Tree) -> bool:
        """Return True if DuckDB compares the column with the constant in the column's own sort order.

        DuckDB casts one side to the other's type. Text that is cast to a number, or a number cast to a boolean, sorts
        differently.
        """
        kind = value.get("class")
        argument = None
        if kind == "PARAMETER":
            argument = self._get_parameter(value["identifier"])
        if column.type == "string":
            return isinstance(argument, str) or (kind == "CONSTANT" and _get_literal_kind(value) == "STRING")
        if column.type in _NUMERIC_TYPES:
            is_number = isinstance(argument, int | float) and not isinstance(argument, bool)
            return is_number or (kind == "CONSTANT" and _get_literal_kind(value) in ("INTEGER", "NUMERIC"))
        if column.type in _TEMPORAL_TYPES:
            if kind == "PARAMETER":
                return isinstance(argument, date | datetime | str)
            return not any(
                node.get("class") in ("COLUMN_REF", "PARAMETER", "LAMBDA_REF") for node in walk_syntax_tree(value)
            )
        return False

    def _get_parameter(self, parameter_id: str) -> object:
        by_position: Mapping[str, object] = {
            str(position): value for position, value in enumerate(self._predicate.parameters, start=1)
        }
        return by_position.get(parameter_id)


def _get_literal_kind(value: Tree) -> str:
    return str((value.get("literal") or {}).get("kind", ""))


def _and_node(*trees: Tree) -> Tree:
    return {"class": "CONJUNCTION", "type": "CONJUNCTION_AND", "children": list(trees)}


def _or_node(*trees: Tree) -> Tree:
    return {"class": "CONJUNCTION", "type": "CONJUNCTION_OR", "children": list(trees)}
