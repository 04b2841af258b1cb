"""Look up time zones by their IANA names."""

from __future__ import annotations

import contextlib
import os
import re
from functools import cache
from pathlib import Path

from edgewater.errors import RejectError, quote_value
from edgewater.text.suggestions import find_closest_name

WORKBOOK_ZONE_PROPERTY = "Edgewater time zone"
"""The document property in which an exported workbook names the zone of its times, because Excel's have none."""
_ZONE_FILE_NAME = re.compile(r"[A-Za-z0-9_+/-]{1,64}")
"""The standard library would try to import other names as modules, splitting at the dots."""


def check_timezone(name: str) -> str:
    """Return the correct spelling of a zone's name. Raise RejectError if there is no such zone.

    Offsets such as +01:00 are not accepted, because SQL databases and ISO 8601 give them opposite signs.

    Example:
        >>> check_timezone("europe/berlin")
        'Europe/Berlin'
    """
    lowered = name.lower()
    if lowered == "utc":
        return "UTC"
    zones = _list_zones()
    if lowered in zones:
        return zones[lowered]
    if not zones:
        raise RejectError(f"time zone {quote_value(name)}: this machine has no time zones; install tzdata")
    same_city = sorted(zone for key, zone in zones.items() if key.rpartition("/")[2] == lowered)
    closest = find_closest_name(lowered[:100], zones)
    hint = " or ".join(same_city[:3])
    if closest and not hint:
        hint = zones[closest]
    advice = f"did you mean {hint}?" if hint else "write a name such as Europe/Berlin"
    raise RejectError(f"there is no time zone {quote_value(name)}; {advice}")


def resolve_timezone(name: str) -> str:
    """Like `check_timezone()`, but also accept this machine's other zone files, such as `localtime` or `posix/CET`.

    Use it for a zone that only this process applies. A browser or an SQL engine does not know those names.
    """
    import zoneinfo

    if _ZONE_FILE_NAME.fullmatch(name):
        # Loading one zone is much faster than listing all of them. If it fails, the list gives the reason.
        with contextlib.suppress(zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
            return zoneinfo.ZoneInfo(name).key
    return check_timezone(name)


def find_machine_timezone() -> str:
    """Return the name of this machine's zone, or UTC if it has no name that other machines would know."""
    candidates = [os.environ.get("TZ", "").removeprefix(":"), os.path.realpath("/etc/localtime")]
    with contextlib.suppress(OSError, UnicodeError):
        candidates.append(Path("/etc/timezone").read_text(encoding="ascii").strip())

    for candidate in candidates:
        name = re.sub(r".*/zoneinfo[^/]*/(posix/)?", "", candidate)
        if zone := _list_zones().get(name.lower()):
            return "UTC" if zone == "Etc/UTC" else zone
    return "UTC"


@cache
def _list_zones() -> dict[str, str]:
    import zoneinfo

    # `localtime` is a link to the machine's own zone, and means something else on every machine.
    return {zone.lower(): zone for zone in zoneinfo.available_timezones() - {"localtime", "Factory"}}
