"""The time range and the devices that a viewer has chosen, which apply to all panels of a dashboard."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

from edgewater.errors import RejectError, quote_value

from .document import Dashboard
from .selection import Selection

__all__ = ["View", "parse_view"]

ROWS_DEFAULT = 12
ROWS_MAX = 200


@dataclass(frozen=True, slots=True)
class View:
    """A range of `length_s` that ends at the Unix time `end_s`, or now. A panel of values has up to `rows` devices."""

    length_s: float
    end_s: float | None = None
    selection: Selection = field(default_factory=Selection)
    rows: int = ROWS_DEFAULT
    timezone: str | None = None
    """The zone of days and months, if it is not the snapshot's. SQL panels do not follow it."""


def parse_view(params: Mapping[str, str], dashboard: Dashboard) -> View:
    """Return the view that a request's parameters describe, with the dashboard's defaults for those that are absent.

    Raise RejectError if they are invalid.
    """
    selection = dashboard.selection
    if any(key in params for key in ("device", "site", "devices")):
        selection = Selection(params.get("device", ""), params.get("site", ""), params.get("devices", ""))
        selection.to_selector()

    rows = _parse_rows(params["rows"]) if "rows" in params else ROWS_DEFAULT
    if "from" in params or "to" in params:
        if "last" in params:
            raise RejectError("give either last=, or from= and to=")
        end_s = _parse_seconds(params, "to")
        return View(end_s - _parse_seconds(params, "from"), end_s, selection, rows)
    return View(_parse_seconds(params, "last") if "last" in params else dashboard.last_s, None, selection, rows)


def _parse_rows(text: str) -> int:
    try:
        rows = int(text)
    except ValueError:
        rows = 0
    if rows < 1:
        raise RejectError(f"rows={quote_value(text)} is not a positive whole number")
    return min(rows, ROWS_MAX)


def _parse_seconds(params: Mapping[str, str], name: str) -> float:
    text = params.get(name, "")
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not math.isfinite(seconds):
        raise RejectError(f"{name}={quote_value(text)} is not a number of seconds")
    return seconds
