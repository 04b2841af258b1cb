"""Handle SIGTERM and SIGINT, the two signals that ask a process to stop. Call these functions in the main thread.

SIGINT is handled even if it was ignored. A shell starts background jobs with SIGINT ignored, and their child processes
would inherit that.

A KeyboardInterrupt can get lost: finalizers and some imports discard exceptions, and so does msgspec while it builds a
decoder. So a signal is recorded, and raised again until the code that ends the interruption calls `accept_interrupt()`.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import TYPE_CHECKING

from .background_threads import start_thread_without_signals

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)
_REPEAT_AFTER_S = 0.1


class SigtermInterrupt(KeyboardInterrupt):
    """The interruption came from SIGTERM and not from Ctrl-C."""


@contextlib.contextmanager
def exit_on_sigterm(status: int) -> Iterator[None]:
    """Make SIGTERM end the process at once with `status`, until the block ends or installs its own handler.

    Nothing is cleaned up, as with the signal's default action. An exception could get lost inside an import.
    """

    def exit_now(_number: int, _frame: object) -> None:
        os._exit(status)

    previous = signal.signal(signal.SIGTERM, exit_now)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGTERM) is exit_now:
            signal.signal(signal.SIGTERM, previous)


def handle_stop_signals(stop: Callable[[], object]) -> None:
    """Call `stop` for each signal. It runs in the main thread, between any two instructions."""
    for number in _STOP_SIGNALS:
        signal.signal(number, lambda _number, _frame: stop())


def handle_stop_signals_in_loop(loop: AbstractEventLoop, stop: Callable[[], object]) -> None:
    """Call `stop` for each signal, as a callback of `loop`."""
    for number in _STOP_SIGNALS:
        loop.add_signal_handler(number, stop)


class _InterruptHandler:
    """Raises KeyboardInterrupt for a signal, and has the signal sent again until it is accepted."""

    def __init__(self) -> None:
        self._accepted = threading.Event()
        self._repeater: threading.Thread | None = None
        self._repeated_signal: int | None = None

    def __call__(self, number: int, _frame: FrameType | None) -> None:
        is_repeat = number == self._repeated_signal
        if is_repeat:
            self._repeated_signal = None
            self._repeater = None
            if self._accepted.is_set():
                return

        if self._repeater is None:
            self._repeat_later(number)
        # Only a second signal from outside may cut short the cleanup after the first.
        if not (is_repeat and _is_handling_interrupt()):
            raise SigtermInterrupt if number == signal.SIGTERM else KeyboardInterrupt

    def accept(self) -> None:
        self._accepted.set()
        if (repeater := self._repeater) is not None:
            repeater.join()
        self._repeater = None
        self._repeated_signal = None

    def _repeat_later(self, number: int) -> None:
        main_thread = threading.get_ident()
        accepted = self._accepted = threading.Event()

        def repeat() -> None:
            if not accepted.wait(_REPEAT_AFTER_S):
                self._repeated_signal = number
                signal.pthread_kill(main_thread, number)  # A real signal also ends a blocking call.

        with contextlib.suppress(RuntimeError):  # Without a thread, the exception is still raised once.
            self._repeater = start_thread_without_signals(repeat, "interrupt")


_interrupt_handler = _InterruptHandler()


def _is_handling_interrupt() -> bool:
    """Return True inside an `except`, `finally` or `__exit__` that runs because of a KeyboardInterrupt."""
    error = sys.exception()
    while error is not None and not isinstance(error, KeyboardInterrupt):
        error = error.__context__
    return error is not None


def interrupt_on_stop_signals() -> None:
    """Raise KeyboardInterrupt in the main thread for each signal. For SIGTERM it is a `SigtermInterrupt`."""
    for number in _STOP_SIGNALS:
        signal.signal(number, _interrupt_handler)


def accept_interrupt() -> None:
    """Stop repeating the signal. Call this in an `except KeyboardInterrupt` that does not raise it again."""
    _interrupt_handler.accept()


def is_ctrl_c_an_interrupt() -> bool:
    """Return False outside the main thread, and in a program that ignores SIGINT or handles it in its own way."""
    is_main_thread = threading.current_thread() is threading.main_thread()
    return is_main_thread and signal.getsignal(signal.SIGINT) in (signal.default_int_handler, _interrupt_handler)


@contextlib.contextmanager
def record_ctrl_c() -> Iterator[None]:
    """Keep Ctrl-C from getting lost in the block. Windows cannot send a signal to a thread, so it is left as it is."""
    if sys.platform == "win32" or not is_ctrl_c_an_interrupt():
        yield
        return

    previous = signal.signal(signal.SIGINT, _interrupt_handler)
    try:
        yield
    finally:
        accept_interrupt()
        if signal.getsignal(signal.SIGINT) is _interrupt_handler:
            signal.signal(signal.SIGINT, previous)
