"""Track which input rows a result row can depend on, given its value in one column."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from lake.derived.plan import Reach, Shift, sum_shifts
from lake.derived.time_expressions import unwrap_time, without_locations
from lake.derived.zone_columns import find_zone_argument, is_text
from lake.query.syntax.syntax_tree import Node, parse_template, walk_syntax_tree


@dataclass(frozen=True, slots=True)
class Lineage:
    """The bounds that a column's value puts on the scans, which are given by their numbers.

    The rows in which the column equals a device's name depend only on that device's rows of `device_scans`. The rows in
    which it lies in a range of time depend only on the rows within each reach of `reaches`. Other scans are unbounded.
    """

    device_scans: frozenset[int] = frozenset()
    reaches: Mapping[int, Reach] = field(default_factory=dict)

    def extend(self, steps: Reach) -> Lineage:
        """Return the lineage of a time from which `steps` lead to this column's time."""
        steps = tuple(step for step in steps if step != Shift(0, 0))
        return Lineage(reaches={scan: (*steps, *reach) for scan, reach in self.reaches.items()})

    def __or__(self, other: Lineage) -> Lineage:
        return Lineage(self.device_scans | other.device_scans, {**other.reaches, **self.reaches})


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a FROM clause or of a result.

    Attributes:
        is_hidden: Whether its name alone does not refer to it, as for the second copy of a column in USING.
        sample: An expression without columns that has its type, if that is known.
        device_tables: If it is a copy of the column `device` of some tables, those tables.
        merged: If it is the first of several equal columns of a FULL JOIN that is not NULL, their tables and names.
    """

    name: str
    lineage: Lineage = Lineage()
    table: str = ""
    is_hidden: bool = False
    sample: Node | None = None
    device_tables: frozenset[str] = frozenset()
    merged: frozenset[tuple[str, str]] = frozenset()

    @property
    def parts(self) -> frozenset[tuple[str, str]]:
        """The tables and names of the columns that supply its value."""
        return self.merged or frozenset({(self.table, self.name.lower())})


@dataclass(frozen=True, slots=True)
class Trace:
    """An expression that is a column with time functions around it.

    `levels` identifies the expression and each inner one, down to the column. `shifts` leads from each to the next.
    """

    column: int
    levels: tuple[bytes, ...]
    shifts: tuple[Shift, ...]

    @property
    def total(self) -> Shift:
        """The offset of the column's value from the expression's value."""
        return sum_shifts(self.shifts)


@dataclass(slots=True)
class Scope:
    """The columns that an expression can name. If `is_open`, there are more, and positions are unknown.

    `aliases` has the expressions that the SELECT list names.
    """

    columns: list[Column] = field(default_factory=list)
    is_open: bool = False
    aliases: dict[str, Node] = field(default_factory=dict)

    def rename(self, table: str, names: Sequence[str]) -> Scope:
        """Return these columns as those of `table`, with the first ones renamed."""
        if names and self.is_open:
            return Scope(is_open=True)
        renamed = []
        for index, column in enumerate(self.columns):
            name = names[index] if index < len(names) else column.name
            renamed.append(replace(column, name=name, table=table.lower(), is_hidden=False, merged=frozenset()))
        return Scope(renamed, self.is_open)

    def forget(self, keep: Iterable[int] = ()) -> Scope:
        """Return the scope without the lineage of any column but those at the positions `keep`."""
        kept = {*keep}
        columns = [
            column if index in kept else replace(column, lineage=Lineage(), device_tables=frozenset())
            for index, column in enumerate(self.columns)
        ]
        return Scope(columns, self.is_open)

    def list_timed_scans(self) -> set[int]:
        """Return the scans whose times some column bounds."""
        return {scan for column in self.columns for scan in column.lineage.reaches}

    def add_lineage(self, index: int, lineage: Lineage) -> None:
        self.columns[index] = replace(self.columns[index], lineage=self.columns[index].lineage | lineage)

    def find(self, path: Sequence[str]) -> int | None:
        """Return the position of the column with this name or qualified name."""
        *table, name = (part.lower() for part in path)
        for index, column in enumerate(self.columns):
            if column.name.lower() == name and (table == [column.table] if table else not column.is_hidden):
                return index
        return None

    def resolve(self, node: Any, used: frozenset[str] = frozenset()) -> Any:
        """Return a copy of an expression in which aliases of the SELECT list are replaced by their expressions."""
        if isinstance(node, list):
            return [self.resolve(item, used) for item in node]
        if not isinstance(node, dict) or node.get("class") == "SUBQUERY":
            return node
        if node.get("class") == "COLUMN_REF" and len(path := node["column_names"]) == 1 and not self.is_open:
            name = path[0].lower()
            if name in self.aliases and name not in used and self.find(path) is None:
                return self.resolve(self.aliases[name], used | {name}) | {"alias": ""}
        return {key: self.resolve(value, used) for key, value in node.items()}

    def trace(self, node: Node) -> Trace | None:
        """Follow an expression down to a column, or return None if it is anything else."""
        levels = [self.resolve(node)]
        shifts = []
        while (inner := unwrap_time(self._with_constant_zone(levels[-1]))) is not None:
            levels.append(inner[0])
            shifts.append(inner[1])
        if (index := self._find_column(levels[-1])) is None:
            return None
        return Trace(index, tuple(map(self._identify, levels)), tuple(shifts))

    def _find_column(self, node: Node) -> int | None:
        """Return the position of the column that a name, or `coalesce()` over the keys of a FULL JOIN, stands for."""
        if node["class"] == "COLUMN_REF":
            return self.find(node["column_names"])
        if node["type"] != "OPERATOR_COALESCE":
            return None
        parts: set[tuple[str, str]] = set()
        for child in node["children"]:
            if (index := self._find_column(child)) is None:
                return None
            parts |= self.columns[index].parts
        return next((index for index, column in enumerate(self.columns) if column.merged == parts), None)

    def find_sample(self, expression: Node) -> Node | None:
        """Return an expression of the same type without columns, or None if the type of a column is not known."""
        sample: Node = without_locations(self.resolve(expression))
        for node in [*walk_syntax_tree(sample)]:
            if node.get("class") in ("SUBQUERY", "STAR"):
                return None
            if node.get("class") == "COLUMN_REF":
                # A path can go on to a field, as in `label.zone`.
                path = node["column_names"]
                index = self.find(path)
                if index is None and len(path) > 1:
                    index = self.find(path[:-1])
                if index is None or (column_sample := self.columns[index].sample) is None:
                    return None
                node.clear()
                node.update(column_sample)
        return sample

    def _with_constant_zone(self, node: Node) -> Node:
        """Return a call with a literal zone in place of one from a column. Both have the same reach."""
        zone = find_zone_argument(node)
        if zone is None or (sample := self.find_sample(zone["expression"])) is None or not is_text(sample):
            return node
        literal = zone | {"expression": parse_template("SELECT 'UTC'")["select_list"][0]}
        return node | {"arguments": [literal if argument is zone else argument for argument in node["arguments"]]}

    def get_lineage(self, trace: Trace | None) -> Lineage:
        if trace is None:
            return Lineage()
        lineage = self.columns[trace.column].lineage
        return lineage.extend(trace.shifts) if trace.shifts else lineage

    def get_tables(self, trace: Trace | None) -> frozenset[str]:
        """Return the value of `Column.device_tables` for an expression."""
        return frozenset() if trace is None or trace.shifts else self.columns[trace.column].device_tables

    def _identify(self, node: Node) -> bytes:
        """Return a value that is equal for equal expressions, however they spell their columns."""
        copy = without_locations(node)
        for item in walk_syntax_tree(copy):
            if item.get("class") == "COLUMN_REF" and (index := self.find(item["column_names"])) is not None:
                item["column_names"] = index
        return msgspec.json.encode(copy)
