"""Plan a query with `final=`: find its driving stream and its window, and how far it reads the other tables.

The *driving stream* supplies the window's time. A query can be final if every result depends on that stream's rows of
one window only. Its results for a range of windows are then the query over just those rows, so it need not select the
window. All other streams are *joined streams*.
"""

import hashlib
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from functools import cache, lru_cache
from typing import Any

from edgewater.errors import RejectError
from lake.derived.hours_definition import keep_utc_hours
from lake.derived.inlining import inline_query, list_scans
from lake.derived.local_plans import add_clock_margins
from lake.derived.plan import Plan, Scan, Shift, sum_shifts
from lake.derived.planner import plan_query
from lake.derived.sources import Source, get_input_name
from lake.derived.time_expressions import mark_local_times, unwrap_time
from lake.query.engine import QueryLimits, open_in_memory_session, run_query
from lake.query.syntax.syntax_tree import Node, format_query, parse_template, walk_syntax_tree
from lake.tables.row_regions import time_literal

_CACHED_PLANS_MAX = 256
_TIME = '"edgewater time"'
_DRIVING = " driving"
_SAMPLE_TIMES_US = tuple(1_700_000_000_000_000 + 7**power * 1_000_003 for power in range(11))
_OTHERWISE = "leave it out, use stored=True, or let a second query read this one"
_NEVER_ENDS = "with final= each group has to end; select time_bucket(INTERVAL '1 hour', ts) AS start and group by it"


class _EndlessGroupError(RejectError):
    """A query does not group by the time of a stream. Any other refusal tells the user more."""


@dataclass(frozen=True, slots=True)
class Window:
    """A function of the driving stream's `ts` that never decreases. Without a bucket, each time is its own window."""

    template: str = _TIME
    shifts: tuple[Shift, ...] = ()

    @property
    def length_us(self) -> int:
        """The length of the window, or 0 if the query works row by row."""
        return max((shift.window for shift in self.shifts), default=0)

    def of(self, time: str) -> str:
        """Return SQL for the window of a time."""
        return f"({self.template.replace(_TIME, f'({time})')})::TIMESTAMPTZ"

    def first_open(self, time: str, final_s: float) -> str:
        """Return SQL for the first window that is still open at a time. Rows without a bucket close by the second."""
        window = self._subtract_grace(time, final_s)
        return window if self.length_us else f"time_bucket(INTERVAL '1 second', {window})"

    def is_on_time(self, final_s: float, arrival: str = "received_at") -> str:
        """Return SQL that is true for a row that was received less than `final_s` after the end of its window."""
        return f"{self._subtract_grace(arrival, final_s)} <= {self.of('ts')}"

    def _subtract_grace(self, time: str, final_s: float) -> str:
        return self.of(f"{time} - to_microseconds({round(final_s * 1e6)})")


@dataclass(frozen=True, slots=True)
class FinalPlan:
    """How to compute the results of a range of windows.

    Attributes:
        plan: Its regions are ranges of windows. `plan.time` is not a column of the results.
        driving: The scan of the driving stream. Its source has a name of its own, so a stream can be joined to itself.
        stream: The name of the driving stream.
    """

    plan: Plan
    driving: Scan
    stream: str
    window: Window

    @property
    def joined(self) -> list[Scan]:
        """The scans of the streams that are cut at each window's closing time."""
        return [scan for scan in self.plan.scans if scan != self.driving and has_arrival_times(scan.source)]

    @property
    def shape(self) -> str:
        """A value that changes with the driving stream and its windows, however they are written."""
        return f"{self.stream} {_digest_window(self.window, self.plan.timezone)}"


def has_arrival_times(source: Source) -> bool:
    """Return True if the rows of `source` can be selected by when the log received them."""
    is_wide = len(source.tables) > 1
    return source.is_stream and source.time == "ts" and (is_wide or "received_at" in source.columns)


