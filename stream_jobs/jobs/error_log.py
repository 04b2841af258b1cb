"""Log the distinct errors of steps in their order, because the first is often the cause of the others.

A row that fails leaves the state unchanged, so the next rows of its key may fail for another reason.
"""

import logging
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple, Protocol

from edgewater.system.clock import Clock

_log = logging.getLogger("edgewater.worker")

_INTERVAL_S = 10.0
_ERRORS_PER_INTERVAL_MAX = 3
_DETAILED_ERRORS_MAX = 10
_ROW_BYTES_MAX = 1000


class StepError(NamedTuple):
    """One failure of a step. `row` is the JSON of the row, if the failure concerns a single one."""

    message: str
    traceback: str = ""
    row: bytes = b""


class ErrorLog(Protocol):
    def write(self, errors: Sequence[StepError]) -> None: ...


class ThrottledErrorLog:
    """The log of a running job, which gets a line for the first few distinct errors of each interval."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._logged: set[str] = set()
        self._interval_end_s = float("-inf")

    def write(self, errors: Sequence[StepError]) -> None:
        now_s = self._clock.monotonic_s()
        if now_s >= self._interval_end_s:
            self._interval_end_s = now_s + _INTERVAL_S
            self._logged.clear()

        for message, times in Counter(error.message for error in errors).items():
            if message not in self._logged and len(self._logged) < _ERRORS_PER_INTERVAL_MAX:
                self._logged.add(message)
                _log.warning("%s", _add_count(message, times))


class DetailedErrorLog:
    """The log of a test, which gets every distinct error once, and the row and traceback of the first few."""

    def __init__(self) -> None:
        self._logged: set[str] = set()

    def write(self, errors: Sequence[StepError]) -> None:
        counts = Counter(error.message for error in errors)
        for error in errors:
            if error.message in self._logged:
                continue
            self._logged.add(error.message)

            lines = [_add_count(error.message, counts[error.message])]
            if len(self._logged) <= _DETAILED_ERRORS_MAX:
                if error.row:
                    lines.append(f"row: {error.row[:_ROW_BYTES_MAX].decode(errors='ignore')}")
                lines += error.traceback.splitlines()
            _log.warning("%s", "\n".join(lines))


def _add_count(message: str, times: int) -> str:
    return f"{message} ({times} times)" if times > 1 else message
