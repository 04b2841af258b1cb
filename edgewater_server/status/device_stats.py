"""Collect each device's last-seen time and backlog from the status files of bridges and local agents."""

from collections.abc import Collection, Iterable
from typing import NotRequired, TypedDict, cast

from edgewater.status.agent import AgentStatus
from edgewater.status.ingest import DeviceEntry, DevicesStatus
from stream_jobs.presence.availability import find_announced_state

from .observation import CLUSTER_DEVICES, StackObservation
from .presence_lists import index_entries, merge_entries, read_service_devices
from .report_types import DeviceCounts, DeviceSection, DeviceStats
from .service_health import describe_agent_problem

_AWAKE_MAX_S = 120.0


class DevicePresence(TypedDict):
    """When a device was last seen. `usual_s` is its usual interval, or 0, and `regular` says if it keeps to that."""

    device: str
    seen_at: float
    ended: bool
    silent: bool
    regular: bool
    usual_s: float
    send_interval_s: NotRequired[float]
    """The interval that a metered or sleeping device has reported."""
    back_at: NotRequired[float]
    """When it last started after a clean shutdown or, for a gateway, returned after having been away."""
    mapping: NotRequired[tuple[str, str]]
    """The service and the name of the mapping that has seen it last."""


class PresenceList(TypedDict):
    """The presence of all devices at the time `at`. Some are missing if the list is shorter than `known`."""

    at: float
    known: int
    devices: list[DevicePresence]


def collect_device_stats(observation: StackObservation) -> DeviceSection:
    """Return the report's `devices` section: the totals and the most relevant devices.

    The complete lists are read only if several services have devices, since two of them may know the same one.
    """
    files = observation.select(DevicesStatus)
    summaries = [index_entries(name, file) for name, file in files.items()]
    entries = list(merge_entries(summaries).values())
    counts = _sum_counts(files.values())
    if sum(map(bool, summaries)) > 1:
        lists = [read_service_devices(observation, name) for name in files]
        merged = merge_entries(listed.entries for listed in lists)
        has_duplicates = len(merged) < sum(len(listed.entries) for listed in lists)
        if has_duplicates and all(listed.complete_at_s is not None for listed in lists):
            counts = _count_entries(merged.values())
            entries = sorted(merged.values(), key=_rank_relevance, reverse=True)[: len(entries)]
    devices = _parse_devices(observation, entries)
    counts["known"] = max(counts["known"], len(devices))
    return {**counts, "devices": list(devices.values())}


def collect_all_devices(observation: StackObservation) -> dict[str, DeviceStats]:
    """Return every device by name. The cost grows with the fleet, so poll `collect_device_stats()` instead."""
    merged = merge_entries(
        read_service_devices(observation, name).entries for name in observation.select(DevicesStatus)
    )
    return _parse_devices(observation, merged.values())


def read_presence_list(observation: StackObservation) -> PresenceList:
    """Return the devices of the running services. `at` is the time of the oldest of their lists.

    Devices that are known only from imports or availability messages are left out.
    """
    lists = []
    at_s = observation.at_s
    missing = 0
    for name in observation.select_alive(DevicesStatus):
        entries, complete_at_s = read_service_devices(observation, name)
        if complete_at_s is None:
            missing += 1
            if name == CLUSTER_DEVICES:
                continue  # Any of these devices may have been seen since.
        lists.append(entries)
        at_s = min(at_s, complete_at_s or observation.files[name].at or at_s)
    devices = list(filter(None, map(_parse_presence, merge_entries(lists).values())))
    devices.sort(key=lambda device: device["seen_at"])
    return {"at": at_s, "known": len(devices) + missing, "devices": devices}


def _sum_counts(files: Collection[DevicesStatus]) -> DeviceCounts:
    totals = {key: sum(getattr(file, key) for file in files) for key in DeviceCounts.__annotations__}
    return cast("DeviceCounts", totals)


def _count_entries(entries: Collection[DeviceEntry]) -> DeviceCounts:
    with_backlog = [entry for entry in entries if entry.get("backlog_batches")]
    return {
        "known": len(entries),
        "silent": sum(1 for entry in entries if entry.get("silent")),
        "with_backlog": len(with_backlog),
        "with_problem": sum(1 for entry in entries if entry.get("problem") and not entry.get("excused")),
        "with_stuck_call": sum(1 for entry in entries if entry.get("stuck_call")),
        "with_dropped_rows": sum(1 for entry in entries if entry.get("rows_dropped")),
        "backlog_batches": sum(entry["backlog_batches"] for entry in with_backlog),
        "backlog_bytes": sum(entry.get("backlog_bytes", 0) for entry in with_backlog),
    }


