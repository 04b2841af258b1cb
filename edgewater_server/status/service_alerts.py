"""Read the alerts that services write to their status files under the key `alarms`, and detect new ones.

A service keeps only its latest few alerts. If more occur between two polls, only their number is known.
"""

from __future__ import annotations

from dataclasses import dataclass

from edgewater.status.base import Status

__all__ = ["ServiceAlert", "ServiceAlertWatch", "parse_alerts"]


@dataclass(frozen=True, slots=True)
class ServiceAlert:
    """A message from the service `part` to the operator. `at_s` is a Unix time, or None for an ongoing condition."""

    part: str
    text: str
    at_s: float | None


def parse_alerts(service: str, status: Status) -> list[ServiceAlert]:
    """Return the alerts in a status, oldest first."""
    alerts = []
    for entry in status.alarms:
        if isinstance(entry, str):
            alerts.append(ServiceAlert(service, entry, None))
        else:
            alerts.append(ServiceAlert(service, entry["text"], entry.get("at")))
    return alerts


class ServiceAlertWatch:
    """Tracks how many alerts of each service have been seen."""

    def __init__(self) -> None:
        self._counted: dict[str, tuple[int, int]] = {}

    def get_new_alerts(self, service: str, status: Status) -> list[ServiceAlert]:
        """Return the alerts that `service` added since the last call. The count starts over when it restarts."""
        alerts = parse_alerts(service, status)
        pid = status.pid
        total = len(alerts) if status.alarm_count is None else status.alarm_count
        previous_pid, previous_total = self._counted.get(service, (pid, 0))
        self._counted[service] = (pid, total)
        new_count = total - (previous_total if previous_pid == pid else 0)
        return alerts[-new_count:] if new_count > 0 else []
