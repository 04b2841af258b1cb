"""The interface through which the loop of the controls reaches devices. network_transport.py implements it."""

from concurrent.futures import Future
from enum import StrEnum
from typing import NamedTuple, Protocol

from edgewater_server.alarms.calls.attempt import RunResult
from edgewater_server.alarms.definition.controls import Control

__all__ = ["INTERNAL_ERROR", "ControlTransport", "RunResult", "SendOutcome", "SendResult"]

INTERNAL_ERROR = "an internal error; see the log of the alarm service"


class SendOutcome(StrEnum):
    """What is known of an attempt."""

    DONE = "done"
    """The function has succeeded, or a broker has taken the message."""
    REFUSED = "refused"
    """Certainly nothing has reached the device, and nothing will."""
    UNKNOWN = "unknown"
    """The value may have been applied, or may be until the deadline. This includes a function that has failed."""


class SendResult(NamedTuple):
    """The end of an attempt. `reason` is for an operator, and is empty if it is done."""

    outcome: SendOutcome
    reason: str = ""
    run: str = ""
    """Identifies the function's process that got the call. It is empty for MQTT."""


class ControlTransport(Protocol):
    """Sends values to devices. No method blocks or raises, and each future gets a result, never an exception."""

    def start_send(self, control: Control, device: str, value: str | float, deadline_s: float) -> Future[SendResult]:
        """Start one attempt. `deadline_s`, in the service's `clock.monotonic_s()`, is when the value may last leave."""

    def start_run_check(self, control: Control, device: str) -> Future[RunResult]:
        """Ask for the present run of the control's function on `device`, without calling it."""

    def close(self) -> None:
        """Drop the attempts that have not started. Those in progress end by their deadlines."""
