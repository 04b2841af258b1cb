"""The attempts to send one wanted value to a target. None of this is stored, and nothing here reads a clock."""

from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from .tables import Value


class Sent(Enum):
    """Stands for the steady time of an attempt, where there is none to give."""

    NEVER = auto()
    AT_UNKNOWN_TIME = auto()
    """The stored record shows that an earlier owner may have sent the value, at any time until now."""


class DifferenceCheck(Enum):
    """A function that reports another value may have restarted, so its run is checked before the report is judged."""

    NOT_ASKED = auto()
    PENDING = auto()
    """A report waits for the check, and nothing is sent meanwhile."""
    DONE = auto()
    """The run has been checked since the device began to report another value."""


class Failure(NamedTuple):
    """Why the latest attempt has failed, and the monotonic time since which all have."""

    reason: str
    since_s: float


@dataclass(slots=True)
class RunChecks:
    """A round's checks of whether the control's function has restarted."""

    due_s: float | None = None
    """The monotonic time of the next regular check. With None, it need not wait."""
    error: str | None = None
    difference: DifferenceCheck = DifferenceCheck.NOT_ASKED
    is_current: bool = False
    """Whether a check has succeeded since the latest attempt."""


@dataclass(slots=True, eq=False)
class Round:
    """The attempts since the confirmation was last cleared."""

    value: Value | None = None
    """The value that the attempts of this round have sent."""
    unconfirmed: tuple[Value, ...] = ()
    """The earlier values that were sent and never confirmed, so that their reports may still be on their way."""

    # The round's progress, in steady times
    started_s: float | None = None
    """The first attempt that needed a confirmation."""
    delivered_s: float | Sent = Sent.NEVER
    """The first attempt that may have reached the device."""
    done_s: float | None = None
    """The first success."""

    # The schedule of retries and repeats, in monotonic times
    attempts: int = 0
    sent_s: float | None = None
    retry_s: float | None = None
    """When the next retry is due. With None, it need not wait."""
    failure: Failure | None = None
    is_resend: bool = False
    """Whether the latest attempt is the one command for the latest return."""

    checks: RunChecks = field(default_factory=RunChecks)

    @property
    def may_be_delivered(self) -> bool:
        return self.delivered_s is not Sent.NEVER

    def may_be_delivered_by(self, at_s: float) -> bool:
        """Return True if an attempt may have reached the device by this steady time."""
        if isinstance(self.delivered_s, Sent):
            return self.delivered_s is Sent.AT_UNKNOWN_TIME
        return self.delivered_s <= at_s

    def has_started_by(self, at_s: float) -> bool:
        """Return True if the attempts had begun by this steady time, so that a report from then can confirm them."""
        return self.started_s is not None and self.started_s <= at_s

    def note_delivery(self, at_s: float) -> None:
        """Note an attempt that may reach the device."""
        if not self.may_be_delivered_by(at_s):
            self.delivered_s = at_s
