"""Write the readings of some devices, or their rows in a stream, as CSV or a workbook. The user gives no SQL.

Guarantees: a device or a stream that the user may not see is refused like one that does not exist.
Limits: those of `query_api.py` and `excel_download.py`, and one download at a time for each user.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import IO, Any, NamedTuple

from edgewater.errors import RejectError, RetryError, quote_value
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.system.zone_rules import load_zone
from edgewater_server.console.dashboards.document import Dashboard
from edgewater_server.console.dashboards.files import make_file_stem
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.view import parse_view
from edgewater_server.console.reading_kinds.periods import format_time, query_rows
from edgewater_server.console.sql.excel_download import MEDIA_TYPE, query_to_excel
from edgewater_server.console.sql.query_api import SQL_CHARACTERS_MAX, TIMEOUT_S, query_to_csv
from lake.devices.selector import Selector
from lake.internal_snapshot import InternalSnapshot
from lake.query.errors import QueryTimeoutError
from lake.tables.sql_quoting import quote_identifier, quote_literal

from .device_history import round_range
from .stream_columns import list_streams

__all__ = ["Download", "ReadingDownloads"]

_ADVICE = "choose a shorter period or fewer devices"
_DEFAULTS = Dashboard(version=1, name="download")
_MEDIA_TYPES = {"csv": "text/csv; charset=utf-8", "xlsx": MEDIA_TYPE}


class Download(NamedTuple):
    """A temporary file, which is deleted when it is closed."""

    file: IO[Any]
    name: str
    media_type: str


class ReadingDownloads:
    """Writes the downloads of all users. It is thread-safe."""

    def __init__(self) -> None:
        self._fleet_reader = FleetReader()
        self._busy_users: set[str] = set()
        self._lock = threading.Lock()

    def write(
        self,
        snapshot: InternalSnapshot,
        params: Mapping[str, str],
        user: str,
        visible: frozenset[str] | None,
        now_s: float,
    ) -> Download:
        """Return the file that a request's parameters describe. Its range and devices are given as for a dashboard.

        Raise RejectError if they are invalid or select too much, and RetryError if the user has another download.
        """
        suffix = params.get("format", "csv")
        if suffix not in _MEDIA_TYPES:
            raise RejectError(f"format={quote_value(suffix)} is neither csv nor xlsx")
        view = parse_view(params, _DEFAULTS)
        end_s = now_s if view.end_s is None else view.end_s
        span = round_range(end_s - view.length_s, end_s)
        stream = params.get("stream") or READINGS

        with self._take_turn(user):
            devices = self._choose_devices(snapshot, stream, view.selection.to_selector(), visible)
            sql = _build_sql(snapshot, stream, devices, span)
            if len(sql) > SQL_CHARACTERS_MAX:
                raise RejectError(f"{len(devices):,} devices are too many for one download; choose a site")
            try:
                file = (query_to_csv if suffix == "csv" else query_to_excel)(snapshot, sql, _ADVICE)
            except QueryTimeoutError:
                raise RejectError(f"the download took more than {TIMEOUT_S:g} s; {_ADVICE}") from None

        first_day = datetime.fromtimestamp(span[0], load_zone(snapshot.timezone)).date()
        return Download(file, f"{make_file_stem(stream)}-{first_day}.{suffix}", _MEDIA_TYPES[suffix])

    @contextmanager
    def _take_turn(self, user: str) -> Iterator[None]:
        with self._lock:
            if user in self._busy_users:
                raise RetryError("your previous download is still being written; try again when it has arrived")
            self._busy_users.add(user)
        try:
            yield
        finally:
            self._busy_users.remove(user)

    def _choose_devices(
        self, snapshot: InternalSnapshot, stream: str, selector: Selector, visible: frozenset[str] | None
    ) -> list[str]:
        fleet = self._fleet_reader.read(snapshot, visible)
        tables = _list_tables(snapshot, stream)
        senders = {device for table in tables for device in snapshot.distinct_values(table, "device")}
        devices = sorted(device for device in senders if fleet.is_selected(selector, device))
        if not devices:
            rows = "readings" if stream == READINGS else "rows in that stream"
            raise RejectError(f"there is nothing to download: none of the chosen devices has {rows}")
        return devices


def _list_tables(snapshot: InternalSnapshot, stream: str) -> list[str]:
    if stream == READINGS:
        return [READINGS, READINGS_TEXT]
    # A job may have computed a device's row from those of other devices.
    job_tables = {entry.name for entry in snapshot.catalog}
    return list_streams(snapshot, {stream} - job_tables)


def _build_sql(snapshot: InternalSnapshot, stream: str, devices: Sequence[str], span: tuple[int, int]) -> str:
    start, end = map(format_time, span)
    where = f"WHERE device IN ({', '.join(map(quote_literal, devices))}) AND ts >= {start} AND ts < {end}"
    if stream == READINGS:
        return f"""SELECT ts, device, name, value, NULL::VARCHAR AS text FROM {READINGS} {where}
            UNION ALL SELECT ts, device, name, NULL, value FROM {READINGS_TEXT} {where}
            ORDER BY ts, device, name"""  # noqa: S608 - quoted

    # Customers may share a stream, and the columns that only others fill would tell what those measure.
    provenance = {column.name for column in snapshot.columns(READINGS)} - {"name", "value"}
    own_names = [column.name for column in snapshot.columns(stream) if column.name not in provenance]
    columns = [quote_identifier(name) for name in ("ts", "device", *own_names)]
    rows = f"FROM {quote_identifier(stream)} {where}"
    counts_sql = f"SELECT [{', '.join(f'count({column})' for column in columns)}] AS counts {rows}"
    (result,) = query_rows(snapshot, counts_sql)
    filled = [column for column, count in zip(columns, result["counts"], strict=True) if count]
    return f"SELECT {', '.join(filled or columns[:2])} {rows} ORDER BY ts, device"
