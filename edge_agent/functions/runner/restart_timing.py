"""Decide when a process whose thread or task has failed makes way for a new one.

A new process calls its timer at once and gets its retained messages again. It therefore starts only when that repeats
no work, except once for an `@on_topic` function. `repeat_guard.py` is the agent's side, which knows earlier processes.
"""

from __future__ import annotations

from edge_agent.functions.api import FunctionDeclaration
from edge_agent.functions.ipc_messages import Load, TopicInput

HEALTHY_S = 600.0
"""After a process has run this long without a failure, the failures of earlier processes no longer count."""


class RestartTiming:
    """The messages and the first failure of one process, which was loaded at `now_s`."""

    def __init__(self, declaration: FunctionDeclaration, load: Load, now_s: float) -> None:
        self._declaration = declaration
        self._load = load
        self._started_s = now_s
        self._failed_s = float("inf")
        self._has_handled_message = False
        self._has_handled_retained = False

    def record_message(self, message: TopicInput) -> None:
        self._has_handled_message = True
        self._has_handled_retained |= message.retained

    def should_restart(self, now_s: float, next_call_s: float, next_input: object) -> bool:
        """Return True if the process must end before its next call. Call this whenever a failure stands."""
        self._failed_s = min(self._failed_s, now_s)
        if self._load.once or not self._declaration.accepts_restarts:
            return False
        if self._declaration.interval_s:
            return now_s >= next_call_s

        is_recurring = self._load.follows_failed_thread and self._failed_s - self._started_s < HEALTHY_S
        if not (is_recurring and self._has_handled_message):
            return True
        if self._has_handled_retained and now_s - self._started_s < self._load.keep_s:
            return False  # Otherwise each message on a busy topic would repeat the retained ones.
        return isinstance(next_input, TopicInput) and not next_input.retained
