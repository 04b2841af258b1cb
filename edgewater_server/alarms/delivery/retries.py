"""Decide how long to wait after a failed delivery.

A message that has not arrived is retried soon. One that may have arrived is repeated once, and then rarely, because
each repeat may reach somebody who has it already.
"""

from dataclasses import dataclass

from edgewater.system.backoff import Backoff
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers.failures import RetryLaterError, UnconfirmedError

BACKOFF_RANGE_S = (1.0, 300.0)
REPEAT_AFTER_S = 300.0
"""The pause before the second repeat of a message that may have arrived."""
_HOUR_S = 3600.0
_THROTTLED = Backoff(60.0, _HOUR_S)
_REPEATS_TO_PEOPLE = Backoff(REPEAT_AFTER_S, 24 * _HOUR_S)
_REPEATS_TO_PROGRAMS = Backoff(REPEAT_AFTER_S, _HOUR_S)
"""A program can drop duplicates by their id, and does not get an alarm's end before it has confirmed the start."""


@dataclass(slots=True)
class Retry:
    """The consecutive failures of a destination, or those of one message."""

    since_s: float
    reason: str = ""
    count: int = 0
    due_s: float = float("-inf")
    throttled: int = 0
    """How many of the failures asked for fewer requests."""
    unconfirmed: int = 0
    """How many of the failed attempts may have delivered the message."""

    def postpone(self, now_s: float, error: BaseException | None = None) -> None:
        """Count a failure, and wait at least as long as the server has asked in `error`."""
        self.count += 1
        pause_s = Backoff(*BACKOFF_RANGE_S).after_s(self.count)
        if isinstance(error, RetryLaterError):
            pause_s = max(pause_s, min(error.after_s, _HOUR_S))
            if error.is_throttled:
                self.throttled += 1
                pause_s = max(pause_s, _THROTTLED.after_s(self.throttled))
        self.due_s = now_s + pause_s

    def postpone_message(self, now_s: float, error: BaseException | None, receiver: Receiver) -> None:
        """Do the same for one message, which waits longer if it may have arrived."""
        self.postpone(now_s, error)
        if not isinstance(error, UnconfirmedError):
            return

        self.unconfirmed += 1
        if self.unconfirmed > 1:
            repeats = _REPEATS_TO_PEOPLE if receiver.is_person else _REPEATS_TO_PROGRAMS
            self.due_s = max(self.due_s, now_s + repeats.after_s(self.unconfirmed - 1))
