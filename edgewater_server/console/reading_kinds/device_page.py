"""Query the counters and states of one device for its page. There are at most READINGS_MAX of them."""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from edgewater_server.console.device_data.device_history import (
    READINGS_MAX,
    choose_step,
    query_last_values,
    round_range,
)
from edgewater_server.console.device_data.stream_columns import describe_column
from lake.devices.reading_settings import ReadingKind, get_counter_restarts, get_reading_kind
from lake.devices.state_colours import get_state_colours
from lake.snapshots.internal_snapshot import InternalSnapshot

from .alarm_states import query_alarm_states
from .counters import choose_bar_width, query_use
from .macro_input import Series
from .periods import Period
from .state_lines import query_state_lines

STEPS_MAX = 400


class _Registered(NamedTuple):
    stream: str
    name: str
    kind: ReadingKind


def query_counters_and_states(
    snapshot: InternalSnapshot,
    device: str,
    streams: Iterable[str],
    registry_values: Mapping[str, str],
    span: tuple[float, float],
    now_s: float,
) -> dict[str, Any]:
    """Return the `counters` and `states` among a device's readings and columns, each with its `stream` and `name`.

    Raise RejectError if the time range is invalid.
    """
    start, end = round_range(*span)
    period = Period.until_now(start, end, now_s)
    step = choose_step(end - start, STEPS_MAX)
    registered = _list_with_kinds(snapshot, device, streams, registry_values)
    shown = registered[:READINGS_MAX]

    def select(stream: str, kind: ReadingKind) -> Series:
        names = [item.name for item in shown if (item.stream, item.kind) == (stream, kind)]
        restarts = {(device, name): get_counter_restarts(registry_values, stream, name) for name in names}
        return Series(list(restarts), stream, restarts)

    counters = []
    states = []
    for stream in dict.fromkeys(item.stream for item in shown):
        uses = query_use(snapshot, select(stream, ReadingKind.COUNTER), period, choose_bar_width(end - start))
        counters += [describe_column(registry_values, stream, name) | use for (_, name), use in uses.items()]

        histories = query_state_lines(snapshot, select(stream, ReadingKind.STATE), period, step)
        if not stream:
            for reading, names in query_alarm_states(snapshot, list(histories), period).items():
                histories[reading]["alarm_states"] = sorted(names)
        for (_, name), history in histories.items():
            if colours := get_state_colours(registry_values, stream, name):
                history["colors"] = colours
        states += [describe_column(registry_values, stream, name) | item for (_, name), item in histories.items()]

    more = len(registered) - len(shown)
    return {"from": start, "to": end, "step": step, "counters": counters, "states": states, "more": more}


def _list_with_kinds(
    snapshot: InternalSnapshot, device: str, streams: Iterable[str], registry_values: Mapping[str, str]
) -> list[_Registered]:
    columns = sorted({("", item["name"]) for item in query_last_values(snapshot, device)})
    for stream in streams:
        columns += [(stream, column.name) for column in snapshot.columns(stream)]

    registered = []
    for stream, name in columns:
        if kind := get_reading_kind(registry_values, stream, name):
            registered.append(_Registered(stream, name, kind))
    return registered
