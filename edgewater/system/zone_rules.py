"""Load the rules of time zones.

The standard library prefers the system's rules, which can be years older than those in DuckDB. A time would then be
shown with another hour than SQL computes for it. The package `tzdata` is installed together with DuckDB, so its rules
are used unless the system's are newer.
"""

from __future__ import annotations

import zoneinfo
from collections.abc import Callable
from functools import cache
from pathlib import Path

from edgewater.system.time_zones import resolve_timezone

_VERSION_PREFIX = "# version "


class _PackagedZone(zoneinfo.ZoneInfo):
    """A zone that can be copied and pickled, although it was read from a file."""

    def __reduce__(self) -> tuple[Callable[[str], zoneinfo.ZoneInfo], tuple[str]]:
        return load_zone, (self.key,)


@cache
def load_zone(name: str) -> zoneinfo.ZoneInfo:
    """Return the zone with the newest rules on this machine. Raise RejectError if there is no such zone."""
    key = resolve_timezone(name)
    if key != name:
        return load_zone(key)  # Zones are compared by identity, so all spellings must share one.

    folder = _find_packaged_rules()
    if folder is None or not (folder / key).is_file():
        return zoneinfo.ZoneInfo(key)
    with (folder / key).open("rb") as file:
        return _PackagedZone.from_file(file, key)


def _find_packaged_rules() -> Path | None:
    """Return the folder of the package's zone files, or None if the system's are to be used."""
    try:
        import tzdata
    except ImportError:
        return None  # A device does not have the package.

    if _read_system_version() > tzdata.IANA_VERSION:
        return None
    return Path(tzdata.__file__).with_name("zoneinfo")


def _read_system_version() -> str:
    """Return the version of the system's rules, such as 2025b, or an empty string if it is unknown."""
    for folder in zoneinfo.TZPATH:
        try:
            with Path(folder, "tzdata.zi").open(encoding="ascii", errors="replace") as file:
                version = file.readline().removeprefix(_VERSION_PREFIX).strip()
        except OSError:
            continue
        return version if version[:4].isdecimal() else ""
    return ""
