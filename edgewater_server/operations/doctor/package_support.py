"""Check offline whether the installed Python and packages are still supported.

Known vulnerabilities are not checked, because that needs an online service.
"""

import re
import sys
from importlib import metadata

PYTHON_END_OF_LIFE = {(3, 14): "2030-10", (3, 15): "2031-10"}
"""The last month with security fixes (PEP 745 and 790)."""
_REQUIREMENT = re.compile(r"([A-Za-z0-9_.-]+)(?:\[[^\]]*\])?\s*([^;]*)")


def python_end_of_life() -> str:
    """Return this Python's last month of security fixes as YYYY-MM, or "" if this release does not know it."""
    return PYTHON_END_OF_LIFE.get(sys.version_info[:2], "")


def _parse_version(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in re.match(r"[0-9.]*", version)[0].strip(".").split(".") if part)  # type: ignore[index]


def is_within_bounds(version: str, bounds: str) -> bool:
    """Return True if `version` satisfies bounds such as `<3,>=2.1`. Other operators are ignored."""
    installed = _parse_version(version)
    for bound in filter(None, (entry.strip() for entry in bounds.split(","))):
        if bound.startswith(">=") and installed < _parse_version(bound[2:]):
            return False
        if bound.startswith("<") and installed >= _parse_version(bound[1:]):
            return False
    return True


def find_unsupported_packages() -> list[str]:
    """Return a description of each installed package whose version is outside this release's bounds."""
    unsupported = []
    for requirement in metadata.requires("edgewater") or ():
        name, bounds = _REQUIREMENT.match(requirement).groups()  # type: ignore[union-attr]
        if name == "edgewater":
            continue
        try:
            version = metadata.version(name)
        except metadata.PackageNotFoundError:
            continue  # It belongs to an extra that is not installed.
        if not is_within_bounds(version, bounds):
            unsupported.append(f"{name} {version} (made for {bounds.strip()})")
    return sorted(set(unsupported))
