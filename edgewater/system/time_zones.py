"""Look up time zones by their IANA names."""

from __future__ import annotations

import difflib
from functools import cache

from edgewater.errors import RejectError, quote_value

__all__ = ["WORKBOOK_ZONE_PROPERTY", "check_timezone"]

WORKBOOK_ZONE_PROPERTY = "Edgewater time zone"
"""The document property in which an exported workbook names the zone of its times, because Excel's have none."""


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
    similar = [zones[match] for match in difflib.get_close_matches(lowered[:100], zones, n=1)]
    hint = " or ".join((same_city or similar)[:3])
    advice = f"did you mean {hint}?" if hint else "write a name such as Europe/Berlin"
    raise RejectError(f"there is no time zone {quote_value(name)}; {advice}")


@cache
def _list_zones() -> dict[str, str]:
    import zoneinfo

    # `localtime` is a link to the machine's own zone, and means something else on every machine.
    return {zone.lower(): zone for zone in zoneinfo.available_timezones() - {"localtime", "Factory"}}
