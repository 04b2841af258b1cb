"""The planner's rules for operators that rearrange rows and columns: set operations, grouping sets and UNPIVOT."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from lake.derived.lineage import Column, Scope, Trace
from lake.derived.neighbor_rules import Partitioning
from lake.derived.plan import Shift
from lake.derived.time_expressions import read_count, read_text
from lake.query.syntax.syntax_tree import Node, walk_syntax_tree


def unite_by_position(parts: Sequence[Scope]) -> Scope:
    """Return the columns of UNION, EXCEPT or INTERSECT."""
    if any(part.is_open or len(part.columns) != len(parts[0].columns) for part in parts):
        return Scope(is_open=True)

    columns_by_position = zip(*(part.columns for part in parts), strict=True)
    return Scope([_unite_columns(columns) for columns in columns_by_position])


def unite_by_name(parts: Sequence[Scope]) -> Scope:
    """Return the columns of UNION BY NAME. A column that a part lacks bounds none of that part's scans."""
    by_name: dict[str, list[Column]] = {}
    for part in parts:
        names = {column.name.lower() for column in part.columns if column.name}
        if part.is_open or len(names) != len(part.columns):
            return Scope(is_open=True)
        for column in part.columns:
            by_name.setdefault(column.name.lower(), []).append(column)
    return Scope([_unite_columns(columns) for columns in by_name.values()])


def _unite_columns(columns: Sequence[Column]) -> Column:
    united, *others = columns
    for other in others:
        tables = united.device_tables | other.device_tables
        if not (united.device_tables and other.device_tables):
            tables = frozenset()
        united = replace(united, lineage=united.lineage | other.lineage, device_tables=tables)
    return united


class GroupingSets:
    """The keys of a SELECT with ROLLUP, CUBE or GROUPING SETS.

    A key that some set lacks is NULL in the rows of that set, which depend on all its values. So only the keys that
    are in every set keep their bounds.
    """

    def __init__(self, select: Node, scope: Scope) -> None:
        self._is_in_every_set: dict[bytes, bool] = {}
        items = select["select_list"]
        if scope.is_open or any(item["class"] == "STAR" for item in items):
            return  # The expression behind an alias or a position is not known.

        for index, key in enumerate(select["group_expressions"]):
            position = read_count(key) or 0
            expression = items[position - 1] if 0 < position <= len(items) else key  # As in GROUP BY 1.
            if trace := scope.trace(expression):
                is_in_every_set = all(index in members for members in select["group_sets"])
                self._is_in_every_set.setdefault(trace.levels[0], True)
                self._is_in_every_set[trace.levels[0]] &= is_in_every_set

    def keeps(self, trace: Trace | None) -> bool:
        """Return True if an expression has its value in every set. DuckDB computes it from its outermost key."""
        levels = () if trace is None else trace.levels
        for level in levels:
            if level in self._is_in_every_set:
                return self._is_in_every_set[level]
        return False

    def restrict(self, partitioning: Partitioning) -> Partitioning:
        """Return what still bounds a window over the rows of all sets. Their neighbors are not rows of the input."""
        keys = tuple(filter(self.keeps, partitioning.keys))
        if isinstance(partitioning.frame, Shift) and self.keeps(partitioning.order):
            return replace(partitioning, keys=keys)
        return Partitioning(keys)


def plan_unpivot(unpivot: Node, source: Scope) -> Scope:
    """Return the columns of UNPIVOT. Those that it copies from each row of `source` keep their bounds."""
    entries = [entry for pivot in unpivot["pivots"] for entry in pivot["entries"]]
    if not all(entry["star_expr"] for entry in entries):
        return Scope(is_open=True)

    copied = _list_copied_columns(source, entries)
    added: list[Column] = []
    for clause in (*unpivot["pivots"], unpivot):
        added += map(Column, clause["unpivot_names"])

    # DuckDB renames columns of the same name, and `_may_select()` is exact only for plain entries.
    name_counts = Counter(column.name.lower() for column in copied + added)
    unique = [column for column in copied if name_counts[column.name.lower()] == 1]
    has_unique_names = len(name_counts) == name_counts.total()
    is_exact = has_unique_names and all(_is_plain(entry["star_expr"]) for entry in entries)
    return Scope(unique + added, source.is_open or not is_exact)


def _list_copied_columns(source: Scope, entries: list[Node]) -> list[Column]:
    """Return the visible columns that no entry in the list of UNPIVOT can turn into rows."""
    nodes = list(walk_syntax_tree(entries))
    visible = [column for column in source.columns if not column.is_hidden]
    return [column for column in visible if not any(_may_select(node, column.name) for node in nodes)]


def _is_plain(entry: Node) -> bool:
    """Return True if an entry in the list of UNPIVOT is a column's name, or `*` with at most EXCLUDE."""
    if entry["class"] == "STAR":
        options = ("expr", "relation_name", "replace_list", "rename_list", "qualified_exclude_list")
        return not any(map(entry.get, options))
    return entry["class"] == "COLUMN_REF" and len(entry["column_names"]) == 1


def _may_select(node: Node, name: str) -> bool:
    """Return False if a node in the list of UNPIVOT certainly does not stand for the column `name`."""
    if node.get("class") == "COLUMN_REF":
        return name.lower() in map(str.lower, node["column_names"])
    if node.get("class") != "STAR":
        return False
    if not node.get("expr"):
        return name.lower() not in map(str.lower, node["exclude_list"])
    pattern = read_text(node["expr"])
    try:
        # The classes in [[:alpha:]] exist only in DuckDB's expressions.
        return "[:" in pattern or re.search(pattern, name, re.IGNORECASE) is not None
    except re.error:
        return True
