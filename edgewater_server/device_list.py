"""List all devices of a stack, combining live presence from bridges and mappings with what the lake has stored."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

from edgewater.protocol.fixed_phrases import get_failing_function, is_exit_problem, split_problems
from edgewater.text.name_patterns import FLOOD_NAMES_MIN
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

from .status.device_stats import collect_all_devices
from .status.reader import get_lake_location, observe_stack
from .status.report_types import DeviceStats

if TYPE_CHECKING:
    from edgewater_server.alarms.tracking.table import OpenAlarms

__all__ = ["ListedDevice", "device_list"]


class ListedDevice(TypedDict):
    """A line of `edgewater devices --json`. `seen_at` is in Unix seconds, and `register` holds the registry values."""

    device: str
    seen_at: float | None
    rows: int
    readings: list[str]
    silent: bool
    trouble: str
    trouble_cause: NotRequired[Literal["alarm", "function"]]
    """For the console only: "alarm" if open alarms are all the trouble, or "function" if a function fails."""
    severity: NotRequired[Literal["critical"]]
    """For the console only: set if an open alarm is critical."""
    more_readings: NotRequired[int]
    """The number of names that the console has left out of `readings`."""
    decoded_name: NotRequired[str]
    """For the console only: the name that an id in Punycode encodes."""
    agent_version: NotRequired[str]
    register: NotRequired[Mapping[str, str]]


def device_list(
    directory: Path, shown: int | None = None, live_devices: Mapping[str, DeviceStats] | None = None
) -> tuple[list[ListedDevice], datetime | None]:
    """Return the devices, and the time from which their rows were counted (None if all rows were).

    Silent devices come first, then those with a problem or an open alarm, then the most recently seen. Registry values
    are added to the first `shown` devices, or to all if `shown` is None. `live_devices` is the result of
    `collect_all_devices()`, if the caller has it already.

    Raise StopError if `directory` holds no stack.
    """
    from edgewater_server.alarms.tracking.table import list_open_alarms_by_device
    from lake.commits import open_commits
    from lake.devices.last_seen import SeenDevice, list_seen_devices
    from lake.devices.registry import ALL_DEVICES, make_metadata_lookup, read_registered_names, read_registry
    from lake.stores.paths import IDENTITY

    observation = observe_stack(directory)
    if live_devices is None:
        live_devices = collect_all_devices(observation)
    lake_location = get_lake_location(directory)
    stored_devices: dict[str, SeenDevice] = {}
    names: set[str] = set()
    alarms: dict[str, OpenAlarms] = {}
    since = None
    snapshot = None
    if "://" in lake_location or (Path(lake_location) / IDENTITY).exists():
        snapshot = open_commits(lake_location).snapshot()
        stored_devices, since = list_seen_devices(snapshot)
        names = read_registered_names(snapshot)
        alarms = list_open_alarms_by_device(snapshot)
    devices: list[ListedDevice] = []
    for name in sorted([*stored_devices, *names.union(live_devices).difference(stored_devices)]):
        if name in ("", ALL_DEVICES):
            continue
        live = live_devices.get(name)
        stored = stored_devices.get(name)
        last_stored_at = None if stored is None else stored.last_at
        devices.append(
            {
                "device": name,
                "seen_at": last_stored_at if live is None or live["seen_at"] is None else live["seen_at"],
                "rows": max(0 if live is None else live["rows"], 0 if stored is None else stored.rows),
                "readings": [] if stored is None else stored.readings,
                "silent": live is not None and live["silent"],
                "trouble": _describe_trouble(live, alarms.get(name)),
            }
        )
        if cause := _classify_trouble(live, has_alarms=name in alarms):
            devices[-1]["trouble_cause"] = cause
        if name in alarms and alarms[name].is_critical:
            devices[-1]["severity"] = "critical"
        if live is not None and live["agent_version"]:
            devices[-1]["agent_version"] = live["agent_version"]
    _sort_by_relevance(devices, live_devices)
    if snapshot is not None:
        get_registry_values = make_metadata_lookup(
            read_registry(snapshot, None if shown is None else [entry["device"] for entry in devices[:shown]])
        )
        for entry in devices[:shown]:
            if values := get_registry_values(entry["device"]):
                entry["register"] = values
    return devices, since


def _sort_by_relevance(devices: list[ListedDevice], live_devices: Mapping[str, DeviceStats]) -> None:
    # The names of a flood are always the most recent ones, and would push all real devices off the first page.
    new_in = {name: live["new_in"] for name, live in live_devices.items() if "new_in" in live}
    flooding = {mapping for mapping, count in Counter(new_in.values()).items() if count >= FLOOD_NAMES_MIN}

    def rank_device(entry: ListedDevice) -> tuple[bool, bool, bool, float]:
        is_flood = new_in.get(entry["device"]) in flooding
        return not entry["silent"], not entry["trouble"], is_flood, -(entry["seen_at"] or 0)

    devices.sort(key=rank_device)


def _classify_trouble(live: DeviceStats | None, *, has_alarms: bool) -> Literal["alarm", "function"] | None:
    if live is None or not _describe_problem(live):
        return "alarm" if has_alarms else None
    if live["silent"] or live["ended"]:
        return None

    has_failing_function = any(get_failing_function(problem) for problem in split_problems(live["problem"]))
    return "function" if has_failing_function else None


def _describe_trouble(live: DeviceStats | None, alarms: OpenAlarms | None) -> str:
    parts = ["" if live is None else _describe_problem(live)]
    if alarms is not None:
        count, rule, _ = alarms
        parts.append(f"open alarm: {rule}" + (f" and {count - 1:,} more" if count > 1 else ""))
    return "; ".join(filter(None, parts))


def _describe_problem(device: DeviceStats) -> str:
    if device["silent"] and is_exit_problem(device["problem"]):
        return f"silent: {device['problem']}"
    if device["silent"]:
        return "silent" + (f": usually seen every {format_duration(device['usual_s'])}" if device["usual_s"] else "")
    if device["problem"] and not device["ended"]:
        return device["problem"]
    if device["stuck_call"]:
        return f"function {device['stuck_call']}"
    return f"{count_of(device['rows_dropped'], 'row')} dropped" if device["rows_dropped"] else ""
