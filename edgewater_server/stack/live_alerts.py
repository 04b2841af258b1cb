"""The alerts, problems and warnings that `edgewater up` prints while it runs.

They are derived from the services' status files, on a best-effort basis. A problem is printed when it appears, again
after REMINDER_S, and then at doubling intervals up to REMINDER_MAX_S. It is reported as resolved once it has been
absent for QUIET_S. That time doubles whenever the problem returns, so a flapping problem does not flood the terminal.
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

PAUSE_S = 60.0
PAUSE_MAX_S = 3600.0
QUIET_S = 4.0
PATIENCE_S = 5.0
"""A problem that may be transient is printed only after it has lasted this long."""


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
    """Turns the problems in successive status reports into lines to print."""

    def __init__(self) -> None:
        self._known: dict[str, _Known] = {}

    def new(self, document: Mapping[str, Any], now_s: float) -> list[str]:
        """Return the lines to print for this status report."""
        pids = {process["name"]: process["pid"] for process in document["processes"] if process["alive"]}
        lines = []
        for problem in troubles_of(document):
            line = self._line(self._seen(problem, pids.get(problem.part), now_s), now_s)
            lines += [line] if line else []
        for subject, tracked in list(self._known.items()):
            if tracked.seen_s == now_s or tracked.over:
                continue
            if pids.get(tracked.trouble.part) != tracked.pid:
                # The process that reported the problem has exited, and its successor may not have hit it yet.
                del self._known[subject]
            elif not tracked.told:
                del self._known[subject]
            elif now_s >= tracked.seen_s + tracked.quiet_s:
                tracked.over = True
                lines.append(f"{subject} works again")
        return lines

    def _seen(self, problem: Trouble, pid: int | None, now_s: float) -> _Known:
        tracked = self._known.get(problem.subject)
        if tracked is None or tracked.trouble.kind != problem.kind:
            tracked = self._known[problem.subject] = _Known(problem, pid, now_s, now_s)
        elif tracked.over:
            quiet_s = min(2 * tracked.quiet_s, PAUSE_MAX_S)
            tracked = self._known[problem.subject] = _Known(problem, pid, now_s, now_s, quiet_s=quiet_s)
        tracked.trouble = problem
        tracked.pid = pid
        tracked.seen_s = now_s
        return tracked

    def _line(self, tracked: _Known, now_s: float) -> str:
        problem = tracked.trouble
        if not tracked.told:
            if not problem.at_once and now_s < tracked.since_s + PATIENCE_S:
                return ""
            tracked.told = True
            tracked.next_s = now_s + tracked.pause_s
            return f"{problem.subject} {problem.text}"
        if now_s < tracked.next_s:
            return ""
        tracked.pause_s = min(2 * tracked.pause_s, PAUSE_MAX_S)
        tracked.next_s = now_s + tracked.pause_s
        count = f" ({problem.count})" if problem.count else ""
        return f"{problem.subject} still {problem.text}{count}"


class News:
    """Polls the status files of the stack in `directory` for lines to print."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._alarms = AlarmWatch()
        self._troubles = TroubleWatch()
        self._warnings = WarningWatch()

    def new(self, now_s: float, *, troubles: bool) -> list[str]:
        """Return the new lines. With `troubles=False`, as during startup, return only service alerts."""
        observation = look(self._directory, dict)
        lines = [
            f"ALARM {alert.part}: {alert.text}"
            for name, file in observation.files.items()
            if observation.alive.get(name)
            for alert in self._alarms.new(name, file)
        ]
        if not troubles:
            return lines
        document = observe(observation, None)
        return lines + self._troubles.new(document, now_s) + self._warnings.update(observation, document, now_s)
