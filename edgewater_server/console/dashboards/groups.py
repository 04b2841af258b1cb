"""Answer for some panels of a dashboard without waiting for the slow ones.

Panels that share their queries form a group, and each group is computed and paced by itself, from a snapshot of its
own. A request waits for at most WAIT_S, because a browser has only six connections for all its windows. Panels that
are not ready by then are marked as `pending`, and their computation goes on for the next request.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from edgewater.errors import EdgewaterError, RejectError, quote_value

from .document import ChartPanel, MapPanel, Panel, StatePanel, TotalPanel, runs_user_sql
from .errors import describe_panel_error
from .pacing import CURRENT_LANE, PAUSE_MIN_S, choose_chart_pause

WAIT_S = 0.5
TRACK_POINTS_PER_S = 500
"""A map is refreshed at no higher rate, which is about 20 kB a second."""
_GROUP_KEYS = ("from", "to", "step", "at", "refresh_s")

Answer = dict[str, Any]
Query = Callable[[tuple[Panel, ...], str], Awaitable[Answer]]
"""Returns the answer for a dashboard that has only the given panels. The second argument names a lane of the pacer."""


async def answer_in_groups(panels: tuple[Panel, ...], wanted: str, query: Query, *, is_limited: bool = False) -> Answer:
    """Return the answer for the panels `wanted`, which is "all" or their indexes with commas. The others are None.

    Raise RejectError if `wanted` or the time range is invalid.
    """
    indexes = _parse_indexes(wanted, len(panels))
    heading = await query((), "heading")
    tasks = {
        asyncio.ensure_future(query(tuple(panels[index] for index in members), lane)): members
        for (lane, _), members in _group_panels(panels, set(heading.get("counters_and_states", ()))).items()
        if indexes.intersection(members)
    }
    results: list[Answer | None] = [None] * len(panels)
    try:
        if tasks:
            await asyncio.wait(tasks, timeout=WAIT_S)
        for task, members in tasks.items():
            for position, index in enumerate(members):
                results[index] = _get_panel_result(task, position, is_limited=is_limited)
    finally:
        for task in tasks:
            task.cancel()
    return {**heading, "panels": results}


def _parse_indexes(text: str, count: int) -> set[int]:
    if text == "all":
        return set(range(count))
    try:
        return {int(part) for part in text.split(",") if part}
    except ValueError:
        raise RejectError(f"panels={quote_value(text)} is neither `all` nor a list of numbers") from None


def _group_panels(panels: tuple[Panel, ...], counters_and_states: set[str]) -> dict[tuple[str, object], list[int]]:
    """Return the indexes of each group's panels, by its lane and something that tells it from the lane's others."""
    groups = defaultdict[tuple[str, object], list[int]](list)
    for index, panel in enumerate(panels):
        match panel:
            case _ if runs_user_sql(panel):
                groups["sql", index].append(index)
            case ChartPanel() if counters_and_states.intersection(panel.readings):
                groups["history", index].append(index)  # It has slower queries of its own.
            case TotalPanel() if panel.reading in counters_and_states and (chart := find_chart_of(panel, panels)):
                groups["history", panels.index(chart)].append(index)
            case MapPanel():
                groups["history", index].append(index)
            case ChartPanel() | StatePanel() | TotalPanel():
                groups["history", type(panel)].append(index)
            case _:
                groups[CURRENT_LANE, None].append(index)
    return groups


def find_chart_of(total: TotalPanel, panels: Sequence[Panel]) -> ChartPanel | None:
    """Return the first chart of the total's reading. The total shares the query of its bars."""
    for panel in panels:
        if isinstance(panel, ChartPanel) and not panel.stream and total.reading in panel.readings:
            return panel
    return None


def _get_panel_result(task: asyncio.Future[Answer], position: int, *, is_limited: bool) -> Answer:
    if not task.done():
        return {"pending": True}
    try:
        answer = task.result()
    except EdgewaterError as error:
        return {"error": describe_panel_error(error, is_limited=is_limited), "refresh_s": PAUSE_MIN_S}

    result: Answer = {key: answer[key] for key in _GROUP_KEYS} | answer["panels"][position]
    if "tracks" in result:
        points = sum(len(part) for track in result["tracks"] for part in track["parts"])
        result["refresh_s"] = max(result["refresh_s"], points / TRACK_POINTS_PER_S)
    if "lines" in result:
        # The charts of a group are computed together, so an empty one must not keep the others refreshing.
        filled = [chart for chart in answer["panels"] if chart.get("lines")]
        pace_setter = result | filled[0] if filled and not result["lines"] else result
        # The shared answer expires sooner, so a page that is opened or reloaded gets a current chart.
        result["refresh_s"] = max(result["refresh_s"], choose_chart_pause(pace_setter))
    return result
