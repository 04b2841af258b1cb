"""Decide when to ask an object store for changes. Every request is billed, and the store sends no notifications.

A writer appends a byte to a file in the temporary folder, so processes on its machine learn of a change at once and
for free. Changes from other machines are found by polling, which slows down while it finds nothing.

Guarantees: the signal file is only a hint. If it is missing or not writable, changes are found by polling.

Limits: polls are `INTERVAL_MIN_S` to `INTERVAL_MAX_S` apart. A signal file has at most `_SIGNAL_BYTES_MAX`.
"""

import hashlib
import logging
import math
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

from edgewater.system.clock import Clock

_log = logging.getLogger("edgewater.lake")

INTERVAL_MIN_S = 1.0
INTERVAL_MAX_S = 60.0
_INTERVAL_AFTER_CHANGE_S = 10.0
_URGENT_INTERVAL_S = 2.0
_SPEED_UP = 0.7
_SIGNAL_BYTES_MAX = 4096


class PollSchedule:
    """Says when one handle should look at the folder with the URL `location` again. It is not thread-safe."""

    def __init__(self, location: str, clock: Clock) -> None:
        digest = hashlib.sha256(location.encode()).hexdigest()[:32]
        try:
            self._signal_file = f"{tempfile.gettempdir()}/edgewater-changes-{os.getuid()}-{digest}"
        except FileNotFoundError:
            self._signal_file = ""  # No folder is writable, as in a read-only container. This path never exists.
        self._clock = clock
        self._seen_signal = self._read_signal()
        self._checked_us: int | None = None
        self._interval_s = _INTERVAL_AFTER_CHANGE_S
        self.is_urgent = False
        """Whether a person may be waiting for the effect of a change. Polls are then `_URGENT_INTERVAL_S` apart."""

    def _read_signal(self) -> tuple[int, int]:
        try:
            status = os.lstat(self._signal_file)
        except OSError:
            return 0, 0
        return status.st_size, status.st_mtime_ns

    def signal(self, *, to_self: bool = False) -> None:
        """Tell the other handles on this machine that the folder has changed, and with `to_self` this one too."""
        try:
            flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK
            with open(os.open(self._signal_file, flags, 0o600), "ab", buffering=0) as file:
                if file.tell() >= _SIGNAL_BYTES_MAX:
                    file.truncate(0)
                file.write(b".")
                status = os.fstat(file.fileno())
        except OSError as error:
            _log.debug("other processes will find this change by polling: %s", error)
            return
        # If the file has grown by more than our byte, another writer's signal is still to be followed.
        if not to_self and status.st_size == self._seen_signal[0] + 1:
            self._seen_signal = status.st_size, status.st_mtime_ns

    def is_signalled(self) -> bool:
        """Return True if a writer on this machine has changed the folder since the last check."""
        return self._read_signal() != self._seen_signal

    def is_older_than(self, age_s: float) -> bool:
        """Return True if the last check began at least `age_s` ago."""
        # The wall clock also counts the time for which the machine was suspended.
        elapsed_s = math.inf if self._checked_us is None else (self._clock.time_us() - self._checked_us) / 1e6
        return not 0 <= elapsed_s < age_s

    def is_poll_due(self) -> bool:
        """Return True if it is time to look for changes from other machines."""
        return self.is_older_than(min(self._interval_s, _URGENT_INTERVAL_S) if self.is_urgent else self._interval_s)

    @contextmanager
    def check(self) -> Iterator[None]:
        """Return a context in which the caller looks at the folder. An exception leaves the check due."""
        signal = self._read_signal()
        started_us = self._clock.time_us()
        yield
        self._seen_signal = signal
        self._checked_us = started_us

    def speed_up(self) -> None:
        """Poll more often, because a change was found that nobody had signalled."""
        self._interval_s = max(INTERVAL_MIN_S, min(self._interval_s * _SPEED_UP, _INTERVAL_AFTER_CHANGE_S))

    def slow_down(self) -> None:
        """Poll less often, because a poll has found nothing."""
        self._interval_s = min(2 * self._interval_s, INTERVAL_MAX_S)
