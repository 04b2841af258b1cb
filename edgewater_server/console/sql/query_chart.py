"""Turn a query result that has a time column and numeric columns into line charts.

Each numeric column becomes a plot, with one line for each combination of values in the string columns. A date
is drawn at its midnight in the page's zone, and a time without a zone where that zone's clocks show it.

Limits: the first `rows_max` rows, PLOTS_MAX plots, and LINES_MAX lines per plot.
"""

from __future__ import annotations

import math
from typing import Any

import pyarrow as pa

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.system.zone_offsets import ZoneOffsets
from edgewater.system.zone_rules import load_zone
from lake.output.output_formats import is_number

__all__ = ["ROWS_MAX", "QueryChart"]

ROWS_MAX = 2000
PLOTS_MAX = 6
LINES_MAX = 12
_KEY_CHARACTERS_MAX = 200
_PROVENANCE_COLUMNS = {"epoch", "seq", "row"}
"""Numeric columns that say where a row came from. They are not measurements, so they are not plotted."""


class QueryChart:
    """Builds the chart of a query result incrementally, batch by batch."""

    def __init__(self, schema: pa.Schema, rows_max: int, page_timezone: str) -> None:
        times = [
            index
            for index, field in enumerate(schema)
            if pa.types.is_timestamp(field.type) or pa.types.is_date(field.type)
        ]
        numbers = [
            index
            for index, field in enumerate(schema)
            if is_number(field.type) and field.name not in _PROVENANCE_COLUMNS
        ]
        self._texts = [index for index, field in enumerate(schema) if _is_text(field.type)]
        self._time = times[0] if times else None
        self._numbers = {index: schema.field(index).name for index in numbers[:PLOTS_MAX]}
        self._lines: dict[int, dict[str, list[tuple[float, float]]]] = {index: {} for index in self._numbers}
        self._left_out: set[str] = set()
        self._rows = 0
        self._rows_max = rows_max
        self._offsets = ZoneOffsets(load_zone(page_timezone))

    def add(self, batch: pa.RecordBatch) -> None:
        """Add a batch of rows, up to `rows_max` in total."""
        if self._time is None or not self._numbers or self._rows >= self._rows_max:
            return
        batch = batch.slice(0, self._rows_max - self._rows)
        self._rows += batch.num_rows
        column = batch.column(self._time)
        zone = column.type.tz if pa.types.is_timestamp(column.type) else None
        times_us = column.cast(pa.timestamp("us", zone), safe=False).cast(pa.int64()).to_pylist()
        texts = [batch.column(index).to_pylist() for index in self._texts]
        numbers = {index: batch.column(index).to_pylist() for index in self._numbers}
        for row, us in enumerate(times_us):
            if us is None or not TIME_US_MIN <= us <= TIME_US_MAX:
                continue
            # Of a repeated time this takes the first. A skipped midnight moves forward, and so stays on its day.
            offset_us = 0 if zone else self._offsets.compute(us, fold=0)
            key = " ".join(text[row] or "" for text in texts)[:_KEY_CHARACTERS_MAX]
            for index, values in numbers.items():
                lines = self._lines[index]
                value = values[row]
                if value is None or not math.isfinite(value):
                    continue
                if key not in lines and len(lines) == LINES_MAX:
                    self._left_out.add(key)
                    continue
                lines.setdefault(key, []).append(((us - offset_us) / 1e6, float(value)))

    def to_dict(self) -> dict[str, Any]:
        """Return the `plots` (empty if there is nothing to draw), the number of rows used and of lines left out."""
        plots = [
            {
                "name": name,
                "lines": [{"name": key, "points": sorted(points)} for key, points in self._lines[index].items()],
            }
            for index, name in self._numbers.items()
            if any(len(points) > 1 for points in self._lines[index].values())
        ]
        return {"plots": plots, "rows": self._rows, "left_out": len(self._left_out)}


def _is_text(kind: pa.DataType) -> bool:
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind))
