"""Repeat a check in a thread, so that a slow lake delays nothing else."""

from __future__ import annotations

import logging
import threading
from abc import ABC, abstractmethod
from typing import Self

from edgewater.errors import EdgewaterError
from edgewater.status.thread_failures import clear_failure, record_failure

_CLOSE_S = 1.0


class PeriodicCheck(ABC):
    """Calls `_check_once()` from `start()` until `close()`. An error is logged once, and never ends the thread."""

    def __init__(self, action: str, interval_s: float, log: logging.Logger, *, delay_s: float = 0.0) -> None:
        self._action = action
        self._interval_s = interval_s
        self._delay_s = delay_s
        self._log = log
        self._error = ""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=action, daemon=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(_CLOSE_S)

    def check(self) -> None:
        """Check once. If the lake or the log cannot be read, the last result stays."""
        try:
            self._check_once()
        except (EdgewaterError, OSError) as error:
            self._log_once(error, is_bug=False)
        else:
            self._error = ""

    @abstractmethod
    def _check_once(self) -> None: ...

    def _log_once(self, error: Exception, *, is_bug: bool) -> None:
        if repr(error) != self._error:
            self._log.warning("cannot %s: %s", self._action, error, exc_info=is_bug)
        self._error = repr(error)

    def _run(self) -> None:
        self._stopping.wait(self._delay_s)
        while not self._stopping.is_set():
            try:
                self.check()
            except Exception as error:  # noqa: BLE001 - the status reports it, and the next check may succeed
                self._log_once(error, is_bug=True)
                record_failure(self._thread.name, "fails", error)
            else:
                clear_failure(self._thread.name)
            self._stopping.wait(self._interval_s)
