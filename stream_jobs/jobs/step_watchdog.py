"""Interrupt a step that runs too long or uses too much memory, so that it fails as if it had raised an exception.

A watchdog thread polls the calls in progress and raises an asynchronous exception in the offending thread. Python
delivers that exception only between statements, so a library call that never returns still blocks its job.

Limits: a step can exceed a limit for up to _POLL_INTERVAL_S.
"""

from __future__ import annotations

import ctypes
import mmap
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError

__all__ = ["watch_steps", "watched"]

_LOOK_S = 0.25
_lock = threading.Lock()
_began_s: dict[int, float] = {}
"""The start time of the call in progress, by thread id."""
_why: dict[int, str] = {}


class _Ended(BaseException):
    """Derives from BaseException so that a retry loop in the step does not catch it with `except Exception`."""


def watched(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a user's function. Raise RejectError if the watchdog interrupts it."""
    thread = threading.get_ident()
    try:
        try:
            _began_s[thread] = time.monotonic()
            return function(*arguments)
        finally:
            with _lock:
                if _began_s.pop(thread, None) is None:
                    _raise_in(thread, None)  # Cancel the interrupt, in case the function returned just before it.
    except _Ended:
        raise RejectError(_why[thread]) from None


def watch_steps(timeout_s: float, bytes_max: int) -> None:
    """Limit the time and added memory of each call from now on. Job tests do not use this, so that users can debug."""
    threading.Thread(target=_watch, args=(timeout_s, bytes_max), name="runaway", daemon=True).start()


def _watch(timeout_s: float, bytes_max: int) -> None:
    resident_at_start: dict[tuple[int, float], int] = {}
    while True:
        time.sleep(_LOOK_S)
        if not _began_s:
            continue
        resident = int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE
        with _lock:
            resident_at_start = {call: resident_at_start.get(call, resident) for call in _began_s.copy().items()}
            for (thread, started_s), start_bytes in resident_at_start.items():
                if time.monotonic() > started_s + timeout_s:
                    _why[thread] = f"it ran for more than {timeout_s:g} s; fix it, or raise step_timeout_s"
                elif resident > start_bytes + bytes_max:
                    _why[thread] = f"it took more than {bytes_max:,} bytes; fix it, or raise step_memory_bytes_max"
                else:
                    continue
                del _began_s[thread]
                _raise_in(thread, ctypes.py_object(_Ended))


def _raise_in(thread: int, error: object) -> None:
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), error)
