"""List all devices of a stack, combining live presence from bridges and mappings with what the lake has stored.

This is the one place that decides a device's state. The console's pages and `edgewater devices` only show it.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple, NotRequired, TypedDict

from edgewater.protocol.fixed_phrases import get_failing_function, is_exit_problem, split_problems
from edgewater.text.name_patterns import FLOOD_NAMES_MIN
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration
from edgewater_server.status.device_stats import collect_all_devices
from edgewater_server.status.reader import get_lake_location, observe_stack
from edgewater_server.status.report_types import DeviceStats

if TYPE_CHECKING:
    from edgewater_server.alarms.tracking.table import OpenAlarms
    from lake.devices.last_seen import SeenDevice
    from lake.snapshots.internal_snapshot import InternalSnapshot

CONSOLE_KEYS = ("trouble_cause", "severity", "muted_until", "connection", "controls")
"""The keys of a `ListedDevice` that `edgewater devices --json` leaves out."""
_LOOKUPS_MAX = 1000
"""For more devices, it is quicker to read the whole registry."""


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
    muted_until: NotRequired[float]
    """For the console only: the time until which all open alarms are muted, in Unix seconds."""
    connection: NotRequired[Literal["sending", "offline"]]
    """For the console only. It is missing if the device is silent, has stopped, or is known only from the lake."""
    controls: NotRequired[list[str]]
    """For the console only: the names of its controls."""
    more_readings: NotRequired[int]
    """The number of names that the console has left out of `readings`."""
    decoded_name: NotRequired[str]
    """For the console only: the name that an id in Punycode encodes."""
    agent_version: NotRequired[str]
    register: NotRequired[Mapping[str, str]]


class _Evidence(NamedTuple):
    """What the services know of one device. `named_problem` is the text of a service's problem that names it."""

    live: DeviceStats | None
    alarms: OpenAlarms | None
    named_problem: str
    is_offline: bool
    may_be_away: bool


def device_list(
    directory: Path,
    shown: int | None = None,
    live_devices: Mapping[str, DeviceStats] | None = None,
    named_problems: Mapping[str, str] | None = None,
) -> tuple[list[ListedDevice], datetime | None]:
    """Return the devices, and the time from which their rows were counted (None if all rows were).

    Silent devices come first, then those with a problem or an open alarm, then the most recently seen. Registry values
    are added to the first `shown` devices, or to all if `shown` is None. `live_devices` is the result of
    `collect_all_devices()`, if the caller has it already. `named_problems` has the problems of services by the device
    that they name, such as a control that is not confirmed. Those devices are listed even if they have never sent.

    Raise StopError if `directory` holds no stack.
    """
    from edgewater_server.alarms.tracking.table import list_open_alarms_by_device
    from lake.commits import open_commits
    from lake.devices.last_seen import list_seen_devices
    from lake.devices.registry import ALL_DEVICES, make_metadata_lookup, read_registered_names, read_registry
    from lake.stores.paths import IDENTITY

    observation = observe_stack(directory)
    if live_devices is None:
        live_devices = collect_all_devices(observation)
    named_problems = named_problems or {}
    lake_location = get_lake_location(directory)
    stored_devices: dict[str, SeenDevice] = {}
    names: set[str] = set()
    alarms: dict[str, OpenAlarms] = {}
    controls: dict[str, list[str]] = {}
    offline = {name for name, live in live_devices.items() if "offline_at" in live}
    may_be_away: set[str] = set()
    since = None
    snapshot = None
    if "://" in lake_location or (Path(lake_location) / IDENTITY).exists():
        snapshot = open_commits(lake_location).snapshot()
        stored_devices, since = list_seen_devices(snapshot)
        names = read_registered_names(snapshot)
        alarms = list_open_alarms_by_device(snapshot)
        controls, unreachable = _read_controls(snapshot)
        offline |= unreachable
        may_be_away = _select_not_expected(snapshot, offline)

    names.update(live_devices, controls, named_problems)
    devices: list[ListedDevice] = []
    for name in sorted(names.union(stored_devices)):
        if name in ("", ALL_DEVICES):
            continue
        evidence = _Evidence(
            live_devices.get(name), alarms.get(name), named_problems.get(name, ""), name in offline, name in may_be_away
        )
        devices.append(_build_entry(name, stored_devices.get(name), evidence))
        if name in controls:
            devices[-1]["controls"] = controls[name]

    _sort_by_relevance(devices, live_devices)
    if snapshot is not None:
        get_registry_values = make_metadata_lookup(
            read_registry(snapshot, None if shown is None else [entry["device"] for entry in devices[:shown]])
        )
        for entry in devices[:shown]:
            if values := get_registry_values(entry["device"]):
                entry["register"] = values
    return devices, since


