"""The part of a chart's range that has passed, and its windows in the snapshot's time zone."""

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, NamedTuple

from edgewater.errors import RejectError
from edgewater_server.console.device_data.device_history import MEMORY_BYTES, TIMEOUT_S
from lake.query.errors import QueryTimeoutError
from lake.snapshots.internal_snapshot import InternalSnapshot


class Window(NamedTuple):
    """A window, cut to the period. `key` is its `window_start`, which for the first may lie before the period."""

    key: float
    start_s: float
    end_s: float


@dataclass(frozen=True, slots=True)
class Period:
    """A time range in Unix seconds. If it `is_open`, it ends now, and newer readings are still to come."""

    start_s: float
    end_s: float
    is_open: bool

    @classmethod
    def until_now(cls, start_s: float, end_s: float, now_s: float) -> Period:
        """Return the part of a range that has passed, which may be empty."""
        until_s = max(start_s, min(end_s, int(now_s)))
        return cls(start_s, until_s, is_open=end_s >= now_s)

    @property
    def length_s(self) -> float:
        return self.end_s - self.start_s

    def build_arguments(self, every: str) -> str:
        """Return a macro's arguments that follow its rows."""
        return f"INTERVAL '{every}', since := {format_time(self.start_s)}, until := {format_time(self.end_s)}"


def format_time(at_s: float) -> str:
    """Return a Unix time as an SQL literal."""
    return f"TIMESTAMPTZ '{datetime.fromtimestamp(at_s, UTC).isoformat()}'"


def list_windows(snapshot: InternalSnapshot, period: Period, every: str) -> list[Window]:
    """Return all windows of the period. A macro has no rows for those in which nothing is known."""
    # A state that lasts throughout has exactly the macros' windows, also where the clocks change.
    constant = f"SELECT '' AS device, '' AS name, {format_time(period.start_s)} AS ts, 0 AS value"
    sql = f"""SELECT epoch(window_start) AS key, duration_s
        FROM time_in_state(({constant}), INTERVAL '{every}', until := {format_time(period.end_s)}) ORDER BY key"""  # noqa: S608 - constants

    windows = []
    for row in query_rows(snapshot, sql):
        start_s = max(row["key"], period.start_s)
        windows.append(Window(row["key"], start_s, start_s + row["duration_s"]))
    return windows


def query_rows(snapshot: InternalSnapshot, sql: str) -> list[dict[str, Any]]:
    """Run a query with a chart's limits. Raise RejectError if it takes too long."""
    try:
        return snapshot.query(sql, timeout_s=TIMEOUT_S, memory_bytes=MEMORY_BYTES).dicts()
    except QueryTimeoutError:
        raise RejectError(f"this took more than {TIMEOUT_S:g} s; choose a shorter range or fewer devices") from None
