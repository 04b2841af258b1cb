"""Ends a step that runs for ever or eats memory, as if it had raised.

A thread looks at the calls under way and has Python raise in them, between two statements. A call into a library that
never returns has none, and stops its job. **Bounds**: a limit may be passed for _LOOK_S.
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
"""Thread -> when its call began."""
_why: dict[int, str] = {}


class _Ended(BaseException):
    """No Exception, which a loop that tries again would catch."""


def watched(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a user's function. RejectError: it was ended."""
    thread = threading.get_ident()
    try:
        try:
            _began_s[thread] = time.monotonic()
            return function(*arguments)
        finally:
            with _lock:
                if _began_s.pop(thread, None) is None:
                    _raise_in(thread, None)  # it may have returned by itself just then
    except _Ended:
        raise RejectError(_why[thread]) from None


def watch_steps(timeout_s: float, bytes_max: int) -> None:
    """From now on a call may take so long, and so much memory. Not in tests of jobs, where people debug."""
    threading.Thread(target=_watch, args=(timeout_s, bytes_max), name="runaway", daemon=True).start()


def _watch(timeout_s: float, bytes_max: int) -> None:
    before: dict[tuple[int, float], int] = {}
    while True:
        time.sleep(_LOOK_S)
        if not _began_s:
            continue
        resident = int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE
        with _lock:
            before = {call: before.get(call, resident) for call in _began_s.copy().items()}
            for (thread, began_s), had in before.items():
                if time.monotonic() > began_s + timeout_s:
                    _why[thread] = f"it ran for more than {timeout_s:g} s; mend it, or raise step_timeout_s"
                elif resident > had + bytes_max:
                    _why[thread] = f"it took more than {bytes_max:,} bytes; mend it, or raise step_memory_bytes_max"
                else:
                    continue
                del _began_s[thread]
                _raise_in(thread, ctypes.py_object(_Ended))


def _raise_in(thread: int, error: object) -> None:
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), error)
