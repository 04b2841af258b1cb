"""Identify the user of this process on any platform."""

from __future__ import annotations

import os
import sys


def get_user_id() -> int:
    """Return the owner that `stat` reports for this process's files. On Windows, that is 0 for every file."""
    return 0 if sys.platform == "win32" else os.getuid()


def is_root() -> bool:
    """Return True if this process may give files to other users."""
    return sys.platform != "win32" and os.geteuid() == 0
