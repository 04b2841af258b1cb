"""Query the lines of the page Charts, and find those that a selection of devices would add.

Limits: LINES_MAX lines, and CHOSEN_POINTS_MAX points in a line whose interval the user has chosen.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.names import decode_device_name, label_device
from edgewater_server.console.dashboards.document import LINES_MAX
from edgewater_server.console.dashboards.fleet import Fleet
from edgewater_server.console.dashboards.selection import Selection
from edgewater_server.console.device_data.device_history import POINTS_MAX, choose_step, query_series, round_range
from edgewater_server.console.device_list import ListedDevice
from edgewater_server.console.query_params import get_number_param
from edgewater_server.console.reading_kinds.macro_input import Reading, Series
from edgewater_server.console.reading_kinds.periods import Period
from edgewater_server.console.reading_kinds.state_lines import query_state_lines
from lake.devices.reading_settings import ReadingKind, get_reading_kind, get_reading_setting
from lake.devices.registry import make_metadata_lookup, read_registry
from lake.devices.selector import Selector
from lake.devices.state_colours import get_state_colours
from lake.snapshots.internal_snapshot import InternalSnapshot

CHOSEN_POINTS_MAX = 10_000
"""This is enough for the hours of a year."""
NAMES_LISTED_MAX = 200
_DAY_S = 86_400


class ChartGrid(NamedTuple):
    """A range of whole minutes in Unix seconds, and the length of its intervals. `note` says why they are longer."""

    start_s: int
    end_s: int
    step_s: int
    note: str = ""


def parse_grid(params: Mapping[str, str]) -> ChartGrid:
    """Read `from`, `to`, and either the `interval` in seconds or the most `points`. Raise RejectError if invalid."""
    start_s, end_s = round_range(get_number_param(params, "from"), get_number_param(params, "to"))
    if "interval" not in params:
        points = int(get_number_param(params, "points", POINTS_MAX))
        return ChartGrid(start_s, end_s, choose_step(end_s - start_s, max(1, min(points, POINTS_MAX))))

    interval_s = get_number_param(params, "interval", expected="a number of seconds")
    if choose_step(interval_s, 1) != interval_s or interval_s > 10_000 * _DAY_S:
        raise RejectError(f"a chart cannot have interval={interval_s:g}; use seconds such as 60, 900, 3600 or 86400")

    shortest_s = choose_step(end_s - start_s, CHOSEN_POINTS_MAX)
    if interval_s >= shortest_s:
        return ChartGrid(start_s, end_s, int(interval_s))
    note = f"The interval is longer than you chose, because a line has at most {CHOSEN_POINTS_MAX:,} points."
    return ChartGrid(start_s, end_s, shortest_s, note)


def parse_lines(text: str) -> list[Reading]:
    """Return the distinct lines in a JSON list. Raise RejectError if it is invalid or too long."""
    try:
        lines = msgspec.json.decode(text, type=list[tuple[str, str]])
    except DECODE_ERRORS:
        raise RejectError(f'lines={quote_value(text)} is not a list such as [["plug-1", "power"]]') from None
    if len(lines) > LINES_MAX:
        raise RejectError(f"{len(lines)} lines were requested, and a chart has at most {LINES_MAX}")
    return list(dict.fromkeys(lines))


def query_device_lines(
    snapshot: InternalSnapshot, device: str, names: Sequence[str], grid: ChartGrid, now_s: float
) -> dict[str, Any]:
    """Return what `query_series()` does. With `names`, add their `states` and `units`, and the name and site."""
    chart = query_series(snapshot, device, grid.start_s, grid.end_s, POINTS_MAX, names, grid.step_s)
    if grid.note:
        chart["note"] = f"{grid.note} {chart.get('note', '')}".strip()
    if not names:
        return chart

    values = make_metadata_lookup(read_registry(snapshot, device))(device)
    held = [(device, name) for name in sorted(set(names)) if get_reading_kind(values, "", name) == ReadingKind.STATE]
    if len(held) > LINES_MAX:
        raise RejectError(f"{len(held)} states were requested, and a chart has at most {LINES_MAX} lines")

    period = Period.until_now(grid.start_s, grid.end_s, now_s)
    chart["states"] = [
        {"name": name, "colors": get_state_colours(values, "", name), **history}
        for (_, name), history in query_state_lines(snapshot, Series(held), period, chart["step"]).items()
    ]
    if units := {name: unit for name in names if (unit := get_reading_setting(values, "", name, "unit"))}:
        chart["units"] = units
    chart |= {key: values[key] for key in ("name", "site") if key in values}
    if decode_device_name(device):
        chart["name"] = label_device(device, values.get("name"))
    return chart


def describe_selection(
    fleet: Fleet, listed: Iterable[ListedDevice], text: str, name: str, present: Sequence[Reading]
) -> dict[str, Any]:
    """Describe the devices that the selector `text` means, except retired ones.

    The result has their `count`, the names of their `readings`, the `count_with_reading` that have the reading `name`,
    and the first `devices` of those. Neither `devices` nor `count_new` has those that are `present` in the chart.
    `selectors` has suggestions, and `problem` says why `text` selects nothing.
    """
    selection = Selection(devices=text.strip())
    try:
        selected = [device for device in fleet.select(selection.to_selector()) if not fleet.is_retired(device)]
    except RejectError as error:
        selected, problem = [], str(error)
    else:
        problem = fleet.explain(selection)

    readings = {device["device"]: device["readings"] for device in listed}
    selected = [device for device in selected if device in readings]
    senders = [device for device in selected if name in readings[device]]
    new = [device for device in senders if (device, name) not in present]
    sites = [str(Selector(conditions=(("site", site),))) for site in fleet.list_sites()[:NAMES_LISTED_MAX]]
    return {
        "count": len(selected),
        "count_with_reading": len(senders),
        "count_new": len(new),
        # The page also names the first that are left out.
        "devices": [{"device": device, "label": fleet.get_label(device)} for device in new[: 2 * LINES_MAX]],
        "readings": sorted({reading for device in selected for reading in readings[device]})[:NAMES_LISTED_MAX],
        "selectors": ["all", *sites, *fleet.list_labels()],
        "problem": problem,
    }
