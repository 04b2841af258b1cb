"""Warn of calls that do not return, of rows that a device has dropped, and of rows that come too late."""

from collections import defaultdict
from typing import Any

from edgewater.protocol.fixed_phrases import get_stuck_function
from edgewater.protocol.names import label_device
from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.conditions import LOSS_REPORT_S, Condition, make_warning
from edgewater.status.ingest import DevicesStatus
from edgewater.status.jobs import TableHostStatus
from edgewater.text.plurals import count_of
from edgewater.text.units import format_duration

from .observation import StackObservation
from .report_types import DeviceSection, DeviceStats


def list_stuck_call_warnings(section: DeviceSection) -> list[Condition]:
    """Return one warning for each function that is stuck on some device."""
    by_function = defaultdict[str, list[DeviceStats]](list)
    for device in section["devices"]:
        if device["stuck_call"]:
            by_function[get_stuck_function(device["stuck_call"])].append(device)
    warnings = []
    for function in sorted(by_function)[:WARNINGS_MAX]:
        first = min(by_function[function], key=lambda device: device["device"])
        text = f"device {label_device(first['device'])}: function {first['stuck_call']}"
        warnings.append(make_warning(first["part"], "function", function, text, "alert"))
    if section["with_stuck_call"] > len(warnings):
        text = f"a function does not return on {count_of(section['with_stuck_call'], 'device')}: edgewater devices"
        warnings.append(make_warning("", "list", "stuck calls", text, "alert"))
    return warnings


def list_drop_warnings(devices: list[DeviceStats], now_s: float) -> list[Condition]:
    """Return an alert for each device whose count of dropped rows has grown recently."""
    warnings = []
    for device in devices:
        name, dropped_at = device["device"], device["dropped_at"]
        if not dropped_at or now_s - dropped_at >= LOSS_REPORT_S:
            continue

        # The count starts again with the agent.
        rows = count_of(device["rows_dropped"], "row") if device["rows_dropped"] else "rows"
        text = f"device {label_device(name)} has dropped {rows} from its spool; see the table `skipped`"
        details: dict[str, Any] = {"cause": "dropped", "device": name, "since": dropped_at, "is_single_loss": True}
        warnings.append(make_warning(device["part"], "device", name, text, "alert", **details))
    return sorted(warnings, key=lambda warning: warning.name)


def list_grace_warnings(observation: StackObservation, section: DeviceSection) -> list[Condition]:
    """Return a warning for each final table whose grace period is no longer than some device's send interval."""
    device_lists = observation.select_alive(DevicesStatus).values()
    longest_s = max((devices.longest_send_interval_s for devices in device_lists), default=0.0)
    if not longest_s:
        return []
    names = [f"device {device['device']}" for device in section["devices"] if device["send_interval_s"] == longest_s]
    warnings = {}
    for service, file in observation.select_alive(TableHostStatus).items():
        for table in file.tables:
            grace_s = table.get("final_s")
            if grace_s is None or grace_s > longest_s:
                continue
            name = table["table"]
            job = table["job"]
            text = (
                f"table {name} of job {job} is final after {format_duration(grace_s)}, but "
                f"{min(names, default='a device')} sends only every {format_duration(longest_s)}, so its rows may come "
                "too late; raise final= or lower send_interval_s"
            )
            warnings[name] = make_warning(service, "grace of table", name, text, job=job)
    return [warnings[name] for name in sorted(warnings)[:WARNINGS_MAX]]
