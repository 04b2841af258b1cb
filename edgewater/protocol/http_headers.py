"""Rules of RFC 9110 for the header lines of calls, shared by the gateway and the device."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

_HOP_BY_HOP = re.compile(r"(?i)connection|keep-alive|proxy-.*|te|trailer|transfer-encoding|upgrade")


def remove_hop_headers(headers: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the lines without hop-by-hop headers, including those that any Connection line names (section 7.6.1)."""
    options: set[str] = set()
    for name, value in headers:
        if name.lower() == "connection":
            options.update(option.strip().lower() for option in value.split(","))

    return [(name, value) for name, value in headers if name.lower() not in options and not _HOP_BY_HOP.fullmatch(name)]


def combine_headers(headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return one value for each lowercase name of a request, joining repeated lines in order (section 5.3).

    Cookie is not a comma-separated list, so its lines are joined with semicolons (RFC 9113, section 8.2.3).
    """
    lines: dict[str, list[str]] = {}
    for name, value in headers:
        lines.setdefault(name.lower(), []).append(value)

    combined = {}
    for name, values in lines.items():
        separator = "; " if name == "cookie" else ", "
        combined[name] = separator.join(filter(None, values))
    return combined
