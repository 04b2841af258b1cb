"""The planner's rules for joins and WHERE clauses: a condition on two columns carries bounds from one to the other."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from lake.derived.lineage import Column, Lineage, Scope, Trace
from lake.derived.neighbor_rules import select_neighbors
from lake.derived.plan import Neighbors, Shift
from lake.query.syntax.syntax_tree import Node, parse_template

_ORDERED = {
    "COMPARE_LESSTHAN": False,
    "COMPARE_LESSTHANOREQUALTO": False,
    "COMPARE_GREATERTHAN": True,
    "COMPARE_GREATERTHANOREQUALTO": True,
}
"""For each inequality, whether its left side is the greater one."""


@dataclass(frozen=True, slots=True)
class _Side:
    node: Node
    trace: Trace


@dataclass(frozen=True, slots=True)
class _Comparison:
    """`smaller` is at most `greater`. Both are columns, possibly with time functions around them."""

    smaller: _Side
    greater: _Side
    is_equality: bool = False


def apply_filter(scope: Scope, condition: Node | None) -> None:
    """Add the bounds that follow from a WHERE clause."""
    _carry_bounds(scope, _list_comparisons(scope, _split_conjunction(condition)), lambda _: True)


def plan_join(join: Node, left: Scope, right: Scope, *, bounds_full_joins: bool) -> Scope:
    """Return the columns of a join."""
    width = len(left.columns)
    kind = join["join_type"]
    shared = _list_shared_columns(join, left, right)
    right_columns = [
        replace(column, is_hidden=column.is_hidden or column.name.lower() in shared) for column in right.columns
    ]
    scope = Scope([*left.columns, *right_columns], left.is_open or right.is_open)

    conditions = _split_conjunction(join.get("condition"))
    comparisons = _list_comparisons(scope, conditions) + _compare_shared_columns(join, scope, left, right, shared)
    positions = range(len(scope.columns))

    if join["ref_type"] == "ASOF" and kind in ("INNER", "LEFT"):
        if len(comparisons) == len(conditions) + len(shared):
            _plan_asof_join(join, scope, width, comparisons)
        return scope.forget(positions[:width])
    if join["ref_type"] not in ("REGULAR", "CROSS", "NATURAL"):
        return scope.forget()
    if kind == "INNER":
        _carry_bounds(scope, comparisons, lambda _: True)
        return scope

    # A row of the outer side appears whether or not the condition holds, so only the other side can be bounded.
    across = [comparison for comparison in comparisons if _compares_both_sides(comparison, width)]
    if kind in ("LEFT", "SEMI", "ANTI"):
        _carry_bounds(scope, across, lambda index: index < width)
        return scope.forget(positions[:width]) if kind == "LEFT" else Scope(scope.columns[:width], left.is_open)
    if kind == "RIGHT":
        _carry_bounds(scope, across, lambda index: index >= width)
        return scope.forget(positions[width:])
    if kind == "FULL" and bounds_full_joins:
        return _plan_full_join(scope, across, shared)
    return scope.forget()


def _compares_both_sides(comparison: _Comparison, width: int) -> bool:
    """Return True if exactly one of the columns is among the first `width`, which are those of the left side."""
    return (comparison.smaller.trace.column < width) != (comparison.greater.trace.column < width)


def _plan_full_join(scope: Scope, comparisons: list[_Comparison], shared: list[str]) -> Scope:
    """Return the columns of a FULL JOIN, with a further one for each pair of equal keys.

    Either key of a pair can be NULL, so only the first that is not NULL bounds the row. USING gives it the name of the
    keys, and otherwise `coalesce()` selects it.
    """
    merged_at: dict[int, list[Column]] = {}
    for comparison in comparisons:
        traces = comparison.smaller.trace, comparison.greater.trace
        if comparison.is_equality and not any(trace.shifts for trace in traces):
            position, other = sorted(trace.column for trace in traces)
            left = scope.columns[position]
            right = scope.columns[other]
            merged = Column(left.name, left.lineage | right.lineage, merged=left.parts | right.parts)
            is_shared = left.name.lower() in shared and right.name.lower() == left.name.lower() and not left.is_hidden
            merged_at.setdefault(position, []).append(replace(merged, is_hidden=not is_shared))

    columns = []
    for position, column in enumerate(scope.forget().columns):
        added = merged_at.get(position, [])
        is_replaced = any(not merged.is_hidden for merged in added)
        columns += [*added, replace(column, is_hidden=column.is_hidden or is_replaced)]
    return Scope(columns, scope.is_open)


def _split_conjunction(condition: Node | None) -> list[Node]:
    if condition is None:
        return []
    if condition["type"] == "CONJUNCTION_AND":
        return [part for child in condition["children"] for part in _split_conjunction(child)]
    return [condition]


def _list_comparisons(scope: Scope, conditions: list[Node]) -> list[_Comparison]:
    comparisons = []
    for condition in conditions:
        for smaller, greater in _list_ordered_pairs(condition):
            if (low := scope.trace(smaller)) and (high := scope.trace(greater)):
                is_equality = condition["type"] == "COMPARE_EQUAL"
                comparisons.append(_Comparison(_Side(smaller, low), _Side(greater, high), is_equality))
    return comparisons


def _list_ordered_pairs(condition: Node) -> Iterator[tuple[Node, Node]]:
    kind = condition["type"]
    if kind == "COMPARE_BETWEEN":
        yield condition["lower"], condition["input"]
        yield condition["input"], condition["upper"]
    elif kind == "COMPARE_EQUAL" or kind in _ORDERED:
        pair = condition["left"], condition["right"]
        yield (pair[1], pair[0]) if _ORDERED.get(kind) else pair


def _list_shared_columns(join: Node, left: Scope, right: Scope) -> list[str]:
    if join["ref_type"] == "NATURAL":
        names = dict.fromkeys(column.name.lower() for column in left.columns)
        return [name for name in names if right.find([name]) is not None]
    return [name.lower() for name in join["using_columns"]]


def _compare_shared_columns(join: Node, scope: Scope, left: Scope, right: Scope, names: list[str]) -> list[_Comparison]:
    """Return the comparisons that USING stands for. In an ASOF join, the last one is the inequality."""

    def make_side(index: int) -> _Side:
        column = scope.columns[index]
        path = [column.table, column.name] if column.table else [column.name]
        return _Side(parse_template("SELECT a")["select_list"][0] | {"column_names": path}, Trace(index, (), ()))

    return [
        _Comparison(
            make_side(len(left.columns) + in_right), make_side(in_left), join["ref_type"] != "ASOF" or name != names[-1]
        )
        for name in names
        if (in_left := left.find([name])) is not None and (in_right := right.find([name])) is not None
    ]


def _carry_bounds(scope: Scope, comparisons: list[_Comparison], may_gain: Callable[[int], bool]) -> None:
    """Give each column for which `may_gain` is true the lineage of the columns that are equal or close to it."""
    # The most by which the first column can exceed the second.
    excess: dict[tuple[int, int], int] = {}
    windows: dict[tuple[int, int], int] = {}
    equal = []
    for comparison in comparisons:
        low, high = comparison.smaller.trace, comparison.greater.trace
        directions = [(low, high), (high, low)] if comparison.is_equality else [(low, high)]
        for smaller, greater in directions:
            pair = (smaller.column, greater.column)
            bound = smaller.total.high - greater.total.low
            excess[pair] = min(bound, excess.get(pair, bound))
            windows[pair] = max(smaller.total.window, greater.total.window)
            if comparison.is_equality and not smaller.shifts and not greater.shifts:
                equal.append(pair)

    for _ in comparisons:  # Bounds can pass through several conditions.
        for (target, origin), bound in excess.items():
            # Two columns are close only if their difference is bounded in both directions.
            if may_gain(target) and (origin, target) in excess and target != origin:
                lineage = scope.columns[origin].lineage
                least, most = sorted((-bound, excess[origin, target]))
                window = 0 if windows[target, origin] else most - least
                devices = lineage.device_scans if (target, origin) in equal else frozenset()
                shifted = lineage.extend((Shift(least, most, window),))
                scope.add_lineage(target, Lineage(devices, shifted.reaches))


def _plan_asof_join(join: Node, scope: Scope, width: int, comparisons: list[_Comparison]) -> None:
    """Bound the right side of an ASOF join by the left side's time and device."""
    if not all(_compares_both_sides(comparison, width) for comparison in comparisons):
        return
    inequalities = [comparison for comparison in comparisons if not comparison.is_equality]
    if len(inequalities) != 1:
        return

    inequality = inequalities[0]
    left_time, right_time = _order_sides(inequality)
    keys = [_order_sides(comparison) for comparison in comparisons if comparison.is_equality]

    device = None
    device_scans = frozenset[int]()
    for index, (left, right) in enumerate(keys):
        if not left.trace.shifts and (scans := scope.get_lineage(right.trace).device_scans):
            scope.add_lineage(left.trace.column, Lineage(scans))
            device = index
            device_scans = scans

    looks_back = inequality.greater is left_time
    neighbors = Neighbors(
        rows=select_neighbors(join["right"], None, [right.node for _, right in keys], right_time.node, device),
        probe=select_neighbors(join["left"], None, [left.node for left, _ in keys], left_time.node, device),
        keys=len(keys),
        device_scans=device_scans,
        before=int(looks_back),
        after=int(not looks_back),
    )

    offset = left_time.trace.total
    steps = Shift(-offset.high, -offset.low), neighbors
    scope.add_lineage(left_time.trace.column, scope.get_lineage(right_time.trace).extend(steps))


def _order_sides(comparison: _Comparison) -> list[_Side]:
    """Return the operand from the left side of the join, and then the one from its right side."""
    return sorted((comparison.smaller, comparison.greater), key=lambda side: side.trace.column)
