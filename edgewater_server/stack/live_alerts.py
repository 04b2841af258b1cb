"""What `edgewater up` tells a person while it runs: alarms, and what does not work, when it comes and when it is over.

**Delivery**: a hint, from the parts' status files. **Bounds**: one line for a trouble at once, then one after PAUSE_S,
doubling to PAUSE_MAX_S. What comes and goes is over when it was away for QUIET_S, each time for twice as long.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from edgewater_server.status.problems import Trouble, troubles_of
from edgewater_server.status.reader import look
from edgewater_server.status.report import observe
from edgewater_server.status.service_alerts import AlarmWatch
from edgewater_server.status.warnings import WarningWatch

__all__ = ["News", "TroubleWatch"]

PAUSE_S, PAUSE_MAX_S = 60.0, 3600.0
QUIET_S = 4.0
PATIENCE_S = 5.0
"""What may pass by itself is told when it lasts so long."""


@dataclass(slots=True)
class _Known:
    trouble: Trouble
    pid: int | None
    since_s: float
    seen_s: float
    told: bool = False
    over: bool = False
    pause_s: float = PAUSE_S
    next_s: float = 0.0
    quiet_s: float = QUIET_S


class TroubleWatch:
    """Turns the troubles of one look after the other into lines."""

    def __init__(self) -> None:
        self._known: dict[str, _Known] = {}

    def new(self, document: Mapping[str, Any], now_s: float) -> list[str]:
        """What is to be said now."""
        pids = {one["name"]: one["pid"] for one in document["processes"] if one["alive"]}
        lines = []
        for trouble in troubles_of(document):
            line = self._line(self._seen(trouble, pids.get(trouble.part), now_s), now_s)
            lines += [line] if line else []
        for subject, known in list(self._known.items()):
            if known.seen_s == now_s or known.over:
                continue
            if pids.get(known.trouble.part) != known.pid:
                del self._known[subject]  # whoever said so has ended, and the next one has not tried yet
            elif not known.told:
                del self._known[subject]
            elif now_s >= known.seen_s + known.quiet_s:
                known.over = True
                lines.append(f"{subject} works again")
        return lines

    def _seen(self, trouble: Trouble, pid: int | None, now_s: float) -> _Known:
        known = self._known.get(trouble.subject)
        if known is None or known.trouble.kind != trouble.kind:
            known = self._known[trouble.subject] = _Known(trouble, pid, now_s, now_s)
        elif known.over:
            quiet_s = min(2 * known.quiet_s, PAUSE_MAX_S)
            known = self._known[trouble.subject] = _Known(trouble, pid, now_s, now_s, quiet_s=quiet_s)
        known.trouble, known.pid, known.seen_s = trouble, pid, now_s
        return known

    def _line(self, known: _Known, now_s: float) -> str:
        trouble = known.trouble
        if not known.told:
            if not trouble.at_once and now_s < known.since_s + PATIENCE_S:
                return ""
            known.told, known.next_s = True, now_s + known.pause_s
            return f"{trouble.subject} {trouble.text}"
        if now_s < known.next_s:
            return ""
        known.pause_s = min(2 * known.pause_s, PAUSE_MAX_S)
        known.next_s = now_s + known.pause_s
        count = f" ({trouble.count})" if trouble.count else ""
        return f"{trouble.subject} still {trouble.text}{count}"


class News:
    """Of the stack in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._alarms = AlarmWatch()
        self._troubles = TroubleWatch()
        self._warnings = WarningWatch()

    def new(self, now_s: float, *, troubles: bool) -> list[str]:
        """What is to be said now; without `troubles` alarms alone, as while parts still start."""
        now = look(self._directory, dict)
        lines = [
            f"ALARM {alarm.part}: {alarm.text}"
            for name, file in now.files.items()
            if now.alive.get(name)
            for alarm in self._alarms.new(name, file)
        ]
        if not troubles:
            return lines
        document = observe(now, None)
        return lines + self._troubles.new(document, now_s) + self._warnings.update(now, document, now_s)
