"""What a `where` may be: one condition in DuckDB's SQL over a row's own columns; and which files it can match.

It is taken apart by DuckDB's own parser, so that nothing but one expression gets through, whatever the text says: no
second statement, no subquery, no function that has an effect or gives another value each time. Then it is bound to the
table's columns. All of that comes before anything is staged.

Files are chosen by their statistics: comparisons of a column with a constant, BETWEEN and IN, below any AND and OR,
become conditions on the file's lowest and highest values. Whatever else stands in it may match anything.

**Delivery**: pure but for DuckDB, which reads nothing here. **Bounds**: `CHARACTERS_MAX` of text."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import LimitError, RejectError, quoted
from lake.query.engine import Relation, asking
from lake.query.syntax_tree import nodes_of
from lake.tables.schema import arrow_schema
from lake.tables.sql_quoting import identifier as _name
from lake.transaction_log.records import Column

__all__ = ["CHARACTERS_MAX", "Condition", "condition", "matchable"]

CHARACTERS_MAX = 100_000

_NUMBERS = ("byte", "short", "integer", "long", "float", "double")
_TIMES = ("date", "timestamp")
_REFUSED = {
    "SUBQUERY": "has a subquery; take its values first, with t.query, and give them as parameters",
    "WINDOW": "has a window function; a condition looks at one row",
    "STAR": "has a *; name the columns",
    "DEFAULT": "has a DEFAULT",
}
_MIRRORED = {
    "COMPARE_LESSTHAN": "COMPARE_GREATERTHAN",
    "COMPARE_GREATERTHAN": "COMPARE_LESSTHAN",
    "COMPARE_LESSTHANOREQUALTO": "COMPARE_GREATERTHANOREQUALTO",
    "COMPARE_GREATERTHANOREQUALTO": "COMPARE_LESSTHANOREQUALTO",
    "COMPARE_EQUAL": "COMPARE_EQUAL",
}
_VOLATILE = (
    "SELECT DISTINCT function_name FROM duckdb_functions() "
    "WHERE stability = 'VOLATILE' AND list_contains(?, function_name)"
)
_TRUE = {"class": "CONSTANT", "type": "VALUE_CONSTANT", "literal": {"kind": "BOOLEAN", "text": "true"}}

Tree = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Condition:
    """A condition that was found good for `table`: its text, the values of its `?`, and DuckDB's tree of it."""

    table: str
    sql: str
    parameters: tuple[object, ...]
    tree: Tree

    def explained(self, error: RejectError) -> RejectError:
        """`error`, which evaluating it has raised, in words about the condition."""
        return _explained(self.table, self.sql, str(error))


def condition(table: str, where: str, parameters: Sequence[object], columns: tuple[Column, ...]) -> Condition:
    """`where` over `columns` of `table`. RejectError: it is no condition, or none that these columns can answer."""
    if not isinstance(where, str):
        raise RejectError(f"where is a condition as text, this is {quoted(where)}")
    if parameters and re.search(r"\$\w", where):
        raise _explained(table, where, "its parameters are numbered with $; write ? for each, in order")
    if len(where) > CHARACTERS_MAX:
        raise LimitError("characters of a condition", len(where), CHARACTERS_MAX, "give its values as parameters")
    with asking([Relation(table, columns, [])]) as ask:
        parsed = json.loads(_value(ask("SELECT json_serialize_sql(?)", [f"SELECT (\n{where}\n)"])))
        if parsed["error"]:
            raise _explained(table, where, str(parsed["error_message"]))
        tree = _one_expression(parsed["statements"])
        if tree is None:
            raise _explained(table, where, "it is more than one expression")
        if refused := next((node["class"] for node in nodes_of(tree) if node.get("class") in _REFUSED), None):
            raise _explained(table, where, f"it {_REFUSED[refused]}")
        names = sorted({str(node["function_name"]).lower() for node in nodes_of(tree) if node.get("function_name")})
        if names and (volatile := ask(_VOLATILE, [names])).num_rows:
            raise _explained(
                table, where, f"the function {_value(volatile)} gives another value each time, or has an effect"
            )
        try:
            # In a WHERE, so that DuckDB refuses what has no place in one; in a SELECT, for its type.
            ask(f"SELECT 1 FROM {_name(table)} WHERE (\n{where}\n)", parameters)  # noqa: S608 - one expression
            typed = ask(f"SELECT (\n{where}\n) FROM {_name(table)}", parameters)  # noqa: S608 - one expression
        except RejectError as error:
            raise _explained(table, where, str(error)) from None
    if typed.schema[0].type != pa.bool_():
        raise _explained(table, where, f"it gives {typed.schema[0].type}; a condition is true or false")
    return Condition(table, where, tuple(parameters), tree)


def matchable(given: Condition, columns: tuple[Column, ...], files: pa.Table) -> pa.Table:
    """Those of `files` (`delta.files_at`) that may have rows for which the condition holds, by their statistics."""
    found = _Bounds(given, columns, files)
    where = found.of(given.tree)
    if not found.used:
        return files
    held = [Column("path", "string")]
    rows = {"path": files["path"].cast(pa.string())}
    for name, column in found.used.items():
        held.append(Column(name, column.type))
        rows[name] = files[name].cast(arrow_schema([column]).field(0).type)
    values = {identifier: given.parameters[int(identifier) - 1] for identifier in found.identifiers}
    with asking([Relation("files", tuple(held), None, rows=pa.table(rows))]) as ask:
        wanted = json.loads(_value(ask("SELECT json_serialize_sql(?)", ["SELECT path FROM files WHERE true"])))
        wanted["statements"][0]["node"]["where_clause"] = where
        try:
            sql = _value(ask("SELECT json_deserialize_sql(?)", [json.dumps(wanted)]))
            paths = ask(sql, values)["path"]
        except RejectError:
            return files  # a bound that cannot be compared with the constant leaves nothing out
    return files.filter(pc.is_in(rows["path"], paths.combine_chunks().cast(pa.string())))


