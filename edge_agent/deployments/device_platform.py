"""Detect the properties of this device that decide which wheels it can run."""

from __future__ import annotations

import os
import re
import struct
import sys
from pathlib import Path

from edgewater.protocol.releases import Platform

_MACHINES_32_BIT = {"aarch64": "armv7l", "armv8l": "armv7l", "x86_64": "i686"}
"""A 32-bit system may run on a 64-bit kernel, which is what `uname` describes."""


def detect_platform() -> Platform:
    """Return the platform of this Python interpreter."""
    machine = os.uname().machine
    if struct.calcsize("P") == 4:
        machine = _MACHINES_32_BIT.get(machine, machine)
    return Platform(machine, "{}.{}".format(*sys.version_info), *_detect_libc())


def _detect_libc() -> tuple[str, str]:
    try:
        glibc_match = re.match(r"glibc ([0-9]+\.[0-9]+)", os.confstr("CS_GNU_LIBC_VERSION") or "")
    except (ValueError, OSError):
        glibc_match = None
    if glibc_match:
        return "glibc", glibc_match[1]
    # Every distribution with musl and a supported Python has musl 1.2, the newest version that wheels can ask for.
    return ("musl", "1.2") if any(Path("/lib").glob("ld-musl-*")) else ("", "")
