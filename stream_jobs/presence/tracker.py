"""What a process that hears devices knows of each, for people: when it was last heard, what it sent, what it last said
of itself, and whether it has fallen silent.

A device is silent when it misses SILENT_TIMES of its own usual intervals, or for IRREGULAR_US where it sends when
something happens; an agent says every 10 s how it is. One that has said that it ends is not silent, nor is one that
came only once, or all at once as a replayed file does.

**Delivery**: a hint; no row depends on it. Reports may be lost, doubled or late.
**Bounds**: `devices_max` devices (the longest unheard is forgotten), some 400 bytes each and what its problem needs; a
status of at most SHOWN_MAX devices and SHOWN_BYTES_MAX bytes: the silent ones first, then those with a problem, those
with a backlog, those heard last. One look-up a message; a status walks over those it shows, not over all.
"""

from __future__ import annotations

import heapq
import itertools
import json
import math
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from edgewater.protocol.health_reports import Report
from edgewater.system.status_file import STATUS_BYTES_MAX

__all__ = ["SHOWN_BYTES_MAX", "SHOWN_MAX", "SILENT_MIN_US", "SILENT_TIMES", "Devices"]

SHOWN_MAX = 500
SHOWN_BYTES_MAX = STATUS_BYTES_MAX - 16 * 1024
"""Of the devices' entries; the rest of the status file has room beside them."""
SILENT_TIMES = 4
SILENT_MIN_US = 30_000_000
IRREGULAR_US = 86_400_000_000
GONE_US = 7 * 86_400_000_000
"""Who is silent for so long was taken away."""
_BURST_US = 1_000_000
"""Messages closer together are one thing said in several."""
_REPORTS_US = 10_000_000


@dataclass(slots=True)
class _Device:
    name: str
    seen_us: int
    rows: int = 0
    last_seq: int = 0
    report: Report | None = None
    reported_us: int = 0
    usual_us: float = 0.0
    """Between two messages, as a running mean, and how much that varies; 0 before the second."""
    spread_us: float = 0.0
    recalled_us: int = 0
    """Of one that an earlier process knew: its silence is counted from then on."""
    watched: bool = False
    forgotten: bool = False

    def heard(self, time_us: int) -> None:
        """Another message."""
        gap_us = time_us - self.seen_us
        self.seen_us = time_us
        if gap_us < _BURST_US:
            return
        if not self.usual_us:
            self.usual_us = self.spread_us = gap_us
            return
        # One long silence is no new habit.
        off_us = min(gap_us, SILENT_TIMES * self.usual_us) - self.usual_us
        self.spread_us += (min(abs(off_us), self.usual_us) - self.spread_us) / 4
        self.usual_us += off_us / 8

    @property
    def interval_us(self) -> float:
        """How often it usually comes; 0: not known."""
        return self.usual_us if self.report is None else max(self.usual_us, _REPORTS_US)

    @property
    def regular(self) -> bool:
        """Whether it comes by the clock, and not when something happens."""
        return self.report is not None or self.spread_us <= self.usual_us / 2

    @property
    def silent_at_us(self) -> float:
        """When it will have been silent for too long."""
        if not self.interval_us or (self.report is not None and self.report.ended):
            return math.inf
        least_us = SILENT_MIN_US if self.regular else IRREGULAR_US
        return max(self.seen_us, self.recalled_us) + max(SILENT_TIMES * self.interval_us, least_us)

    @property
    def trouble(self) -> tuple[bool, int]:
        """What makes it worth showing first: a problem, then the larger backlog."""
        return (False, 0) if self.report is None else (bool(self.report.problem), self.report.backlog_bytes)

    def fields(self) -> dict[str, Any]:
        found: dict[str, Any] = {
            "device": self.name,
            "seen_at": self.seen_us / 1e6,
            "rows": self.rows,
            "last_seq": self.last_seq,
            "usual_s": round(self.interval_us / 1e6, 1),
            "regular": self.regular,
        }
        if self.report is not None:
            found |= {
                "reported_at": self.reported_us / 1e6,
                "backlog_batches": self.report.backlog_batches,
                "backlog_bytes": self.report.backlog_bytes,
                "rows_dropped": self.report.rows_dropped,
                "problem": self.report.problem,
            }
            if self.report.ended:
                found["ended"] = True
        return found


