"""The planner's rules for operators whose result depends on other rows: window functions, DISTINCT ON and macros."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from lake.derived.lineage import Column, Lineage, Scope, Trace
from lake.derived.plan import Neighbors, Reach, Shift
from lake.derived.time_expressions import get_arguments, read_count, read_interval, shift_of_bucket
from lake.query.macros.series_macros import SERIES_COLUMNS
from lake.query.syntax.syntax_tree import Node, find_macro_argument, format_query, parse_template, walk_syntax_tree

NEIGHBORS_MAX = 10_000
"""A frame with more rows counts as unbounded."""
_FRAMED_FUNCTIONS = {"WINDOW_AGGREGATE", "WINDOW_FIRST_VALUE", "WINDOW_LAST_VALUE", "WINDOW_NTH_VALUE"}


@dataclass(frozen=True, slots=True)
class Partitioning:
    """Each result depends on the rows with the same `keys`: on all of them, or on those within `frame` of `order`."""

    keys: tuple[Trace, ...]
    order: Trace | None = None
    frame: Shift | Neighbors | None = None


def select_neighbors(source: Node, where: Node | None, keys: Sequence[Node], time: Node, device: int | None) -> str:
    """Return the SELECT for `Neighbors.rows`. `device` is the position of the key that holds the device."""
    select = parse_template("SELECT 1::TIMESTAMPTZ AS time, NULL::VARCHAR AS device")
    select["select_list"][0]["child"] = time | {"alias": ""}
    if device is not None:
        select["select_list"][1] = keys[device] | {"alias": "device"}
    select["select_list"] += [key | {"alias": f"key{index}"} for index, key in enumerate(keys)]
    return format_query(select | {"from_table": source, "where_clause": where})


def apply_partitionings(scope: Scope, trace: Trace | None, partitionings: Sequence[Partitioning]) -> Lineage:
    """Return the lineage of an expression in a SELECT whose results depend on other rows of these partitions."""
    if trace is None:
        return Lineage()

    # Each partitioning widens the reach at one level of the expression's nested time functions.
    inserted: list[list[Shift | Neighbors]] = [[] for _ in trace.levels]
    for partitioning in partitionings:
        if any(key.levels[0] in trace.levels for key in partitioning.keys):
            continue  # The expression has the same value in the whole partition.
        buckets = [key.total for key in partitioning.keys if key.column == trace.column]
        order = partitioning.order
        step: Shift | Neighbors
        if buckets:
            width = buckets[0].high - buckets[0].low
            level = -1
            step = Shift(-width, width, buckets[0].window)
        elif order is not None and partitioning.frame is not None and order.levels[0] in trace.levels:
            level = trace.levels.index(order.levels[0])
            step = partitioning.frame
        else:
            return Lineage()
        if step not in inserted[level] and step != Shift(0, 0):
            inserted[level].append(step)
    if not any(inserted):
        return scope.get_lineage(trace)

    steps: Reach = ()
    siblings = sum(map(len, inserted))
    for index, frames in enumerate(inserted):
        for frame in frames:
            siblings -= 1
            steps += (replace(frame, siblings=siblings) if isinstance(frame, Neighbors) else frame,)
        steps += trace.shifts[index : index + 1]
    return scope.columns[trace.column].lineage.extend(steps)


def plan_window(select: Node, scope: Scope, window: Node) -> Partitioning:
    """Return the rows that a window function of `select` depends on."""
    traces = [scope.trace(key) for key in window["partitions"]]
    partitioning = Partitioning(tuple(filter(None, traces)))

    first = window["orders"][0] if window["orders"] else None
    if first is None or first["type"] == "DESCENDING" or first["null_order"] not in ("ORDER_DEFAULT", "NULLS LAST"):
        return partitioning
    order = scope.trace(first["expression"])
    if order is None or window.get("arg_orders"):
        return partitioning

    if window["type"] in _FRAMED_FUNCTIONS and all(window[end].endswith("_RANGE") for end in ("start", "end")):
        return replace(partitioning, order=order, frame=_read_range_frame(window))
    counts = _count_neighbors(window)
    if counts is None or not _can_search(select, scope, traces, first["expression"]):
        return partitioning

    keys = scope.resolve(window["partitions"])
    device, device_scans = _find_device_key(scope, traces)
    where = scope.resolve(select["where_clause"])
    time = scope.resolve(first["expression"])
    rows = select_neighbors(select["from_table"], where, keys, time, device)
    source = _find_filtered_source(select["from_table"], [where, keys, time])
    before, after = counts
    frame = Neighbors(rows, rows, len(keys), device_scans, before, after, filtered_source=source)
    return replace(partitioning, order=order, frame=frame)


def _find_filtered_source(from_table: Node, expressions: object) -> str:
    """Return the source that `from_table` names, if the `expressions` look at one of its rows at a time."""
    has_subquery = any(node.get("class") == "SUBQUERY" for node in walk_syntax_tree(expressions))
    if from_table["type"] != "BASE_TABLE" or from_table["sample"] or has_subquery:
        return ""
    return str(from_table.get("source", ""))


def _can_search(select: Node, scope: Scope, keys: Sequence[Trace | None], order: Node) -> bool:
    """Return True if the window's rows can be found from the FROM and WHERE clauses alone."""
    if scope.is_open and scope.aliases and not all(keys):
        return False
    if not select["group_expressions"] and select["aggregate_handling"] != "FORCE_AGGREGATES":
        return True
    # Neighbors are counted by distinct times, so groups may be searched by their rows, unless HAVING removes some.
    name = order["column_names"][-1].lower() if order["class"] == "COLUMN_REF" else ""
    is_ambiguous = name in scope.aliases and scope.find([name]) is not None
    return select["having"] is None and all(keys) and not is_ambiguous