def plan_final_query(
    table: str, query: str, views: Mapping[str, str], describe: Callable[[str], Source], timezone: str = "UTC"
) -> FinalPlan:
    """Return the plan of a final table. The arguments are those of `plan_query()`.

    Raise RejectError, with the remedy, if the query cannot be final.
    """
    sources = plan_query(table, query, views, describe).sources
    frozen_views = tuple(keep_utc_hours(views, timezone).items())
    final = _build_plan(table, query, frozen_views, tuple(sources.values()), timezone)
    plan = add_clock_margins(final.plan, timezone)
    return replace(final, plan=plan, driving=plan.scans[final.driving.number])


def evaluate_in_zone(expression: str, timezone: str) -> Any:
    """Return the value of a constant expression that is made from a `Window`."""
    sql = f"SELECT {expression}"
    if timezone != "UTC":
        return run_query([], sql, None, QueryLimits(timezone=timezone), keep=True).arrow()[0][0].as_py()
    with open_in_memory_session([]) as execute:
        return execute(sql, None)[0][0].as_py()


@lru_cache(_CACHED_PLANS_MAX)
def _digest_window(window: Window, timezone: str) -> str:
    samples = ", ".join(f"epoch_us({window.of(time_literal(time_us))})" for time_us in _SAMPLE_TIMES_US)
    windows = [evaluate_in_zone(f"[{samples}]", timezone)]
    return hashlib.sha256(repr(windows).encode()).hexdigest()[:16]


@lru_cache(_CACHED_PLANS_MAX)
def _build_plan(
    table: str, query: str, views: tuple[tuple[str, str], ...], sources: tuple[Source, ...], timezone: str
) -> FinalPlan:
    node = inline_query(table, query, dict(views))
    if timezone != "UTC":
        mark_local_times(node)

    by_name = {source.name: source for source in sources}
    candidates: list[tuple[tuple[bool, ...], FinalPlan]] = []
    refusals = []
    for number, scan in enumerate(list_scans(node)):
        source = by_name[scan["source"]]
        may_be_stream = source.is_missing and not source.is_derived
        if (may_be_stream or has_arrival_times(source)) and _supplies_rows(node, scan):
            try:
                plan, flow = _plan_candidate(table, node, number, by_name)
            except RejectError as error:
                refusals.append(error)
                continue
            # Where no time is selected, only the first stream can drive.
            if flow.times or not refusals:
                # A table that does not exist yet is only assumed to have the column that the query names.
                is_assumed = bool(flow.times) and source.is_missing
                rank = flow.sets_window, bool(flow.times), not is_assumed
                candidates.append((rank, plan))

    if candidates:
        return max(candidates, key=lambda candidate: candidate[0])[1]
    if refusals:
        raise max(refusals, key=lambda error: not isinstance(error, _EndlessGroupError))

    problem = "final= is for a query over a stream"
    if names := " or ".join(by_name):
        problem += f", and {names} is not one"
    raise RejectError(f"{problem}; leave it out, or use stored=True")


def _supplies_rows(node: Node, scan: Node) -> bool:
    """Return False if `scan` is in a subquery of an expression."""
    items = [*walk_syntax_tree(node)]
    calls = [item["function"] for item in items if item.get("type") == "TABLE_FUNCTION"]
    tables = {id(argument["expression"]) for call in calls for argument in call["arguments"]}
    return not any(
        item.get("class") == "SUBQUERY" and id(item) not in tables and _contains(item, scan) for item in items
    )