def _rank_relevance(entry: DeviceEntry) -> tuple[float, ...]:
    return (
        not entry.get("excused"),
        bool(entry.get("silent")),
        bool(entry.get("problem")),
        bool(entry.get("stuck_call")),
        entry.get("dropped_at") or 0.0,
        bool(entry.get("backlog_batches")),
    )


def _parse_devices(observation: StackObservation, entries: Iterable[DeviceEntry]) -> dict[str, DeviceStats]:
    """Return the devices by name, updated with the status of local agents."""
    devices = {device["device"]: device for device in map(_parse_device, entries)}
    for name, file in observation.select_alive(AgentStatus).items():
        _add_agent(devices, name, file)
    return devices


def _parse_presence(entry: DeviceEntry) -> DevicePresence | None:
    seen_at = entry.get("seen_at")
    if seen_at is None or entry.get("indirect"):
        return None
    presence: DevicePresence = {
        "device": entry["device"],
        "seen_at": seen_at,
        "ended": entry.get("ended", False),
        "silent": entry.get("silent", False) or _is_excused(entry),
        "regular": entry.get("regular", False),
        "usual_s": entry.get("usual_s") or 0,
    }
    if send_interval_s := entry.get("send_interval_s"):
        presence["send_interval_s"] = send_interval_s
    if back_at := entry.get("back_at"):
        presence["back_at"] = back_at
    if mapping := entry.get("mapping"):
        presence["mapping"] = entry.get("part", ""), mapping
    return presence


def _is_excused(entry: DeviceEntry) -> bool:
    return entry.get("excused", False) or entry.get("gateway_away", False)


def _parse_device(entry: DeviceEntry) -> DeviceStats:
    reported = "reported_at" in entry
    stats: DeviceStats = {
        "device": entry["device"],
        "part": entry.get("part", ""),
        "seen_at": entry.get("seen_at"),
        "rows": entry.get("rows", 0),
        "reported_at": entry.get("reported_at"),
        "backlog_batches": entry.get("backlog_batches", 0) if reported else None,
        "backlog_bytes": entry.get("backlog_bytes", 0) if reported else None,
        "rows_dropped": entry.get("rows_dropped", 0) if reported else None,
        "dropped_at": entry.get("dropped_at"),
        "problem": entry.get("problem", ""),
        "problem_at": entry.get("problem_at"),
        "stuck_call": entry.get("stuck_call", ""),
        "ended": entry.get("ended", False) or _is_excused(entry),
        "silent": entry.get("silent", False),
        "usual_s": entry.get("usual_s"),
        "send_interval_s": entry.get("send_interval_s"),
        "agent_version": entry.get("agent_version", ""),
        "reconnects": entry.get("reconnects", 0),
    }
    if mapping := entry.get("new_in"):
        stats["new_in"] = mapping
    if (offline_at := _find_offline_time(entry)) is not None:
        stats["offline_at"] = offline_at
    return stats


def _find_offline_time(entry: DeviceEntry) -> float | None:
    if "offline_at" not in entry and "bridge_offline_at" not in entry:
        return None
    state = find_announced_state([entry])
    if state is None or state.is_online:
        return None

    # A sensor on a battery connects, sends once and leaves its will. Only its silence shows that it has failed.
    offline_at = state.announcement.since_us / 1e6
    awake_s = offline_at - entry.get("returned_at", 0.0)
    is_asleep = not state.announcement.is_cached and 0 <= awake_s < min(entry.get("usual_s") or 0.0, _AWAKE_MAX_S)
    return None if is_asleep else offline_at


def _add_agent(devices: dict[str, DeviceStats], service: str, file: AgentStatus) -> None:
    """Update a device from its local agent's status file, which is more recent than its last report to a bridge."""
    name = file.device
    device = devices.setdefault(name, _parse_device({"device": name, "part": service}))
    stuck_calls = (function.get("stuck_call", "") for function in file.functions)
    device |= {
        "reported_at": file.at,
        "backlog_batches": file.spool_batches,
        "backlog_bytes": file.spool_bytes,
        "rows_dropped": file.rows_dropped,
        "problem": device["problem"] or describe_agent_problem(file),
        "stuck_call": "; ".join(filter(None, stuck_calls)),
    }
