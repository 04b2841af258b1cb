"""Crash points: named locations in the code where a test can make a process kill itself, to check its recovery.

With EDGEWATER_CRASH_POINT=bridge.append.after:3 the process sends itself SIGKILL the third time it reaches that point.
Nothing is flushed, closed or acknowledged.

With EDGEWATER_CRASH_POINT=@FILE the process rereads FILE at every crash point, so it can be armed while it runs. The
file is empty or holds `name` or `name:n`. Passes are counted from when its content last changed.

With EDGEWATER_CRASH_FREEZE=1 the process first stops itself with SIGSTOP, so that a test can cut the power at that
point before any other process has noticed.

Limits: one point can be armed in a process at a time. Without the variable, a crash point costs one comparison.
"""

from __future__ import annotations

import os
import signal
from pathlib import Path

from edgewater.errors import SettingsError, quote_value


def _parse_spec(text: str) -> tuple[str, int]:
    name, _, count = text.partition(":")
    if text and not (name and (count or "1").isdecimal() and int(count or "1") > 0):
        raise SettingsError(f"EDGEWATER_CRASH_POINT is {quote_value(text)}; write name or name:n with n from 1")
    return name, int(count or "1")


_variable = _spec = _name = ""
_file: Path | None = None
_passes_left = 0


def arm_from_environment() -> None:
    """Read EDGEWATER_CRASH_POINT. A fork that has got another environment must call this again."""
    global _variable, _file, _spec, _name, _passes_left  # noqa: PLW0603 - the state is deliberately per process
    _variable = os.environ.get("EDGEWATER_CRASH_POINT", "")
    _file = Path(_variable[1:]) if _variable.startswith("@") else None
    _spec = "" if _file else _variable
    _name, _passes_left = _parse_spec(_spec)


arm_from_environment()


def crash_point(name: str) -> None:
    """Kill this process if EDGEWATER_CRASH_POINT names this point and this is the n-th time it is reached."""
    global _passes_left  # noqa: PLW0603 - as above
    if not _variable:
        return
    if _file is not None:
        _rearm_from_file(_file)
    if name != _name:
        return
    _passes_left -= 1
    if _passes_left == 0:
        if os.environ.get("EDGEWATER_CRASH_FREEZE"):
            signal.raise_signal(signal.SIGSTOP)  # Unlike `os.kill`, this stops the calling thread before it returns.
        os.kill(os.getpid(), signal.SIGKILL)


def _rearm_from_file(file: Path) -> None:
    """Arm the point that the file names, if its content has changed. A missing file counts as empty."""
    global _spec, _name, _passes_left  # noqa: PLW0603 - as above
    try:
        text = file.read_text("utf-8").strip()
    except FileNotFoundError:
        text = ""
    if text != _spec:
        _spec = text
        _name, _passes_left = _parse_spec(text)
