"""Evaluate no-data rules: find silent devices from the last-seen times that bridges and mappings report.

Silence is counted only from the time when all brokers, bridges and mappings were up. So neither their outage nor a
lagging worker makes a device look silent.

The alarm of a device that belongs to a site is delayed until another device there is seen after the first was due,
which proves that the site is online. If none is seen, one alarm is raised for the whole site. When the site is back,
the timeouts of all its devices restart.

The input comes from status files. A service that does not report its status counts as disconnected.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime

from edgewater_server.status.device_stats import DevicePresence
from stream_jobs.presence.tracker import SILENT_MIN_US, SILENT_TIMES

from .config_types import AlarmRule, DeviceDetails
from .ingest_status import IngestStatus, list_disconnected_services
from .occurrence import AlarmKey, Occurrence

__all__ = ["NoDataEvaluator"]

_NEVER_SEEN_TIMEOUT_S = 3600.0
"""The usual timeout of a device that has never been seen."""


class NoDataEvaluator:
    """Evaluates the no-data rules of one stack."""

    def __init__(self, open_alarms: Iterable[Occurrence] = ()) -> None:
        self._connected_since_s: float | None = None
        self._site_recovered_s: dict[tuple[str, str], float] = {}
        """The time at which a silent site was seen again, by rule name and site."""
        self.set_open_alarms(open_alarms)

    def set_open_alarms(self, open_alarms: Iterable[Occurrence]) -> None:
        """Continue from `open_alarms`, for example after the rules have changed."""
        self._silent: dict[AlarmKey, Occurrence] = {occurrence.key: occurrence for occurrence in open_alarms}

    def evaluate(
        self,
        document: IngestStatus,
        alarms: Iterable[AlarmRule],
        device_details: DeviceDetails,
        registered: Iterable[str] = (),
    ) -> list[Occurrence]:
        """Return the no-data alarms that are open, and those that have ended since the last evaluation.

        `document` is the stack's status. `registered` lists the devices that are expected even if they were never seen.
        """
        if list_disconnected_services(document):
            self._connected_since_s = None
            return [*self._silent.values()]
        now_s = document["devices"]["at"]
        since_s = self._connected_since_s = self._connected_since_s or document["at"]
        devices = {item["device"]: item for item in document["devices"]["devices"]}
        if document["devices"]["known"] > len(document["devices"]["devices"]):
            since_s = now_s  # A device that is missing from the list may still be online.
        last_seen = dict.fromkeys(registered, since_s) | {name: item["seen_at"] for name, item in devices.items()}
        ended = []
        for alarm in (item for item in alarms if item.kind == "silence"):
            sites = defaultdict[str, dict[str, float]](dict)
            for name, at in last_seen.items():
                if device_details(name).get("expected") != "no" and not (name in devices and devices[name]["ended"]):
                    sites[device_details(name).get(alarm.together, "")][name] = at
            ended += self._remove_ended(alarm, devices, sites, device_details)
            for site in sites if alarm.is_active_at(_to_datetime(now_s)) else ():
                self._evaluate_site(alarm, site, sites[site], devices, now_s, device_details)
        return [*self._silent.values(), *ended]

    def _remove_ended(
        self,
        alarm: AlarmRule,
        devices: Mapping[str, DevicePresence],
        sites: Mapping[str, Mapping[str, float]],
        device_details: DeviceDetails,
    ) -> list[Occurrence]:
        """Remove and return the alarms whose device or site was seen again. Drop those that are no longer expected."""
        ended = []
        for occurrence in [occurrence for occurrence in self._silent.values() if occurrence.alarm.name == alarm.name]:
            names = [occurrence.device] if occurrence.device else sites.get(occurrence.site, ())
            at = max((devices[name]["seen_at"] for name in names if name in devices), default=0.0)
            if not names or device_details(occurrence.device).get("expected") == "no":
                del self._silent[occurrence.key]
            elif at > occurrence.since.timestamp() + 1:
                ended.append(replace(self._silent.pop(occurrence.key), until=_to_datetime(at)))
                if occurrence.site:
                    self._site_recovered_s[alarm.name, occurrence.site] = at
        return ended

    def _evaluate_site(
        self,
        alarm: AlarmRule,
        site: str,
        last_seen: Mapping[str, float],
        devices: Mapping[str, DevicePresence],
        now_s: float,
        device_details: DeviceDetails,
    ) -> None:
        """Open an alarm for each overdue device of `site`, or one for the whole site."""
        from_s = max(self._connected_since_s or now_s, self._site_recovered_s.get((alarm.name, site), 0.0))
        due = {
            name: max(at, from_s) + (alarm.silent_s or _usual_timeout_s(devices.get(name)))
            for name, at in last_seen.items()
        }
        late = [name for name, at in due.items() if at < now_s and alarm.watches(name, device_details(name))]
        if not late or (alarm.name, "", site, "") in self._silent:
            return
        newest = max(last_seen.values())
        together = bool(site) and len(last_seen) > 1
        # A device that sends only on events has no deadline, so the site's alarm does not wait for it.
        if (
            together
            and newest <= max(due[name] for name in late)
            and not any(now_s <= at < math.inf for at in due.values())
        ):
            occurrences = [Occurrence(alarm, "", "", _to_datetime(newest), site=site)]
        else:
            occurrences = [
                Occurrence(alarm, name, "", _to_datetime(last_seen[name]))
                for name in late
                if not together or newest > due[name]
            ]
        for occurrence in occurrences:
            self._silent.setdefault(occurrence.key, occurrence)


def _usual_timeout_s(device: DevicePresence | None) -> float:
    """Return the longest gap that is still normal for the device. It is infinite for one that sends irregularly."""
    if device is None:
        return _NEVER_SEEN_TIMEOUT_S
    if not device["usual_s"] or not (device["silent"] or device["regular"]):
        return math.inf
    return float(max(SILENT_TIMES * device["usual_s"], SILENT_MIN_US / 1e6))


def _to_datetime(at_s: float) -> datetime:
    return datetime.fromtimestamp(at_s, UTC)
