"""Build a limited viewer's overview. It starts empty, so that a new field of the full overview cannot reach them."""

from collections.abc import Mapping, Sequence
from typing import Any

from edgewater.protocol.names import label_device
from edgewater_server.console.device_list import ListedDevice
from edgewater_server.console.monitoring.delays import NOT_RUNNING, Delay
from edgewater_server.console.monitoring.overview import ALARMS_SHOWN, EmptyOverview, Overview, OverviewProblem

PROBLEMS_SHOWN = 20
_ALARM_FIELDS = ("alarm", "rule", "severity", "device", "text")


def build_limited_overview(
    full: Overview | EmptyOverview, devices: Sequence[ListedDevice], open_alarms: Sequence[Mapping[str, Any]]
) -> dict[str, Any]:
    """Return the overview of a viewer who sees these devices and alarms."""
    troubled = [device for device in devices if device["trouble"] and device.get("trouble_cause") != "alarm"]
    silent = sum(device["silent"] for device in devices)

    return {
        "at": full["at"],
        "limited": True,
        "directory": "",
        "state": full["state"],
        "has_lake": True,
        "needs": [_describe_problem(device) for device in troubled[:PROBLEMS_SHOWN]],
        "delays": _restrict_delays(full["delays"], {device["device"] for device in devices}),
        "devices": {"known": len(devices), "silent": silent, "with_problem": len(troubled) - silent},
        "alarm_rules": 0,
        "alarms_open": len(open_alarms),
        "open_alarms": [_describe_alarm(alarm) for alarm in open_alarms[:ALARMS_SHOWN]],
        **{field: [] for field in ("warnings", "notes", "alarms", "parts", "places")},
    }


def _describe_alarm(alarm: Mapping[str, Any]) -> dict[str, Any]:
    description = {field: alarm[field] for field in _ALARM_FIELDS}
    if alarm["muted_until"]:
        description["muted_until"] = alarm["muted_until"].timestamp()
    return description


def _describe_problem(device: ListedDevice) -> OverviewProblem:
    return {
        "level": "warn",
        "title": label_device(device["device"], device.get("register", {}).get("name")),
        "text": device["trouble"],
        "device": device["device"],
        "job": False,
        "since": device["seen_at"] if device["silent"] else None,
    }


def _restrict_delays(delays: Sequence[Delay], names: set[str]) -> list[Delay]:
    own = [delay for delay in delays if delay["device"] in names]
    general = next((delay for delay in delays if not delay["device"] and not delay.get("only_results")), None)
    if general is None:
        return own

    if general["text"] != NOT_RUNNING["text"]:
        general = {"text": "The server is behind, so new data may be missing", "since": general["since"], "device": ""}
    return [general, *own]
