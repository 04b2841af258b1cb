"""Look up the readings that no import sent, so that an import does not send them again.

Limits: results grow with the request, however many readings the devices have sent in between.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from edgewater.protocol.imported_rows import RowKey, SeriesKey, build_row_keys
from edgewater.protocol.streams import IMPORTED

if TYPE_CHECKING:
    from lake.commits import Commits

_SERIES_SQL = """SELECT unnest(from_json(?,
    '[{"device": "VARCHAR", "name": "VARCHAR", "times": "BIGINT[]"}]'), recursive := true)"""
_COUNT_SQL = """SELECT device, name, count(*) FROM stored JOIN requested USING (device, name)
    WHERE ts_us BETWEEN times[1] AND times[2] GROUP BY ALL"""
_READ_SQL = """SELECT device, name, list(ts_us), list(value) FROM stored
    SEMI JOIN (SELECT device, name, unnest(times) AS ts_us FROM requested) USING (device, name, ts_us) GROUP BY ALL"""


class LakeLiveReadings:
    """Implements `LiveReadings`, which describes the methods."""

    def __init__(self, lake: Commits) -> None:
        self._lake = lake

    def read_cutoff(self, table: str) -> int:
        return self._lake.snapshot(held=False).progress.read_retention(table).cutoff

    def count_live(self, table: str, periods: Mapping[SeriesKey, tuple[int, int]]) -> dict[SeriesKey, int]:
        counts = self._query(table, periods, _COUNT_SQL, is_imported=False)
        return {(device, name): count for device, name, count in counts}

    def read_live(self, table: str, times: Mapping[SeriesKey, Sequence[int]]) -> dict[SeriesKey, Counter[RowKey]]:
        return self._read_keys(table, times, is_imported=False)

    def _read_keys(
        self, table: str, times: Mapping[SeriesKey, Sequence[int]], *, is_imported: bool
    ) -> dict[SeriesKey, Counter[RowKey]]:
        return {
            (device, name): Counter(build_row_keys([name] * len(values), stored_times, values))
            for device, name, stored_times, values in self._query(table, times, _READ_SQL, is_imported=is_imported)
        }

    def _query(
        self, table: str, times: Mapping[SeriesKey, Sequence[int]], sql: str, *, is_imported: bool
    ) -> list[tuple[Any, ...]]:
        """Run a query on `requested`, which has `times`, and on `stored`, which has at least the readings at those."""
        comparison = "=" if is_imported else "IS DISTINCT FROM"
        snapshot = self._lake.snapshot(merged=False)
        devices = [device for device, _ in times]
        first_us = min(map(min, times.values()))
        last_us = max(map(max, times.values()))

        stored = (
            f"SELECT device, name, epoch_us(ts) AS ts_us, value FROM {table} WHERE device BETWEEN ? AND ? "  # noqa: S608 - constants
            f"AND ts BETWEEN make_timestamptz({first_us}) AND make_timestamptz({last_us}) "
            f"AND function {comparison} '{IMPORTED}'"
        )
        requested = [{"device": device, "name": name, "times": [*ts]} for (device, name), ts in times.items()]
        parameters = [min(devices), max(devices), json.dumps(requested)]

        result = snapshot.query(f"WITH stored AS ({stored}), requested AS ({_SERIES_SQL}) {sql}", parameters).arrow()
        return list(zip(*(column.to_pylist() for column in result.columns), strict=True))
