"""Measure how fast the rows of an export arise, so that the throttle of an MQTT broker lets a busy site keep up.

Limits: a table without a time column has no rate.
"""

import logging

from edgewater.errors import RejectError
from edgewater_server.alarms.definition.config_types import Receiver, ResultExport
from edgewater_server.alarms.receivers.mqtt_throttle import RecentRate
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.row_regions import region_condition
from lake.transaction_log.invalidations import find_time_axis
from lake.transaction_log.regions import Span

from .export_source import open_source

_log = logging.getLogger("edgewater.alarms")

_HOUR_S = 3600
_RECOUNT_US = 60_000_000


class RecentRateMeter:
    """Counts the rows of the last hour that one export selects, at most once a minute."""

    def __init__(self, result: ResultExport) -> None:
        self._result = result
        self._rows = 0
        self._counted_us: int | None = None

    def measure(self, snapshot: InternalSnapshot, receiver: Receiver, now_us: int) -> RecentRate | None:
        """Return None if the receiver's rate does not depend on the rows."""
        if receiver.kind != "mqtt" or receiver.per_second:
            return None

        if self._counted_us is None or abs(now_us - self._counted_us) >= _RECOUNT_US:
            self._counted_us = now_us
            try:
                self._rows = self._count(snapshot, now_us)
            except RejectError as error:
                _log.warning("the rate of the export of %s stays as it was: %s", self._result.table, error)
        return RecentRate((self._result, receiver.places), self._rows / _HOUR_S)

    def _count(self, snapshot: InternalSnapshot, now_us: int) -> int:
        source = open_source(snapshot, self._result.table)
        time = find_time_axis(source.columns)
        if time is None:
            return 0

        is_date = any(column.name == time and column.type == "date" for column in source.columns)
        last_hour = region_condition((Span(now_us - _HOUR_S * 1_000_000, now_us + 1),), time, None, is_date=is_date)
        # The line break ends a comment that the user's condition may have.
        sql = f"SELECT count(*) FROM {source.sql} edgewater_row WHERE ({last_hour}) AND ({self._result.where}\n)"  # noqa: S608 - trusted
        rows: int = source.snapshot.query(sql).arrow()[0][0].as_py()
        return rows
