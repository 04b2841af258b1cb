"""Devices that are silent, by what bridges and mappings hear of them now.

A device counts from when all of them were there to hear it: a bridge or broker that was away makes nobody silent, nor
does a worker that is behind. One that has a site is held back until another one there is heard after it was due, which
proves that the site lives; where none is, the site as a whole is one alarm, and when it is back all its devices have
their full time again.

**Delivery**: from status files; a part that does not say how it is hears nothing.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from stream_jobs.presence.tracker import SILENT_MIN_US, SILENT_TIMES

from .config_types import Alarm, Known
from .occurrence import Current, Whose

__all__ = ["Silences", "deaf_parts"]

_NEVER_CAME_S = 3600.0
"""What is usual for a device that was never heard."""


def deaf_parts(document: Mapping[str, Any]) -> list[str]:
    """Those that should hear devices, and do not run or are not connected."""
    bridges = {one["name"]: one for one in document["bridges"]}
    hearing = ("bridge", "mqtt", "mapping", *bridges)
    parts = [one for one in document["processes"] if one["name"].startswith(hearing)]
    deaf = {one["name"] for one in parts if one["state"] != "running" or one.get("detail", "").startswith("MQTT")}
    deaf |= {name for name, one in bridges.items() if any(each["state"] != "connected" for each in one["brokers"])}
    return sorted(deaf) if parts else ["a bridge"]


class Silences:
    """Those of one stack; `told` are those that were raised before."""

    def __init__(self, told: Iterable[Current] = ()) -> None:
        self._hears_since_s: float | None = None
        self._back_s: dict[tuple[str, str], float] = {}
        """Alarm and site -> when that was heard again."""
        self.go_on(told)

    def go_on(self, told: Iterable[Current]) -> None:
        """With these, after the rules have changed."""
        self._silent: dict[Whose, Current] = {one.whose: one for one in told}

    def look(
        self, document: Mapping[str, Any], alarms: Iterable[Alarm], known: Known, registered: Iterable[str] = ()
    ) -> list[Current]:
        """The silences of `alarms` by the status `document`: those that last, and those that are over since the last
        look. `registered` are the devices that have to be there."""
        if deaf_parts(document):
            self._hears_since_s = None
            return [*self._silent.values()]
        now_s = document["devices"].get("at", document["at"])
        since_s = self._hears_since_s = self._hears_since_s or document["at"]
        devices = {one["device"]: one for one in document["devices"]["devices"] if one["seen_at"] is not None}
        if document["devices"]["known"] > len(document["devices"]["devices"]):
            since_s = now_s  # who is not listed may be heard all the same
        seen = dict.fromkeys(registered, since_s) | {name: one["seen_at"] for name, one in devices.items()}
        over = []
        for alarm in (one for one in alarms if one.kind == "silence"):
            sites = defaultdict[str, dict[str, float]](dict)
            for name, at in seen.items():
                if known(name).get("expected") != "no" and not (name in devices and devices[name]["ended"]):
                    sites[known(name).get(alarm.together, "")][name] = at
            over += self._over(alarm, devices, sites, known)
            for site in sites if alarm.counts_at(_time(now_s)) else ():
                self._judge(alarm, site, sites[site], devices, now_s, known)
        return [*self._silent.values(), *over]

    def _over(
        self, alarm: Alarm, devices: Mapping[str, Any], sites: Mapping[str, Mapping[str, float]], known: Known
    ) -> list[Current]:
        """Forget those that are over."""
        over = []
        for one in [one for one in self._silent.values() if one.alarm.name == alarm.name]:
            names = [one.device] if one.device else sites.get(one.site, ())
            at = max((devices[name]["seen_at"] for name in names if name in devices), default=0.0)
            if not names or known(one.device).get("expected") == "no":
                del self._silent[one.whose]
            elif at > one.since.timestamp() + 1:
                over.append(replace(self._silent.pop(one.whose), until=_time(at)))
                if one.site:
                    self._back_s[alarm.name, one.site] = at
        return over

    def _judge(
        self, alarm: Alarm, site: str, seen: Mapping[str, float], devices: Mapping[str, Any], now_s: float, known: Known
    ) -> None:
        """Raise what is silent at `site` by now."""
        from_s = max(self._hears_since_s or now_s, self._back_s.get((alarm.name, site), 0.0))
        due = {name: max(at, from_s) + (alarm.silent_s or _usual_s(devices.get(name))) for name, at in seen.items()}
        late = [name for name, at in due.items() if at < now_s and alarm.watches(name, known(name))]
        if not late or (alarm.name, "", site, "") in self._silent:
            return
        newest, together = max(seen.values()), bool(site) and len(seen) > 1
        # Who comes only when something happens has no time by which its site would be due.
        if (
            together
            and newest <= max(due[name] for name in late)
            and not any(now_s <= at < math.inf for at in due.values())
        ):
            found = [Current(alarm, "", "", _time(newest), site=site)]
        else:
            found = [Current(alarm, name, "", _time(seen[name])) for name in late if not together or newest > due[name]]
        for one in found:
            self._silent.setdefault(one.whose, one)


def _usual_s(device: Mapping[str, Any] | None) -> float:
    """The longest pause that is no silence."""
    if device is None:
        return _NEVER_CAME_S
    if not device["usual_s"] or not (device["silent"] or device["regular"]):
        return math.inf
    return float(max(SILENT_TIMES * device["usual_s"], SILENT_MIN_US / 1e6))


def _time(at_s: float) -> datetime:
    return datetime.fromtimestamp(at_s, UTC)
