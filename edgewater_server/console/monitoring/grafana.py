"""Build responses for Grafana's Infinity data source: JSON lists of rows, with times in Unix milliseconds.

A dashboard's panels send their queries one after another while new rows arrive. Queries with the same `refresh` id read
the same snapshot, so the panels agree.

Limits: SNAPSHOTS_MAX snapshots are cached for SNAPSHOT_TTL_S. A chart has at most DEVICES_MAX devices, and a query
result RESULT_BYTES_MAX (in memory, before JSON encoding) and JSON_CHARACTERS_MAX. The limits of the console's own
pages also apply.
"""

import io
import itertools
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from edgewater.errors import LimitError, RejectError

if TYPE_CHECKING:
    import pyarrow as pa

    from edgewater_server.console.device_list import ListedDevice
    from lake.snapshots.internal_snapshot import InternalSnapshot

    from .overview import Overview

SNAPSHOT_TTL_S = 30.0
SNAPSHOTS_MAX = 16
DEVICES_MAX = 20
RESULT_BYTES_MAX = 10_000_000
JSON_CHARACTERS_MAX = 50_000_000
_FEWER_ROWS = "select fewer rows: aggregate them, or add a LIMIT"
_GAP_FACTOR = 3
"""Values more than this many median intervals apart are drawn with a gap, as in the console's charts."""


class RefreshSnapshots:
    """Caches one snapshot for each dashboard refresh id. It is thread-safe."""

    def __init__(self, newest: Callable[[], InternalSnapshot]) -> None:
        self._newest = newest
        self._snapshots: OrderedDict[str, tuple[float, InternalSnapshot]] = OrderedDict()
        self._lock = threading.Lock()

    def get_snapshot(self, refresh: str) -> InternalSnapshot:
        """Return the snapshot that was the latest when `refresh` was first seen. For an empty id, return the latest."""
        if not refresh:
            return self._newest()
        with self._lock:
            now_s = time.monotonic()
            while self._snapshots and next(iter(self._snapshots.values()))[0] <= now_s - SNAPSHOT_TTL_S:
                self._snapshots.popitem(last=False)
            if refresh not in self._snapshots:
                self._snapshots[refresh] = now_s, self._newest()
                if len(self._snapshots) > SNAPSHOTS_MAX:
                    self._snapshots.popitem(last=False)
            return self._snapshots[refresh][1]


def build_chart_rows(
    snapshot: InternalSnapshot, devices: Sequence[str], start_s: float, end_s: float, points: int, names: Sequence[str]
) -> list[dict[str, Any]]:
    """Return the chart points of the devices in time order. A row without values marks the start of each gap."""
    from edgewater_server.console.device_data.device_history import query_series

    if not devices:
        raise RejectError("the parameter device= is missing")
    if len(devices) > DEVICES_MAX:
        raise LimitError("devices of one chart", len(devices), DEVICES_MAX, "choose fewer")
    rows = [
        {"time": at * 1000, "device": device, "name": reading["name"], **values}
        for device in devices
        for chart in [query_series(snapshot, device, start_s, end_s, points, names)]
        for reading in chart["readings"]
        for at, values in _iter_points(reading, chart["step"])
    ]
    return sorted(rows, key=lambda row: row["time"])


def _iter_points(reading: Mapping[str, Any], step: int) -> Iterator[tuple[int, dict[str, Any]]]:
    at = reading["at"]
    intervals = sorted(after - before for before, after in itertools.pairwise(at))
    median_interval = intervals[len(intervals) // 2] if intervals else step
    for index, start in enumerate(at):
        count = reading["count"][index]
        total = reading["sum"][index]
        mean = None if total is None else total / count
        yield start, {"mean": mean, "min": reading["min"][index], "max": reading["max"][index], "count": count}
        if index + 1 < len(at) and at[index + 1] - start > _GAP_FACTOR * median_interval:
            yield start + step, {"mean": None, "min": None, "max": None, "count": 0}


def query_as_json(snapshot: InternalSnapshot, sql: str) -> str:
    """Run a SELECT and return its rows as JSON. Raise RejectError if it is not allowed or the result is too large."""
    import pyarrow as pa

    from edgewater_server.console.sql.query_api import stream_query
    from lake.output.output_formats import write_json
    from lake.query.batch_sizes import split_for_text

    lines = _LimitedText()
    with stream_query(snapshot, sql) as result:
        schema = pa.schema(
            [field.with_type(pa.float64()) if pa.types.is_decimal(field.type) else field for field in result.schema]
        )
        write_json(schema, _normalize_floats(split_for_text(result), schema), lines)
    return "[" + lines.getvalue().rstrip().replace("\n", ",") + "]"


class _LimitedText(io.StringIO):
    """Holds the JSON of a result, which can be far larger than the result because each row repeats the names."""

    def write(self, text: str) -> int:
        size = self.tell() + len(text)
        if size > JSON_CHARACTERS_MAX:
            raise LimitError("the result's size as JSON", size, JSON_CHARACTERS_MAX, _FEWER_ROWS)
        return super().write(text)


def _normalize_floats(batches: Iterable[pa.RecordBatch], schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    """Replace NaN and infinities with null, because Infinity cannot mix numbers and strings in one column."""
    import pyarrow as pa
    import pyarrow.compute as pc

    size = 0
    for batch in batches:
        size += batch.nbytes
        if size > RESULT_BYTES_MAX:
            raise LimitError("the result's size in bytes", size, RESULT_BYTES_MAX, _FEWER_ROWS)
        columns = []
        for column, field in zip(batch.columns, schema, strict=True):
            if pa.types.is_floating(field.type):
                number = column.cast(field.type)
                columns.append(pc.if_else(pc.is_finite(number), number, pa.scalar(None, field.type)))
            else:
                columns.append(column)
        yield pa.RecordBatch.from_arrays(columns, schema=schema)


def build_device_rows(devices: Iterable[ListedDevice]) -> list[dict[str, Any]]:
    """Convert the device list of `edgewater devices` into rows."""
    return [
        {
            "device": device["device"],
            "seen": None if device["seen_at"] is None else round(device["seen_at"] * 1000),
            "rows": device["rows"],
            "silent": device["silent"],
            "trouble": device["trouble"],
        }
        for device in devices
    ]


def list_reading_names(devices: Iterable[ListedDevice], selected: Sequence[str]) -> list[dict[str, str]]:
    """Return the reading names of the `selected` devices, or of all devices if none is selected."""
    names = {name for device in devices if not selected or device["device"] in selected for name in device["readings"]}
    return [{"name": name} for name in sorted(names)]


def build_status_rows(overview: Overview) -> list[dict[str, Any]]:
    """Return the key numbers of the overview page as a single row."""
    flow = overview["lake"]
    devices = overview["devices"]
    return [
        {
            "problems": len(overview["needs"]),
            "devices": devices["known"],
            "silent": devices["silent"],
            "into_log": overview["log"]["rows_per_s"],
            "into_lake": flow["rows_per_s"],
            "behind": flow["behind"],
            "fresh_s": flow["fresh_s"],
            "dead_letters": flow["dead_letters"],
        }
    ]


def build_problem_rows(overview: Overview) -> list[dict[str, Any]]:
    """Return the current problems, worst first. `since` is null for those that existed when the console started."""
    return [
        {
            "level": problem["level"],
            "title": problem["title"],
            "text": problem["text"],
            "since": None if problem["since"] is None else round(problem["since"] * 1000),
        }
        for problem in overview["needs"]
    ]