def _value(answer: pa.Table) -> str:
    return str(answer.column(0)[0].as_py())


def _explained(table: str, where: str, reason: str) -> RejectError:
    reason = reason.removeprefix("the query failed: ")
    # Its place is told by a line of what was built around it: the condition begins on the second.
    reason = re.sub(r"\nLINE (\d+):", lambda match: f"\nLINE {int(match[1]) - 1}:", reason)
    return RejectError(f"the condition {quoted(where)} on table {table} cannot be used: {reason}")


def _one_expression(statements: Sequence[Tree]) -> Tree | None:
    """The tree of the only expression that is selected, from nothing, by the only statement."""
    if len(statements) != 1:
        return None
    node = statements[0]["node"]
    plain = node["type"] == "SELECT_NODE" and node["from_table"]["type"] == "EMPTY"
    rest = any(
        node.get(part) for part in ("where_clause", "group_expressions", "having", "qualify", "sample", "modifiers")
    )
    if not plain or rest or len(node["select_list"]) != 1 or (node.get("cte_map") or {}).get("map"):
        return None
    return dict(node["select_list"][0])


class _Bounds:
    """Makes conditions on files' lowest and highest values out of a condition on rows."""

    def __init__(self, given: Condition, columns: tuple[Column, ...], files: pa.Table) -> None:
        self.used: dict[str, Column] = {}
        """Name of the statistic -> the column that it is of."""
        self.identifiers: set[str] = set()
        """The parameters that the conditions name."""
        self._given = given
        self._columns = {column.name.lower(): column for column in columns}
        self._statistics = set(files.column_names)

    def of(self, tree: Tree) -> Tree:
        """The condition that each file fulfils which may have a row that fulfils `tree`."""
        kind = tree["type"]
        if kind in ("CONJUNCTION_AND", "CONJUNCTION_OR"):
            return {**tree, "alias": "", "children": [self.of(child) for child in tree["children"]]}
        if kind in _MIRRORED:
            if self._column(tree["left"]) is None:
                return self._compared(tree["right"], _MIRRORED[kind], tree["left"])
            return self._compared(tree["left"], kind, tree["right"])
        if kind == "COMPARE_BETWEEN":
            return _all(
                self._compared(tree["input"], "COMPARE_GREATERTHANOREQUALTO", tree["lower"]),
                self._compared(tree["input"], "COMPARE_LESSTHANOREQUALTO", tree["upper"]),
            )
        if kind == "COMPARE_IN":
            first, *values = tree["children"]
            return _any(*(self._compared(first, "COMPARE_EQUAL", value) for value in values))
        return _TRUE

    def _compared(self, left: Tree, kind: str, value: Tree) -> Tree:
        column = self._column(left)
        if column is None or not self._comparable(column, value):
            return _TRUE
        if kind == "COMPARE_EQUAL":
            return _all(
                self._bound("min", column, "COMPARE_LESSTHANOREQUALTO", value),
                self._bound("max", column, "COMPARE_GREATERTHANOREQUALTO", value),
            )
        return self._bound("min" if "LESS" in kind else "max", column, kind, value)

    def _bound(self, end: str, column: Column, kind: str, value: Tree) -> Tree:
        name = f"{end}.{column.name}"
        if name not in self._statistics:
            return _TRUE
        self.used[name] = column
        self.identifiers.update(node["identifier"] for node in nodes_of(value) if node.get("class") == "PARAMETER")
        bound = {"class": "COLUMN_REF", "type": "COLUMN_REF", "column_names": [name]}
        unknown = {"class": "OPERATOR", "type": "OPERATOR_IS_NULL", "children": [bound]}
        return _any(unknown, {"class": "COMPARISON", "type": kind, "left": bound, "right": value})

    def _column(self, tree: Tree) -> Column | None:
        if tree.get("class") != "COLUMN_REF":
            return None
        *before, name = tree["column_names"]
        if [part.lower() for part in before] not in ([], [self._given.table]):
            return None
        return self._columns.get(name.lower())

    def _comparable(self, column: Column, value: Tree) -> bool:
        """Whether a column and a constant are compared in the column's own order: DuckDB casts one to the other's
        type, and text cast to numbers, or numbers to booleans, has another.
        """
        kind, held = value.get("class"), None
        if kind == "PARAMETER":
            held = self._parameter(value["identifier"])
        if column.type == "string":
            return isinstance(held, str) or (kind == "CONSTANT" and _literal(value) == "STRING")
        if column.type in _NUMBERS:
            is_number = isinstance(held, int | float) and not isinstance(held, bool)
            return is_number or (kind == "CONSTANT" and _literal(value) in ("INTEGER", "NUMERIC"))
        if column.type in _TIMES:
            if kind == "PARAMETER":
                return isinstance(held, date | datetime | str)
            return not any(node.get("class") in ("COLUMN_REF", "PARAMETER", "LAMBDA_REF") for node in nodes_of(value))
        return False

    def _parameter(self, identifier: str) -> object:
        known: Mapping[str, object] = {str(at): value for at, value in enumerate(self._given.parameters, start=1)}
        return known.get(identifier)


def _literal(value: Tree) -> str:
    return str((value.get("literal") or {}).get("kind", ""))


def _all(*trees: Tree) -> Tree:
    return {"class": "CONJUNCTION", "type": "CONJUNCTION_AND", "children": list(trees)}


def _any(*trees: Tree) -> Tree:
    return {"class": "CONJUNCTION", "type": "CONJUNCTION_OR", "children": list(trees)}
