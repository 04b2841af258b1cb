"""Interrupt a query when its time limit passes, another thread cancels it, or the user presses Ctrl-C.

Limits: one extra thread runs during each query that has a time limit, can be cancelled, or runs in the main thread.
"""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Protocol, Self

from edgewater.system.processes.stop_signals import is_ctrl_c_an_interrupt

_POLL_INTERVAL_S = 0.02


class Interruptible(Protocol):
    """A connection whose running statement another thread can interrupt."""

    def interrupt(self) -> None: ...


@contextmanager
def defer_ctrl_c() -> Iterator[None]:
    """Raise KeyboardInterrupt after the block instead of inside it, for short work that might swallow it."""
    if not is_ctrl_c_an_interrupt():
        yield
        return
    received: list[int] = []
    previous = signal.signal(signal.SIGINT, lambda number, _: received.append(number))
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, previous)
        if received:
            signal.raise_signal(signal.SIGINT)


class QueryDeadline:
    """Interrupts a connection repeatedly after the time limit, after Ctrl-C, or once the event `cancel` is set.

    Once is not enough: an interrupt between two statements is lost, and so is a KeyboardInterrupt that Python raises in
    code that swallows it.
    """

    def __init__(
        self, connection: Interruptible, timeout_s: float | None, cancel: threading.Event | None = None
    ) -> None:
        self.timed_out = False
        self.interrupted_by_user = False
        """Whether the user pressed Ctrl-C."""
        self._connection = connection
        self._timeout_s = None if timeout_s is None else min(timeout_s, threading.TIMEOUT_MAX)
        self._cancel = cancel
        self._woken = threading.Event()
        self._finished = threading.Event()
        self._thread: threading.Thread | None = None
        self._handles_sigint = is_ctrl_c_an_interrupt()
        self._previous_handler = signal.getsignal(signal.SIGINT)

    @property
    def is_cancelled(self) -> bool:
        return self._cancel is not None and self._cancel.is_set()

    @property
    def has_ended(self) -> bool:
        """Whether the time limit has passed, the user has pressed Ctrl-C, or the query was cancelled."""
        return self.timed_out or self.interrupted_by_user or self.is_cancelled

    def __enter__(self) -> Self:
        if self._handles_sigint:
            signal.signal(signal.SIGINT, self._on_sigint)
        if self._handles_sigint or self._timeout_s is not None or self._cancel is not None:
            # A thread that is never run would keep this object and its connection until a garbage collection.
            self._thread = threading.Thread(target=self._watch, name="lake-query-deadline", daemon=True)
            self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._finished.set()
        self._woken.set()
        if self._thread is not None:
            self._thread.join()
        if self._handles_sigint:
            signal.signal(signal.SIGINT, self._previous_handler)

    def _on_sigint(self, number: int, frame: FrameType | None) -> None:
        assert callable(self._previous_handler), "it raises KeyboardInterrupt"
        try:
            self._previous_handler(number, frame)
        except KeyboardInterrupt:
            self.interrupted_by_user = True
            self._woken.set()
            raise

    def _watch(self) -> None:
        self.timed_out = not self._wait()
        while not self._finished.wait(_POLL_INTERVAL_S):
            self._connection.interrupt()

    def _wait(self) -> bool:
        """Wait until the query ends or has to be interrupted. Return False if the time limit is the reason."""
        if self._cancel is None:
            return self._woken.wait(self._timeout_s)
        started_s = time.monotonic()
        # A thread cannot wait for two events at once.
        while not (self._woken.wait(_POLL_INTERVAL_S) or self._cancel.is_set()):
            if self._timeout_s is not None and time.monotonic() - started_s >= self._timeout_s:
                return False
        return True
