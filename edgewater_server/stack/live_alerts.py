"""The alerts, problems and warnings that `edgewater up` prints while it runs.

They are derived from the services' status files, on a best-effort basis. A problem is printed when it appears, again
after REMINDER_S, and then at doubling intervals up to REMINDER_MAX_S. It is reported as resolved once it has been
absent for QUIET_S. That time doubles whenever the problem returns, so a flapping problem does not flood the terminal.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from edgewater.status.problems import Problem
from edgewater_server.console.overview import list_problems
from edgewater_server.console.overview_history import OverviewHistory
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.problems import find_problems
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from edgewater_server.status.service_alerts import ServiceAlertWatch
from edgewater_server.status.warnings import WarningWatch

__all__ = ["LiveAlerts", "ProblemWatch"]

REMINDER_S = 60.0
REMINDER_MAX_S = 3600.0
QUIET_S = 4.0
GRACE_PERIOD_S = 5.0
"""A problem that may be transient is printed only after it has lasted this long."""


@dataclass(slots=True)
class _TrackedProblem:
    problem: Problem
    pid: int | None
    since_s: float
    seen_s: float
    is_printed: bool = False
    is_resolved: bool = False
    reminder_s: float = REMINDER_S
    next_s: float = 0.0
    quiet_s: float = QUIET_S


def _is_different(earlier: Problem, later: Problem) -> bool:
    """Return True if a subject's problem must be printed again: its code is new, or its silence began or ended."""
    return earlier.version != later.version or (later.kind == "device" and earlier.cause != later.cause)


class ProblemWatch:
    """Turns the problems in successive status reports into lines to print."""

    def __init__(self) -> None:
        self._tracked: dict[str, _TrackedProblem] = {}

    def update(self, now: StackObservation, document: StatusReport, now_s: float) -> list[str]:
        """Return the lines to print. `document` is the status report of `now`."""
        pids = {process["name"]: process["pid"] for process in document["processes"] if process["alive"]}
        lines = []
        for problem in find_problems(now, document):
            line = self._get_due_line(self._track(problem, pids.get(problem.part), now_s), now_s)
            lines += [line] if line else []
        for subject, tracked in list(self._tracked.items()):
            if tracked.seen_s == now_s or tracked.is_resolved:
                continue
            if pids.get(tracked.problem.part) != tracked.pid:
                # The process that reported the problem has exited, and its successor may not have hit it yet.
                del self._tracked[subject]
            elif not tracked.is_printed:
                del self._tracked[subject]
            elif now_s >= tracked.seen_s + tracked.quiet_s:
                tracked.is_resolved = True
                lines.append(f"{subject} has recovered")
        return lines

    def _track(self, problem: Problem, pid: int | None, now_s: float) -> _TrackedProblem:
        tracked = self._tracked.get(problem.subject)
        if tracked is None or _is_different(tracked.problem, problem):
            tracked = self._tracked[problem.subject] = _TrackedProblem(problem, pid, now_s, now_s)
        elif tracked.is_resolved:
            quiet_s = min(2 * tracked.quiet_s, REMINDER_MAX_S)
            tracked = self._tracked[problem.subject] = _TrackedProblem(problem, pid, now_s, now_s, quiet_s=quiet_s)
        tracked.problem = problem
        tracked.pid = pid
        tracked.seen_s = now_s
        return tracked

    def _get_due_line(self, tracked: _TrackedProblem, now_s: float) -> str:
        problem = tracked.problem
        if not tracked.is_printed:
            if not problem.at_once and now_s < tracked.since_s + GRACE_PERIOD_S:
                return ""
            tracked.is_printed = True
            tracked.next_s = now_s + tracked.reminder_s
            return f"{problem.subject} {problem.text}"
        if now_s < tracked.next_s:
            return ""
        tracked.reminder_s = min(2 * tracked.reminder_s, REMINDER_MAX_S)
        tracked.next_s = now_s + tracked.reminder_s
        count = f" ({problem.count})" if problem.count else ""
        return f"{problem.subject} still {problem.text}{count}"


class LiveAlerts:
    """Polls the status files of the stack in `directory` for lines to print, and for the console's `history`."""

    def __init__(self, directory: Path) -> None:
        self.history = OverviewHistory()
        self._directory = directory
        self._alerts = ServiceAlertWatch()
        self._problems = ProblemWatch()
        self._warnings = WarningWatch()
        self._plans: dict[str, str] = {}

    def poll(self, now_s: float, *, troubles: bool) -> list[str]:
        """Return the new lines. With `troubles=False`, as during startup, return only service alerts."""
        observation = observe_stack(self._directory)
        lines = [
            f"ALERT {alert.part}: {alert.text}"
            for name, file in observation.files.items()
            if observation.alive.get(name)
            for alert in self._alerts.get_new_alerts(name, file)
        ]
        if not troubles:
            return lines
        document = build_status_report(observation, None)
        self.history.add(observation, [problem["title"] for problem in list_problems(document)])
        lines += self._list_new_plans(document)
        lines += self._problems.update(observation, document, now_s)
        return lines + self._warnings.update(observation, document, now_s)

    def _list_new_plans(self, document: StatusReport) -> list[str]:
        """Return a line for each table of a job whose plan is new or has changed."""
        plans = {
            table["table"]: f"table {table['table']} of job {table['job']} is {table['kind']}: {table['refresh']}; "
            f"queries see {table['queries_see']}"
            for table in document["tables"]
            if not table["problem"]
        }
        lines = [line for name, line in plans.items() if self._plans.get(name) != line]
        self._plans |= plans
        return lines
