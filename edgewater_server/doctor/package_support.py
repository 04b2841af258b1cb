"""Whether the installed packages and Python are still looked after, as far as this machine knows.

Whether a vulnerability is known, only a service on the network says.
"""

from __future__ import annotations

import re
import sys
from importlib import metadata

__all__ = ["outside", "python_ends", "within"]

PYTHON_ENDS = {(3, 11): "2027-10", (3, 12): "2028-10", (3, 13): "2029-10", (3, 14): "2030-10"}
"""The last month with security fixes (PEP 664, 693, 719, 745)."""
_REQUIREMENT = re.compile(r"([A-Za-z0-9_.-]+)(?:\[[^\]]*\])?\s*([^;]*)")


def python_ends() -> str:
    """YYYY-MM, or an empty text for a Python that this release does not know."""
    return PYTHON_ENDS.get(sys.version_info[:2], "")


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.match(r"[0-9.]*", version)[0].strip(".").split(".") if part)  # type: ignore[index]


def within(version: str, bounds: str) -> bool:
    """Whether a version is within bounds like `<3,>=2.1`, the only kinds that pyproject.toml has."""
    have = _numbers(version)
    for bound in filter(None, (one.strip() for one in bounds.split(","))):
        if bound.startswith(">=") and have < _numbers(bound[2:]):
            return False
        if bound.startswith("<") and have >= _numbers(bound[1:]):
            return False
    return True


def outside() -> list[str]:
    """Installed packages whose version this release was not made for, each with its bounds."""
    found = []
    for text in metadata.requires("edgewater") or ():
        name, bounds = _REQUIREMENT.match(text).groups()  # type: ignore[union-attr]
        if name == "edgewater":
            continue
        try:
            version = metadata.version(name)
        except metadata.PackageNotFoundError:
            continue  # of an extra that is not installed
        if not within(version, bounds):
            found.append(f"{name} {version} (made for {bounds.strip()})")
    return sorted(set(found))