def _plan_candidate(table: str, query: Node, number: int, sources: Mapping[str, Source]) -> tuple[FinalPlan, _Flow]:
    """Return the plan in which the scan `number` drives, and its rows in the result."""
    stream = list_scans(query)[number]["source"]
    name = stream + _DRIVING
    runnable = deepcopy(query)
    probe = deepcopy(query)
    _rename_table(list_scans(runnable)[number], get_input_name(name))
    scans = list_scans(probe)
    for scan in scans:
        _rename_table(scan, name if scan is scans[number] else scan["source"])
    flow = _follow_query(probe, scans[number], is_outermost=True)

    # With the window as its only column, the planner finds the reach of every scan from that window.
    sources = {**sources, name: replace(sources[stream], name=name)}
    select = f'SELECT "{flow.window_column[-1]}" FROM ({format_query(probe)})'  # noqa: S608 - the user's query
    probed = plan_query(table, select, {}, lambda source_name: sources[source_name])
    plan = replace(probed, sql=format_query(runnable), full_refresh_reason="")

    driving = next(scan for scan in plan.scans if scan.source.name == name)
    if driving.reach is None or sum_shifts(driving.reach) != sum_shifts(flow.window.shifts):
        raise RejectError(f"final= cannot tell which column is the time of {stream}; give the columns distinct names")
    return FinalPlan(plan, driving, stream, flow.window), flow


def _rename_table(table: Node, name: str) -> None:
    table.update(table_name=name, qualified_name={"path": [name]})


@dataclass(frozen=True, slots=True)
class _Flow:
    """The rows of the driving stream at one level of a query.

    Attributes:
        alias: The name of the FROM item that has them.
        times: Its columns that are functions of the stream's `ts`, by name.
        window: The window so far, which is in the column with the path `window_column`.
        sets_window: Whether the last SELECT has made that window.
    """

    alias: str
    times: Mapping[str, Window]
    window: Window
    window_column: tuple[str, ...]
    depth: int = 0
    sets_window: bool = False


def _follow_query(node: Node, scan: Node, *, is_outermost: bool = False) -> _Flow:
    """Follow the rows of `scan` up to the result of `node`, and add a column with their window to every SELECT."""
    _check_select(node)
    flow = _follow_table(node["from_table"], scan)
    times: dict[str, tuple[Window, Node]] = {}
    for index, item in enumerate(node["select_list"]):
        for name, expression in _expand_item(item, flow):
            if (traced := _trace(expression, flow)) is not None:
                times.setdefault(name or f"#{index}", traced)

    buckets = [time for time in times.values() if time[1].get("function_name") == "time_bucket"]
    buckets.sort(key=lambda time: len(time[0].shifts) != 1)
    window = flow.window
    column = _make_column(flow.window_column)
    if _is_grouped(node):
        if not times or len(node["group_sets"]) > 1:
            raise _EndlessGroupError(_NEVER_ENDS)
        window, column = next(iter(buckets or times.values()))
    elif is_outermost and buckets and not flow.window.shifts:
        window, column = buckets[0]

    name = f"edgewater window {flow.depth}"
    node["select_list"].append(column | {"alias": name})
    windows = {column_name: time_window for column_name, (time_window, _) in times.items()}
    return _Flow("", windows, window, (name,), depth=flow.depth + 1, sets_window=window is not flow.window)


def _check_select(node: Node) -> None:
    if node["type"] != "SELECT_NODE":
        raise RejectError(f"final= is for one SELECT over a stream, without UNION and recursion; {_OTHERWISE}")
    is_cut = any(
        modifier["type"] not in ("ORDER_MODIFIER", "DISTINCT_MODIFIER") or modifier.get("distinct_on_targets")
        for modifier in node["modifiers"]
    )
    if is_cut or node["sample"] or any(item["class"] == "WINDOW" for item in _list_expressions(node)):
        raise RejectError(f"final= is for a query without OVER, DISTINCT ON, SAMPLE and LIMIT; {_OTHERWISE}")


def _follow_table(table: Node, scan: Node) -> _Flow:
    alias = table.get("alias", "").lower()
    if table is scan:
        return _Flow(alias, {"ts": Window()}, Window(), (alias, "ts"))
    if table["type"] == "SUBQUERY" and _contains(table, scan):
        flow = _follow_query(table["subquery"]["node"], scan)
        return replace(flow, alias=alias)
    if table["type"] == "JOIN":
        if table["join_type"] in ("RIGHT", "FULL", "OUTER") or table["ref_type"] == "POSITIONAL":
            raise RejectError(
                "with final=, a RIGHT, FULL or POSITIONAL join has rows that belong to no window; name the stream "
                "first, and use LEFT JOIN"
            )
        if _contains(table["left"], scan):
            return _follow_table(table["left"], scan)
        if table["join_type"] == "INNER" and table["ref_type"] in ("REGULAR", "CROSS", "NATURAL"):
            return _follow_table(table["right"], scan)
        raise RejectError("with final=, the stream that supplies the time must be on the left of a LEFT or ASOF join")
    raise RejectError(f"final= is for one SELECT over a stream, without hop, session and PIVOT; {_OTHERWISE}")


