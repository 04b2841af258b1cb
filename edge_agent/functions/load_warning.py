"""Notice that a file with several functions has started a thread or opened a device while it loaded.

The file is loaded in each function's process, so each of its copies takes a part of the input.

Limits: only what is still running or open after loading is seen. Native threads do not count, because importing numpy
starts some. Windows has no list of open devices.
"""

from __future__ import annotations

import contextlib
import os
import stat
import threading

_DESCRIPTOR_FOLDER = "/dev/fd"
_STANDARD_DESCRIPTORS = (0, 1, 2)
_SHAREABLE_DEVICES = ("/dev/null", "/dev/zero", "/dev/random", "/dev/urandom")
_NAME_CHARACTERS_MAX = 40


def describe_load_effects(path: str, function_count: int) -> str:
    """Return a warning about the file that this process has just loaded, or "". It begins with the file's name."""
    if function_count < 2:
        return ""

    effects = []
    if threading.active_count() > 1:
        effects.append("starts a thread")
    if device := _find_open_device():
        effects.append(f"opens {device[:_NAME_CHARACTERS_MAX]}")
    if not effects:
        return ""

    return (
        f"{os.path.basename(path)} {' and '.join(effects)} as it loads, once for each of its {function_count} "
        "functions, whose processes may take each other's input; move that into the function that needs it"
    )


def _find_open_device() -> str:
    """Return the path of a character device that is open, "a device" if the system does not tell the path, or ""."""
    try:
        descriptors = sorted(map(int, os.listdir(_DESCRIPTOR_FOLDER)))
    except OSError:
        return ""

    ignored = {_get_device_number(file) for file in (*_STANDARD_DESCRIPTORS, *_SHAREABLE_DEVICES)}
    for descriptor in descriptors:
        number = _get_device_number(descriptor)
        if number is not None and number not in ignored:
            with contextlib.suppress(OSError):
                return os.readlink(f"{_DESCRIPTOR_FOLDER}/{descriptor}")
            return "a device"
    return ""


def _get_device_number(file: int | str) -> int | None:
    try:
        status = os.stat(file)
    except OSError:
        return None  # The descriptor that listed the folder is closed by now.
    return status.st_rdev if stat.S_ISCHR(status.st_mode) else None
