"""Track the agent's current problems for its log, its status file and its health reports."""

from __future__ import annotations

import logging
from dataclasses import dataclass, field

_FALLBACK_ACTIVITIES = ("disk", "damage")
"""The activities whose errors no later error may hide, worst first."""

log = logging.getLogger("edgewater.agent")


@dataclass(slots=True)
class ProblemTracker:
    """The current error of each activity, such as "connect" or "trim". Other threads may read the attributes."""

    latest: str = ""
    fallbacks: tuple[str, ...] = ()
    """The current errors of the spool's disk and file, worst first."""
    _errors: dict[str, str] = field(default_factory=dict)

    def record(self, activity: str, error: str, *, quiet: bool = False) -> None:
        """Keep `error` until the activity succeeds, and log it if it is new, unless `quiet` is set."""
        if error != self._errors.get(activity):
            if not quiet:
                log.warning("%s", error)
            self._errors.pop(activity, None)
            self._errors[activity] = self.latest = error
            self._update_fallbacks()

    def clear(self, activity: str) -> None:
        """Forget the error of an activity that has succeeded."""
        if self._errors and self._errors.pop(activity, None) is not None:
            self.latest = next(reversed(self._errors.values()), "")
            self._update_fallbacks()

    def _update_fallbacks(self) -> None:
        self.fallbacks = tuple(self._errors[activity] for activity in _FALLBACK_ACTIVITIES if activity in self._errors)

    def __contains__(self, activity: str) -> bool:
        return activity in self._errors
