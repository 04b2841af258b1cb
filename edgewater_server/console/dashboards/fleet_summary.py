"""Choose the current values for the overview, which needs no dashboard: a few readings, each with a few devices.

Limits: at most NAMES_MAX readings are looked at, and fewer if the fleet would have more than VALUES_READ_MAX values.
Those with limits are taken first.
"""

from typing import Any

from edgewater.protocol.streams import READINGS, READINGS_TEXT
from lake.devices.selector import ALL
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.latest_rows import read_latest_rows

from .current_values import LIMITS, CurrentValues
from .fleet import Fleet
from .urgency import Candidate, Urgency, choose_most_urgent, count_urgent

READINGS_SHOWN = 6
DEVICES_SHOWN = 4
NAMES_MAX = 100
VALUES_READ_MAX = 100_000


def summarize_fleet(snapshot: InternalSnapshot, fleet: Fleet) -> dict[str, Any]:
    """Return the most urgent readings, the number of `more` of them, and that of the devices `out_of_limits`."""
    all_names = _list_reading_names(snapshot, fleet)
    limited = fleet.list_limited_readings()
    names_max = max(1, min(NAMES_MAX, VALUES_READ_MAX // max(1, len(fleet))))
    names = sorted(all_names, key=lambda name: (name not in limited, name))[:names_max]

    devices = fleet.select(ALL)
    current = CurrentValues(snapshot, fleet)
    current.fetch(devices, names)
    readings = [candidates for name in names if (candidates := current.list_values(devices, name))]

    def rank_reading(candidates: list[Candidate]) -> tuple[bool, bool, int]:
        is_urgent = any(item.urgency <= Urgency.OUT_OF_LIMITS for item in candidates)
        return not is_urgent, candidates[0].name not in limited, -len(candidates)

    readings.sort(key=rank_reading)
    return {
        "readings": [_describe_reading(fleet, current, candidates) for candidates in readings[:READINGS_SHOWN]],
        "more": len(readings[READINGS_SHOWN:]) + len(all_names) - len(names),
        "out_of_limits": len({item.device for candidates in readings for item in candidates if item.excess}),
    }


def _list_reading_names(snapshot: InternalSnapshot, fleet: Fleet) -> set[str]:
    tables = [table for table in (READINGS, READINGS_TEXT) if table in snapshot.tables]
    names = {name for table in tables for name in snapshot.distinct_values(table)}
    if fleet.visible is None:
        return names
    # The readings of other customers must neither be counted nor take the places of the viewer's.
    return {name for _, name in read_latest_rows(snapshot, fleet.visible, names, LIMITS).values}


def _describe_reading(fleet: Fleet, current: CurrentValues, candidates: list[Candidate]) -> dict[str, Any]:
    values = [current.describe(item) for item in choose_most_urgent(candidates, DEVICES_SHOWN)]
    return {
        "name": candidates[0].name,
        "values": values,
        "more": len(candidates) - len(values),
        "urgent": count_urgent(candidates),
        "span": _measure_span(fleet, current, candidates),
    }


def _measure_span(fleet: Fleet, current: CurrentValues, candidates: list[Candidate]) -> dict[str, Any] | None:
    """Return the lowest and the highest number of all devices, or None if there is none or their units differ."""
    numbers = [number for number in map(current.get_value, candidates) if number is not None]
    units = {fleet.get_unit(item.device, item.name) for item in candidates}
    if not numbers or len(units) > 1:
        return None
    return {"min": min(numbers), "max": max(numbers), "unit": units.pop()}
