"""Handle SIGTERM and SIGINT, the two signals that ask a process to stop. Call these functions in the main thread.

SIGINT is handled even if it was ignored. A shell starts background jobs with SIGINT ignored, and their child processes
would inherit that.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

__all__ = [
    "SigtermInterrupt",
    "exit_on_sigterm",
    "handle_stop_signals",
    "handle_stop_signals_in_loop",
    "interrupt_on_stop_signals",
]

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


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


def interrupt_on_stop_signals() -> Callable[[], None]:
    """Raise KeyboardInterrupt in the main thread for each signal. For SIGTERM it is a `SigtermInterrupt`.

    The exception can get lost inside an import or a finalizer, and a service manager sends SIGTERM only once. The
    returned function raises it again if that signal has arrived.
    """
    is_terminated = False

    def terminate(_number: int, _frame: object) -> None:
        nonlocal is_terminated
        is_terminated = True
        raise SigtermInterrupt

    def raise_lost_interrupt() -> None:
        if is_terminated:
            raise SigtermInterrupt

    signal.signal(signal.SIGTERM, terminate)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    return raise_lost_interrupt
