"""The time range and the devices that a viewer has chosen, which apply to all panels of a dashboard."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

from edgewater.errors import RejectError, quote_value

from .document import Dashboard
from .selection import Selection

__all__ = ["View", "parse_view"]


@dataclass(frozen=True, slots=True)
class View:
    """A range of `length_s` that ends at the Unix time `end_s`, or now."""

    length_s: float
    end_s: float | None = None
    selection: Selection = field(default_factory=Selection)


def parse_view(params: Mapping[str, str], dashboard: Dashboard) -> View:
    """Return the view that a request's parameters describe, with the dashboard's defaults for those that are absent.

    Raise RejectError if they are invalid.
    """
    selection = dashboard.selection
    if any(key in params for key in ("device", "site", "devices")):
        selection = Selection(params.get("device", ""), params.get("site", ""), params.get("devices", ""))
        selection.to_selector()

    if "from" in params or "to" in params:
        if "last" in params:
            raise RejectError("give either last=, or from= and to=")
        end_s = _parse_seconds(params, "to")
        return View(end_s - _parse_seconds(params, "from"), end_s, selection)
    return View(_parse_seconds(params, "last") if "last" in params else dashboard.last_s, None, selection)


def _parse_seconds(params: Mapping[str, str], name: str) -> float:
    text = params.get(name, "")
    try:
        seconds = float(text)
    except ValueError:
        seconds = math.nan
    if not math.isfinite(seconds):
        raise RejectError(f"{name}={quote_value(text)} is not a number of seconds")
    return seconds
