"""Find the line of the user's file at which a call is waiting, from another thread of the same process.

A signal would do without a thread, but it would interrupt the system call of a driver that is only slow.
"""

from __future__ import annotations

import os
import sys


def locate_thread(thread: int, path: str) -> str:
    """Return `file:line` of the thread's innermost frame in `path`, or "" if it has none."""
    frame = sys._current_frames().get(thread)  # noqa: SLF001 - documented, despite its name
    while frame is not None:
        if frame.f_code.co_filename == path:
            return f"{os.path.basename(path)}:{frame.f_lineno}"
        frame = frame.f_back
    return ""


def locate_coroutine(awaited: object, path: str) -> str:
    """Return `file:line` of the innermost `await` in `path` of a coroutine or an async generator, or ""."""
    location = ""
    while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "ag_frame", None):
        if frame.f_code.co_filename == path:
            location = f"{os.path.basename(path)}:{frame.f_lineno}"
        awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "ag_await", None)
    return location