def _read_controls(snapshot: InternalSnapshot) -> tuple[dict[str, list[str]], set[str]]:
    """Return the names of the controls by device, and the devices that their controls have found to be offline."""
    from edgewater_server.alarms.controls.tables import list_foreign_tables
    from edgewater_server.alarms.controls.views import list_controls

    views = [] if list_foreign_tables(snapshot) else list_controls(snapshot)
    names = defaultdict[str, list[str]](list)
    for view in views:
        names[view.device].append(view.control)
    return dict(names), {view.device for view in views if view.is_offline}


def _select_not_expected(snapshot: InternalSnapshot, devices: set[str]) -> set[str]:
    from lake.devices.expectation import may_be_silent
    from lake.devices.registry import make_metadata_lookup, read_registry

    if not devices:
        return set()
    selected = sorted(devices) if len(devices) <= _LOOKUPS_MAX else None
    get_registry_values = make_metadata_lookup(read_registry(snapshot, selected))
    return {device for device in devices if may_be_silent(get_registry_values(device))}


def _build_entry(name: str, stored: SeenDevice | None, evidence: _Evidence) -> ListedDevice:
    live = evidence.live
    last_stored_at = None if stored is None else stored.last_at
    entry: ListedDevice = {
        "device": name,
        "seen_at": last_stored_at if live is None or live["seen_at"] is None else live["seen_at"],
        "rows": max(0 if live is None else live["rows"], 0 if stored is None else stored.rows),
        "readings": [] if stored is None else stored.readings,
        "silent": live is not None and live["silent"],
        "trouble": _describe_trouble(evidence),
    }

    if evidence.is_offline:
        entry["connection"] = "offline"
    elif live is not None and not live["silent"] and not live["ended"]:
        entry["connection"] = "sending"
    if cause := _classify_trouble(evidence):
        entry["trouble_cause"] = cause
    if evidence.alarms is not None and evidence.alarms.is_critical:
        entry["severity"] = "critical"
    if evidence.alarms is not None and evidence.alarms.muted_until is not None:
        entry["muted_until"] = evidence.alarms.muted_until.timestamp()
    if live is not None and live["agent_version"]:
        entry["agent_version"] = live["agent_version"]
    return entry


def _sort_by_relevance(devices: list[ListedDevice], live_devices: Mapping[str, DeviceStats]) -> None:
    # The names of a flood are always the most recent ones, and would push all real devices off the first page.
    new_in = {name: live["new_in"] for name, live in live_devices.items() if "new_in" in live}
    flooding = {mapping for mapping, count in Counter(new_in.values()).items() if count >= FLOOD_NAMES_MIN}

    def rank_device(entry: ListedDevice) -> tuple[bool, bool, bool, float]:
        is_flood = new_in.get(entry["device"]) in flooding
        return not entry["silent"], not entry["trouble"], is_flood, -(entry["seen_at"] or 0)

    devices.sort(key=rank_device)


def _classify_trouble(evidence: _Evidence) -> Literal["alarm", "function"] | None:
    if not _choose_problem(evidence):
        return None if evidence.alarms is None else "alarm"

    live = evidence.live
    if live is None or live["silent"] or live["ended"]:
        return None

    has_failing_function = any(get_failing_function(problem) for problem in split_problems(live["problem"]))
    return "function" if has_failing_function else None


def _describe_trouble(evidence: _Evidence) -> str:
    parts = [_choose_problem(evidence)]
    if evidence.alarms is not None:
        others = evidence.alarms.total - 1
        parts.append(f"open alarm: {evidence.alarms.rule}" + (f" and {others:,} more" if others else ""))
    return "; ".join(filter(None, parts))


def _choose_problem(evidence: _Evidence) -> str:
    """Return the one problem that best explains the others."""
    live = evidence.live
    if evidence.is_offline and not evidence.may_be_away:
        if live is not None and is_exit_problem(live["problem"]):
            return f"offline: {live['problem']}"
        return "offline"

    reported = "" if live is None else _describe_problem(live)
    return reported or evidence.named_problem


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