def _contains(table: Node, scan: Node) -> bool:
    return any(other is scan for other in list_scans(table))


def _make_column(path: Sequence[str]) -> Node:
    column: Node = parse_template("SELECT a")["select_list"][0]
    return column | {"column_names": [part for part in path if part]}


def _expand_item(item: Node, flow: _Flow) -> list[tuple[str, Node]]:
    """Return the name and expression of the columns that an item of a SELECT list may make from the stream's time."""
    if item["class"] != "STAR":
        return [((item["alias"] or item.get("column_names", [""])[-1]).lower(), item)]

    is_plain = not (item["columns"] or item["rename_list"] or item["qualified_exclude_list"])
    if not is_plain or item["relation_name"].lower() not in ("", flow.alias):
        return []
    excluded = {name.lower() for name in item["exclude_list"]}
    columns = {name: _make_column([name]) for name in flow.times if name not in excluded}
    for replacement in item["replace_list"]:
        columns[replacement["key"].lower()] = replacement["value"]
    return list(columns.items())


def _trace(expression: Node, flow: _Flow) -> tuple[Window, Node] | None:
    """If `expression` never decreases with the stream's time, return it as a window and with its column qualified."""
    qualified = column = deepcopy(expression) | {"alias": ""}
    shifts = []
    while (inner := unwrap_time(column)) is not None:
        column, shift = inner
        if not shift.window and shift.low != shift.high:
            return None  # Local times, and times plus months, can go backwards.
        shifts.append(shift)

    *table, name = (part.lower() for part in column.get("column_names", [""]))
    if name not in flow.times or table not in ([], [flow.alias]):
        return None

    column["column_names"] = [_TIME.strip('"')]
    template = format_query(parse_template("SELECT 1") | {"select_list": [qualified]}).removeprefix("SELECT ")
    column.update(_make_column([flow.alias, name]))
    argument = flow.times[name]
    return Window(template.replace(_TIME, argument.template), (*shifts, *argument.shifts)), qualified


def _is_grouped(node: Node) -> bool:
    return bool(
        node["group_expressions"]
        or node["aggregate_handling"] == "FORCE_AGGREGATES"
        or node["having"]
        or any(modifier["type"] == "DISTINCT_MODIFIER" for modifier in node["modifiers"])
        or any(item.get("function_name") in list_aggregates() for item in _list_expressions(node))
    )


def _list_expressions(select: Node) -> Iterator[Node]:
    """Yield the expressions that make the result of a SELECT, without those in subqueries."""
    pending = [select["select_list"], select["qualify"], select["modifiers"]]
    while pending:
        item = pending.pop()
        if isinstance(item, list):
            pending += item
        elif isinstance(item, dict):
            pending += [value for key, value in item.items() if key != "subquery"]
            if "class" in item:
                yield item


@cache
def list_aggregates() -> frozenset[str]:
    """Return the names of the aggregate functions, and of the macros that call one."""
    sql = """SELECT DISTINCT function_name AS name, macro_definition AS body FROM duckdb_functions()
        WHERE function_type = 'aggregate' OR (function_type = 'macro' AND macro_definition NOT ILIKE '%select%')"""
    with open_in_memory_session([]) as execute:
        functions = execute(sql, None).to_pylist()
    names = {function["name"] for function in functions if function["body"] is None}
    calls = [(function["name"], {*re.findall(r'(\w+)"?\(', function["body"] or "")}) for function in functions]
    while callers := {name for name, called in calls if called & names} - names:
        names |= callers
    return frozenset(names)
