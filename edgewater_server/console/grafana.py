"""Answers that Grafana's Infinity data source reads as they are: a JSON list of rows, times in Unix milliseconds.

A dashboard's panels ask one after the other, while rows land. Those that name the same refresh get one snapshot.
**Bounds**: SNAPSHOTS_MAX snapshots for SNAPSHOT_KEPT_S; DEVICES_MAX devices a chart, ANSWER_BYTES_MAX a question (in
memory, before it is JSON); the rest as for the console's own pages.
"""

from __future__ import annotations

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

    from lake.snapshot import Snapshot

__all__ = ["Refreshes", "answer_rows", "chart_rows", "device_rows", "figures", "problem_rows", "reading_names"]

SNAPSHOT_KEPT_S = 30.0
SNAPSHOTS_MAX = 16
DEVICES_MAX = 20
ANSWER_BYTES_MAX = 10_000_000
_APART = 3
"""Values that are further apart than so many times the usual have a gap between them, as in the console's charts."""


class Refreshes:
    """One snapshot for each refresh of a dashboard, whatever name it gives itself; threads may share it."""

    def __init__(self, newest: Callable[[], Snapshot]) -> None:
        self._newest = newest
        self._kept: OrderedDict[str, tuple[float, Snapshot]] = OrderedDict()
        self._lock = threading.Lock()

    def snapshot(self, refresh: str) -> Snapshot:
        """The newest one when this refresh asked first; without a name always the newest."""
        if not refresh:
            return self._newest()
        with self._lock:
            now_s = time.monotonic()
            while self._kept and next(iter(self._kept.values()))[0] <= now_s - SNAPSHOT_KEPT_S:
                self._kept.popitem(last=False)
            if refresh not in self._kept:
                self._kept[refresh] = now_s, self._newest()
                if len(self._kept) > SNAPSHOTS_MAX:
                    self._kept.popitem(last=False)
            return self._kept[refresh][1]


def chart_rows(
    snapshot: Snapshot, devices: Sequence[str], start_s: float, end_s: float, points: int, names: Sequence[str]
) -> list[dict[str, Any]]:
    """What the charts page draws of each device, in order of time, with a row without values where a gap begins."""
    from .device_history import series

    if not devices:
        raise RejectError("which device? Name it with device=")
    if len(devices) > DEVICES_MAX:
        raise LimitError("devices of one chart", len(devices), DEVICES_MAX, "choose fewer")
    rows = [
        {"time": at * 1000, "device": device, "name": one["name"], **values}
        for device in devices
        for found in [series(snapshot, device, start_s, end_s, points, names)]
        for one in found["readings"]
        for at, values in _values(one, found["step"])
    ]
    return sorted(rows, key=lambda row: row["time"])


def _values(one: Mapping[str, Any], step: int) -> Iterator[tuple[int, dict[str, Any]]]:
    at = one["at"]
    apart = sorted(after - before for before, after in itertools.pairwise(at))
    usual = apart[len(apart) // 2] if apart else step
    for index, begins in enumerate(at):
        count, total = one["count"][index], one["sum"][index]
        mean = None if total is None else total / count
        yield begins, {"mean": mean, "min": one["min"][index], "max": one["max"][index], "count": count}
        if index + 1 < len(at) and at[index + 1] - begins > _APART * usual:
            yield begins + step, {"mean": None, "min": None, "max": None, "count": 0}


def answer_rows(snapshot: Snapshot, sql: str) -> str:
    """The rows of a SELECT as JSON. RejectError: too many, or what the guard of questions refuses."""
    import pyarrow as pa

    from lake.query.output_formats import write_json

    from .query_api import answering

    lines = io.StringIO()
    with answering(snapshot, sql) as answer:
        schema = pa.schema(
            [field.with_type(pa.float64()) if pa.types.is_decimal(field.type) else field for field in answer.schema]
        )
        write_json(schema, _as_numbers(answer, schema), lines)
    return f"[{','.join(lines.getvalue().splitlines())}]"


def _as_numbers(batches: Iterable[pa.RecordBatch], schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    """Infinity takes a column for numbers or for text, never for both: what JSON has no number for is null."""
    import pyarrow as pa

    import lake.lazy_imports.pyarrow_compute as pc

    size = 0
    for batch in batches:
        size += batch.nbytes
        if size > ANSWER_BYTES_MAX:
            remedy = "ask for fewer rows: add up what belongs together, or say LIMIT"
            raise LimitError("the answer's size in bytes", size, ANSWER_BYTES_MAX, remedy)
        columns = []
        for column, field in zip(batch.columns, schema, strict=True):
            if pa.types.is_floating(field.type):
                number = column.cast(field.type)
                columns.append(pc.if_else(pc.is_finite(number), number, pa.scalar(None, field.type)))
            else:
                columns.append(column)
        yield pa.RecordBatch.from_arrays(columns, schema=schema)


def device_rows(devices: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Those of `edgewater devices`."""
    return [
        {
            "device": one["device"],
            "seen": None if one["seen_at"] is None else round(one["seen_at"] * 1000),
            "rows": one["rows"],
            "silent": one["silent"],
            "trouble": one["trouble"],
        }
        for one in devices
    ]


def reading_names(devices: Iterable[Mapping[str, Any]], chosen: Sequence[str]) -> list[dict[str, str]]:
    """What the chosen devices measure; all devices where none is chosen."""
    names = {name for one in devices if not chosen or one["device"] in chosen for name in one["readings"]}
    return [{"name": name} for name in sorted(names)]


def figures(overview: Mapping[str, Any]) -> list[dict[str, Any]]:
    """The figures of the console's first page, in one row."""
    flow, devices = overview["lake"], overview["devices"]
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


def problem_rows(overview: Mapping[str, Any]) -> list[dict[str, Any]]:
    """What needs a look, worst first; `since` is null for what was there when the console started."""
    return [
        {
            "level": one["level"],
            "title": one["title"],
            "text": one["text"],
            "since": None if one["since"] is None else round(one["since"] * 1000),
        }
        for one in overview["needs"]
    ]
