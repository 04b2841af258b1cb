"""Decide when to give up on a service that is starting: only after a whole timeout without progress."""

from collections.abc import Mapping

BUSY_SHARE = 0.1
"""A process that uses this share of a processor is working. One that waits and retries uses far less."""


class StartDeadline:
    """A deadline that each sign of progress postpones.

    The reports of all services count, because one may wait for another. Work that nothing reports, such as imports on a
    slow machine, is recognized by the processor time of the awaited service.
    """

    def __init__(self, timeout_s: float, now_s: float) -> None:
        self._timeout_s = timeout_s
        self._due_s = now_s + timeout_s
        self._reports: Mapping[str, str] = {}
        self._cpu_s: float | None = None

    def has_passed(self, now_s: float, reports: Mapping[str, str], cpu_s: float) -> bool:
        """Take note of each service's `progress` and of the processor time so far, and return True to give up."""
        if self._cpu_s is None or cpu_s < self._cpu_s:  # A restarted process counts from zero.
            self._cpu_s = cpu_s

        is_busy = cpu_s - self._cpu_s > BUSY_SHARE * self._timeout_s
        if is_busy or reports != self._reports:
            self._due_s = now_s + self._timeout_s
            self._reports = reports
            self._cpu_s = cpu_s
        return now_s > self._due_s