class Devices:
    """The devices heard since the process started, the one heard last at the end."""

    def __init__(self, devices_max: int) -> None:
        self._devices_max = devices_max
        self._known: OrderedDict[str, _Device] = OrderedDict()
        # Those with a problem, and the others with a backlog; the one that reported last at the end.
        self._with_problem: dict[str, _Device] = {}
        self._with_backlog: dict[str, _Device] = {}
        self._backlogs = self._backlog_batches = self._backlog_bytes = 0
        self._watched: list[tuple[float, int, _Device]] = []
        """A heap: when to look whether a device is silent, each once."""
        self._watches = itertools.count()
        self._silent: dict[str, _Device] = {}

    def recall(self, fields: Mapping[str, Any], now_us: int) -> None:
        """Know the devices that an earlier process had in its status, so that one that is gone since is missed."""
        devices = fields.get("devices")
        for one in reversed(devices) if isinstance(devices, list) else ():
            try:
                seen_us, usual_us = int(one["seen_at"] * 1e6), float(one["usual_s"] * 1e6)
                if one.get("ended") or not usual_us > 0 or seen_us < now_us - GONE_US:
                    continue
                device = _Device(str(one["device"]), seen_us, usual_us=usual_us, recalled_us=now_us)
                device.spread_us = 0 if one["regular"] else usual_us
            except (KeyError, TypeError, ValueError, OverflowError, AttributeError):
                continue  # of another version, or damaged
            self._known[device.name] = device
            self._watch(device, now_us)

    def __len__(self) -> int:
        return len(self._known)

    def _heard(self, name: str, time_us: int) -> _Device:
        device = self._known.get(name)
        if device is None:
            device = self._known[name] = _Device(name, time_us)
            if len(self._known) > self._devices_max:
                _, forgotten = self._known.popitem(last=False)
                forgotten.forgotten = True
                self._silent.pop(forgotten.name, None)
                self._count(forgotten, -1)
        else:
            device.heard(time_us)
            self._known.move_to_end(name)
            if self._silent:
                self._silent.pop(name, None)
            self._watch(device, time_us)
        return device

    def _watch(self, device: _Device, now_us: int) -> None:
        """Look again when it may be silent, whatever comes until then."""
        if not device.watched and device.silent_at_us < math.inf:
            device.watched = True
            # An interval that is learned meanwhile may be a shorter one.
            at_us = min(device.silent_at_us, now_us + max(SILENT_TIMES * device.usual_us, SILENT_MIN_US))
            heapq.heappush(self._watched, (at_us, next(self._watches), device))

    def _look_for_silent(self, now_us: int) -> None:
        while self._watched and self._watched[0][0] <= now_us:
            device = heapq.heappop(self._watched)[2]
            device.watched = False
            if device.forgotten:
                continue
            if device.silent_at_us <= now_us:
                self._silent[device.name] = device
            else:
                self._watch(device, now_us)
        while self._silent and (first := next(iter(self._silent.values()))).seen_us < now_us - GONE_US:
            del self._silent[first.name]

    def _count(self, device: _Device, sign: int) -> None:
        """Take the device's report into the counts and among the troubled, or out of them."""
        report = device.report
        if report is None:
            return
        self._backlogs += sign * (report.backlog_batches > 0)
        self._backlog_batches += sign * report.backlog_batches
        self._backlog_bytes += sign * report.backlog_bytes
        if report.problem or report.backlog_batches:
            among = self._with_problem if report.problem else self._with_backlog
            if sign > 0:
                among[device.name] = device
            else:
                del among[device.name]

    def heard(self, name: str, time_us: int) -> None:
        """Any message of the device."""
        self._heard(name, time_us)

    def batch(self, name: str, time_us: int, rows: int, seq: int) -> None:
        """A batch of the device that the log does not have yet."""
        device = self._heard(name, time_us)
        device.rows += rows
        device.last_seq = seq

    def report(self, name: str, time_us: int, report: Report) -> None:
        """What the device said of itself."""
        device = self._heard(name, time_us)
        self._count(device, -1)
        device.report, device.reported_us = report, time_us
        self._count(device, 1)
        self._watch(device, time_us)

    def fields(self, now_us: int = 0) -> dict[str, Any]:
        """As JSON values: counts of all, and the devices worth showing; silent are those that are so at `now_us`."""
        self._look_for_silent(now_us)
        return {
            "known": len(self._known),
            "silent": len(self._silent),
            "with_backlog": self._backlogs,
            "with_problem": len(self._with_problem),
            "backlog_batches": self._backlog_batches,
            "backlog_bytes": self._backlog_bytes,
            "devices": self._shown(),
        }

    def listed(self) -> list[dict[str, Any]]:
        """All of them, the one heard last first."""
        return [
            {**one.fields(), "problem": "", "silent": name in self._silent}
            for name, one in reversed(self._known.items())
        ]

    def _shown(self) -> list[dict[str, Any]]:
        troubled = itertools.chain(reversed(self._with_problem.values()), reversed(self._with_backlog.values()))
        first = sorted(itertools.islice(troubled, SHOWN_MAX), key=lambda device: device.trouble, reverse=True)
        if self._silent:
            first = [*itertools.islice(self._silent.values(), SHOWN_MAX), *first]
            first = list({device.name: device for device in first}.values())
        names = {device.name for device in first}
        heard_last = (device for name, device in reversed(self._known.items()) if name not in names)
        shown: list[dict[str, Any]] = []
        room = SHOWN_BYTES_MAX
        for device in itertools.islice(itertools.chain(first, heard_last), SHOWN_MAX):
            fields = device.fields()
            if device.name in self._silent:
                fields["silent"] = True
            room -= len(json.dumps(fields)) + 1
            if room < 0:
                break
            shown.append(fields)
        return shown
