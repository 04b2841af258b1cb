"""Keep a function's new processes from repeating its work in a loop.

Guarantees: after a hang or crash, a timer is called ahead of its schedule at most once in each interval. Retained
messages after which a second process in a row has hung or crashed between calls are left out of the next process.
`restart_timing.py` has the rules for a process that outlives a failed thread or task.

Limits: a reload, a deployment or a new agent begins with a new guard. TRACKED_TOPICS_MAX topics can be left out.
"""

from __future__ import annotations

from enum import Enum, auto

from edge_agent.functions.ipc_messages import TopicInput
from edge_agent.functions.runner.restart_timing import HEALTHY_S
from edgewater.system.backoff import Backoff

from .mailbox import TRACKED_TOPICS_MAX
from .restart_policy import BACKOFF_MAX_S, FAILING_MIN_S

_KEEP_BACKOFF = Backoff(FAILING_MIN_S, BACKOFF_MAX_S)


class ProcessEnd(Enum):
    """Why a process that had loaded its file has ended."""

    FAILED_THREAD = auto()
    BETWEEN_CALLS = auto()
    """It hung or crashed by its own doing, in work that an earlier call may have started."""
    OTHER = auto()


class RepeatGuard:
    """The recent restarts of one function, and what they allow its current process to repeat."""

    def __init__(self) -> None:
        self._last_end: ProcessEnd | None = None
        self._loaded_s = 0.0
        self._next_early_call_s = float("-inf")
        self._failed_threads = 0
        self._retained_topics: set[str] = set()

        self.has_failed_thread = False
        """Whether a thread or task of the current process has failed."""
        self.first_call_in_s = 0.0
        """For how long the current process waits before its first timer call."""
        self.left_out_topics: set[str] = set()
        """The topics whose retained messages the current process does not get again."""

    @property
    def follows_failed_thread(self) -> bool:
        return self._failed_threads > 0

    @property
    def keep_s(self) -> float:
        """The least time between two restarts that repeat retained messages because of failed threads."""
        return _KEEP_BACKOFF.after_s(self._failed_threads - 1) if self._failed_threads > 1 else 0.0

    @property
    def problem(self) -> str:
        if not self.left_out_topics:
            return ""
        return (
            f"the retained message on {min(self.left_out_topics)} is left out, because the process kept ending after "
            "it; publish it again, or reload the file"
        )

    def record_start(self, now_s: float) -> None:
        self.has_failed_thread = False
        self.first_call_in_s = max(0.0, self._next_early_call_s - now_s)

    def record_loaded(self, interval_s: float, now_s: float) -> None:
        self._loaded_s = now_s
        is_on_schedule = self._last_end in (None, ProcessEnd.FAILED_THREAD) or self.first_call_in_s > 0
        if not is_on_schedule:
            self._next_early_call_s = now_s + interval_s

    def record_message(self, message: TopicInput) -> None:
        """Note that the process has finished its call with `message`."""
        self.left_out_topics.discard(message.topic)
        if message.retained and len(self._retained_topics) < TRACKED_TOPICS_MAX:
            self._retained_topics.add(message.topic)

    def record_failed_thread(self, now_s: float) -> None:
        """Note the first failed thread or task of the current process."""
        self._forget_failures_if_healthy(now_s)
        self.has_failed_thread = True
        self._failed_threads += 1

    def record_end(self, end: ProcessEnd, now_s: float) -> None:
        self._forget_failures_if_healthy(now_s)
        is_loop = end is self._last_end is ProcessEnd.BETWEEN_CALLS
        self.left_out_topics = self._retained_topics if is_loop else set()
        self._retained_topics = set()
        self._last_end = end

    def _forget_failures_if_healthy(self, now_s: float) -> None:
        if not self.has_failed_thread and now_s - self._loaded_s >= HEALTHY_S:
            self._failed_threads = 0
            self._last_end = None