def _find_device_key(scope: Scope, keys: Sequence[Trace | None]) -> tuple[int | None, frozenset[int]]:
    for index, key in enumerate(keys):
        if scans := scope.get_lineage(key).device_scans:
            return index, scans
    return None, frozenset()


def _read_range_frame(window: Node) -> Shift | None:
    offsets = [0]
    for end in ("start", "end"):
        if window[end] != "CURRENT_ROW_RANGE":
            interval = read_interval(window[f"{end}_expr"])
            if interval is None:
                return None
            offsets.append(-interval.longest if "PRECEDING" in window[end] else interval.longest)
    return Shift(min(offsets), max(offsets), max(offsets) - min(offsets))


def _count_neighbors(window: Node) -> tuple[int, int] | None:
    """Return how many rows before and after its own the function can depend on, or None if there is no bound."""
    offsets = [0]
    if window["type"] in ("WINDOW_LAG", "WINDOW_LEAD"):
        arguments = get_arguments(window)
        count = read_count(arguments[1]) if len(arguments) > 1 else 1
        if count is None or window["ignore_nulls"] or any(argument.get("name") for argument in window["arguments"]):
            return None
        offsets.append(-count if window["type"] == "WINDOW_LAG" else count)
    elif window["type"] in _FRAMED_FUNCTIONS:
        for end in ("start", "end"):
            if not window[end].startswith("CURRENT_ROW"):
                count = read_count(window[f"{end}_expr"])
                if count is None:
                    return None
                offsets.append(-count if "PRECEDING" in window[end] else count)
    else:
        return None

    before, after = -min(offsets), max(offsets)
    return (before, after) if max(before, after) <= NEIGHBORS_MAX else None


def find_macro_expression(call: Node, parameter: str) -> Node | None:
    """Return the expression that a call of a window macro passes for `parameter`, if it passes one."""
    argument = find_macro_argument(call, parameter)
    return None if argument is None else argument.get("expression")


def plan_session(call: Node, source: Node, rows: Scope) -> Scope:
    """Return the columns of `session()` over the subquery `source`, whose columns are `rows`."""
    key = find_macro_expression(call, "key")
    if key is None:
        keys = []
    elif key.get("function_name") == "row":
        keys = get_arguments(key)
    else:
        keys = [key]
    traces = [rows.trace(node) for node in keys]
    result = rows.forget(trace.column for trace in traces if trace is not None and not trace.shifts)

    time = rows.find(["ts"])
    longest_gap = read_interval(find_macro_expression(call, "gap"))
    part = read_interval(find_macro_expression(call, "split"))
    lineage = Lineage()
    if time is not None and part is not None:
        # A split limits the length of a session, so no search for its ends is needed.
        lineage = rows.columns[time].lineage.extend((Shift(-part.longest, part.longest, part.longest),))
    elif time is not None and longest_gap is not None:
        device, device_scans = _find_device_key(rows, traces)
        select = select_neighbors(source, None, keys, parse_template("SELECT ts")["select_list"][0], device)
        step = Neighbors(select, select, len(keys), device_scans, gap=max(longest_gap.longest, 0))
        lineage = rows.columns[time].lineage.extend((step,))

    if time is not None:
        result.add_lineage(time, lineage)
    result.columns.append(Column("window_start", lineage))
    return result


def plan_series(call: Node, rows: Scope) -> Scope:
    """Return the columns of a series macro over the columns `rows`.

    `since` and `until` do not change the reach, because a value holds for at most `max_gap` with them as well.
    """
    every = find_macro_expression(call, "every")
    max_gap = find_macro_expression(call, "max_gap")
    zone = find_macro_expression(call, "timezone")
    time = rows.find(["ts"])
    position = rows.find(["device"])
    device = Column("device") if position is None else rows.columns[position]

    zones = [] if zone is None else [zone]
    # Only a literal zone gets the margin for clock changes.
    window = shift_of_bucket(read_interval(every), zones) if all("literal" in item for item in zones) else None
    gap = read_interval(max_gap)
    macro = call["function"]["function_name"]
    lineage = Lineage()
    if time is not None and window is not None and gap is not None and gap.shortest >= 0:
        # A counter's row can be overtaken by one that is dated up to `max_gap` earlier (see `overtaken_rows.py`).
        may_skip_rows = macro == "counter_increase" and (rows.is_open or rows.find(["received_at"]) is not None)
        lookback = gap.longest if may_skip_rows else 0
        shift = Shift(window.low - gap.longest, window.high + gap.longest, window.window, lookback)
        lineage = rows.columns[time].lineage.extend((shift,))

    time_name, *value_names = SERIES_COLUMNS[macro]
    return Scope(
        [
            Column("device", Lineage(device.lineage.device_scans), device_tables=device.device_tables),
            Column("name"),
            Column(time_name, lineage),
            *map(Column, value_names),
        ]
    )
