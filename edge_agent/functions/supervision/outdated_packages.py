"""Recognize that the packages beside an installed function file are for a Python that the system has replaced."""

from __future__ import annotations

import contextlib
import re
import sys
from pathlib import Path

_ABI_TAG = re.compile(rb"^Tag: cp3\d+-cp3(\d+)-", re.MULTILINE)


def explain_outdated_packages(file: Path) -> str:
    """Return advice if a package in the folder of `file` is compiled for another Python, and otherwise ""."""
    for wheel_metadata in file.parent.glob("*.dist-info/WHEEL"):
        with contextlib.suppress(OSError):
            tag = _ABI_TAG.search(wheel_metadata.read_bytes())
            if tag and int(tag[1]) != sys.version_info.minor:
                return (
                    f"its packages are for Python 3.{int(tag[1])}, and this is 3.{sys.version_info.minor}; "
                    f"run `edgewater agent install {file.name}` again"
                )
    return ""
