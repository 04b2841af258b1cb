"""Write the readings of some devices, or their rows in a stream, as CSV or a workbook. The user gives no SQL.

Guarantees: a device or a stream that the user may not see is refused like one that does not exist. A file whose
period has lost rows to retention says so in its name.
Limits: those of `query_api.py` and `excel_download.py`, and one download at a time for each user.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.streams import READINGS
from edgewater.system.zone_rules import load_zone
from edgewater_server.console.busy_error import BusyError
from edgewater_server.console.dashboards.document import Dashboard
from edgewater_server.console.dashboards.files import make_file_stem
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.view import parse_view
from edgewater_server.console.sql.download_file import CSV_MEDIA_TYPE, Download
from edgewater_server.console.sql.excel_download import MEDIA_TYPE, query_to_excel
from edgewater_server.console.sql.query_api import SQL_CHARACTERS_MAX, TIMEOUT_S, query_to_csv
from lake.devices.selector import Selector
from lake.internal_snapshot import InternalSnapshot
from lake.query.errors import QueryTimeoutError

from .device_history import round_range
from .download_queries import DownloadRange, build_readings_query, build_stream_query
from .stored_devices import list_devices_with_readings
from .stream_columns import list_streams

__all__ = ["ReadingDownloads"]

_ADVICE = "choose a shorter period or fewer devices"
_DEFAULTS = Dashboard(version=1, name="download")
_MEDIA_TYPES = {"csv": CSV_MEDIA_TYPE, "xlsx": MEDIA_TYPE}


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

        Raise RejectError if they are invalid or select too much, and BusyError if the user has another download.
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
            if stream == READINGS:
                sql, notes = build_readings_query(snapshot, DownloadRange(devices, *span))
            else:
                sql, notes = build_stream_query(snapshot, stream, DownloadRange(devices, *span))
            if len(sql) > SQL_CHARACTERS_MAX:
                raise RejectError(f"{len(devices):,} devices are too many for one download; choose a site")
            try:
                file, _ = (query_to_csv if suffix == "csv" else query_to_excel)(snapshot, sql, _ADVICE)
            except QueryTimeoutError:
                raise RejectError(f"the download took more than {TIMEOUT_S:g} s; {_ADVICE}") from None

        first_day = datetime.fromtimestamp(span[0], load_zone(snapshot.timezone)).date()
        return Download(file, f"{make_file_stem(stream)}-{first_day}", suffix, _MEDIA_TYPES[suffix], " ".join(notes))

    @contextmanager
    def _take_turn(self, user: str) -> Iterator[None]:
        with self._lock:
            if user in self._busy_users:
                raise BusyError("your previous download is still being written; try again when it has arrived")
            self._busy_users.add(user)
        try:
            yield
        finally:
            self._busy_users.remove(user)

    def _choose_devices(
        self, snapshot: InternalSnapshot, stream: str, selector: Selector, visible: frozenset[str] | None
    ) -> list[str]:
        fleet = self._fleet_reader.read(snapshot, visible)
        senders = _list_senders(snapshot, stream)
        devices = sorted(device for device in senders if fleet.is_selected(selector, device))
        if not devices:
            rows = "readings" if stream == READINGS else "rows in that stream"
            raise RejectError(f"there is nothing to download: none of the chosen devices has {rows}")
        return devices


def _list_senders(snapshot: InternalSnapshot, stream: str) -> set[str]:
    if stream == READINGS:
        return list_devices_with_readings(snapshot)
    # A job may have computed a device's row from those of other devices.
    job_tables = {entry.name for entry in snapshot.catalog}
    tables = list_streams(snapshot, {stream} - job_tables)
    return {device for table in tables for device in snapshot.distinct_values(table, "device")}
