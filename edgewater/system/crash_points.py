"""Crash points: named places where a test lets a process kill itself, to see what a restart makes of it.

EDGEWATER_CRASH_POINT=bridge.append.after:3 ends the process with SIGKILL at the third pass of that place. With
EDGEWATER_CRASH_POINT=@FILE each pass of any place reads what FILE says (nothing, name or name:n), so that a process
can be armed while it runs; passes count from when the file said so.

**Delivery**: as after `kill -9`: nothing is flushed, closed or answered. **Bounds**: one point a process at a time;
without the variable a pass costs one comparison.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

from edgewater.errors import SettingsError, quoted

__all__ = ["crash_point"]


def _armed(text: str) -> tuple[str, int]:
    name, _, count = text.partition(":")
    if text and not (name and (count or "1").isdecimal() and int(count or "1") > 0):
        raise SettingsError(f"EDGEWATER_CRASH_POINT is {quoted(text)}; write name or name:n with n from 1")
    return name, int(count or "1")


_VARIABLE = os.environ.get("EDGEWATER_CRASH_POINT", "")
_FILE = Path(_VARIABLE[1:]) if _VARIABLE.startswith("@") else None
_said = "" if _FILE else _VARIABLE
_name, _passes_left = _armed(_said)


def crash_point(name: str) -> None:
    """Kill this process here, if EDGEWATER_CRASH_POINT names this place and this is its n-th pass."""
    global _passes_left  # noqa: PLW0603 - one counter a process is the point
    if not _VARIABLE:
        return
    if _FILE is not None:
        _read(_FILE)
    if name != _name:
        return
    _passes_left -= 1
    if _passes_left == 0:
        os.kill(os.getpid(), signal.SIGKILL)


def _read(file: Path) -> None:
    """Arm what the file says, when it says something new; a file that is not there says nothing."""
    global _said, _name, _passes_left  # noqa: PLW0603 - as above
    try:
        text = file.read_text("utf-8").strip()
    except FileNotFoundError:
        text = ""
    if text != _said:
        _said = text
        _name, _passes_left = _armed(text)
