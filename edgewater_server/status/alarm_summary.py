"""Extract the open alarms and the failing receivers from the status of the alarm service."""

from __future__ import annotations

import re
from collections.abc import Mapping

from .raw_values import StackObservation, StatusFields, as_int, as_mappings, as_number, as_string, as_strings
from .report_types import OpenAlarm, ReceiverFailure

__all__ = ["count_alarm_rules", "count_open_alarms", "find_alarm_service", "list_failing_receivers", "list_open_alarms"]

_RECEIVER_FAILURE = re.compile(r"\[to\.(?P<name>.*?)\]: (?P<reason>.*)", re.DOTALL)


def find_alarm_service(files: Mapping[str, StatusFields], alive: Mapping[str, bool]) -> str:
    """Return the name of the alarm service that knows the alarms: the living owner, if there is one."""

    def rank(name: str) -> tuple[bool, bool, float]:
        file = files[name]
        return alive.get(name, False), "alarms_open" in file, as_number(file.get("at")) or 0.0

    return max((name for name, file in files.items() if "alarms_watched" in file), key=rank, default="alarms")


def _get_alarm_status(observation: StackObservation) -> StatusFields:
    return observation.files.get(find_alarm_service(observation.files, observation.alive), {})


def count_alarm_rules(observation: StackObservation) -> int:
    return as_int(_get_alarm_status(observation).get("alarms_watched"))


def count_open_alarms(observation: StackObservation) -> int:
    return as_int(_get_alarm_status(observation).get("alarms_open"))


def list_open_alarms(observation: StackObservation) -> list[OpenAlarm]:
    """Return the most severe open alarms. Services before 0.3 only count them."""
    return [
        {
            "alarm": as_int(alarm.get("alarm")),
            "rule": as_string(alarm.get("rule")),
            "severity": as_string(alarm.get("severity")),
            "device": as_string(alarm.get("device")),
            "text": as_string(alarm.get("text")),
        }
        for alarm in as_mappings(_get_alarm_status(observation).get("open_alarms"))
    ]


def list_failing_receivers(observation: StackObservation) -> list[ReceiverFailure]:
    return [
        {"part": service, "name": match["name"], "reason": match["reason"]}
        for service, file in observation.files.items()
        if observation.alive.get(service)
        for text in as_strings(file.get("failing_receivers"))
        if (match := _RECEIVER_FAILURE.fullmatch(text))
    ]
