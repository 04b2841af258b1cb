"""The time range and the devices that a viewer has chosen, which apply to all panels of a dashboard."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, time, timedelta

from edgewater.errors import RejectError, quote_value
from edgewater.system.zone_rules import load_zone
from edgewater_server.console.query_params import get_number_param

from .document import LINES_MAX, CalendarRange, Dashboard
from .selection import Selection

ROWS_DEFAULT = 12
ROWS_MAX = 200
HOURLY_LENGTH_MAX_S = 200 * 86_400
"""The charts of a longer range have intervals of days. `shared/time_range.js` has the same number."""
_SECONDS = "a number of seconds"


@dataclass(frozen=True, slots=True)
class View:
    """A range of `length_s` that ends at the Unix time `end_s`, or now. A panel of values has up to `rows` devices."""

    length_s: float
    end_s: float | None = None
    selection: Selection = field(default_factory=Selection)
    rows: int = ROWS_DEFAULT
    timezone: str | None = None
    """The zone of days and months, if it is not the snapshot's. SQL panels do not follow it."""
    calendar_range: CalendarRange | None = None
    """If it is set, it replaces `length_s` and `end_s`."""
    lines: int = LINES_MAX
    """The number of lines in a chart of readings."""

    def resolve_range(self, now_s: float, default_timezone: str) -> tuple[float, float]:
        """Return the start and the end of the range in Unix seconds. One of many days until now starts at midnight."""
        if self.calendar_range is not None:
            return _resolve_calendar_range(self.calendar_range, now_s, self.timezone or default_timezone)
        if self.end_s is None and HOURLY_LENGTH_MAX_S < self.length_s < now_s - 86_400:
            zone = load_zone(self.timezone or default_timezone)
            first_day = datetime.fromtimestamp(now_s - self.length_s, zone).date()
            return datetime.combine(first_day, time(), zone).timestamp(), now_s

        end_s = now_s if self.end_s is None else self.end_s
        return end_s - self.length_s, end_s


def _resolve_calendar_range(name: CalendarRange, now_s: float, timezone: str) -> tuple[float, float]:
    zone = load_zone(timezone)
    today = datetime.fromtimestamp(now_s, zone).date()
    month = today.replace(day=1)
    day = timedelta(days=1)

    start, end = {
        "today": (today, today + day),
        "yesterday": (today - day, today),
        "this_month": (month, (month + 31 * day).replace(day=1)),
        "last_month": ((month - day).replace(day=1), month),
    }[name]
    return datetime.combine(start, time(), zone).timestamp(), datetime.combine(end, time(), zone).timestamp()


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
        end_s = get_number_param(params, "to", expected=_SECONDS)
        return View(end_s - get_number_param(params, "from", expected=_SECONDS), end_s, selection, rows)
    if "last" in params:
        return View(get_number_param(params, "last", expected=_SECONDS), None, selection, rows)
    return View(dashboard.last_s, None, selection, rows, calendar_range=dashboard.range or None)


def _parse_rows(text: str) -> int:
    try:
        rows = int(text)
    except ValueError:
        rows = 0
    if rows < 1:
        raise RejectError(f"rows={quote_value(text)} is not a positive whole number")
    return min(rows, ROWS_MAX)
