"""Turn a query result that has a time column and numeric columns into line charts.

Each numeric column becomes a plot, with one line for each combination of values in the string columns and in the
numeric keys (see `numeric_keys.py`). A date is drawn at its midnight in the page's zone, and a time without a zone
where that zone's clocks show it.

Limits: the first `rows_max` rows, PLOTS_MAX plots, and LINES_MAX lines per plot.
"""

import math
from typing import Any

import pyarrow as pa

from edgewater.limits import TIME_US_MAX, TIME_US_MIN
from edgewater.system.zone_offsets import ZoneOffsets
from edgewater.system.zone_rules import load_zone
from lake.output.output_formats import is_number

from .numeric_keys import NumberColumn, find_numeric_keys

ROWS_MAX = 2000
PLOTS_MAX = 6
LINES_MAX = 12
_NUMBER_COLUMNS_MAX = 2 * PLOTS_MAX
"""Some of them may turn out to be keys."""
_KEY_CHARACTERS_MAX = 200
_PROVENANCE_COLUMNS = {"epoch", "seq", "row"}
"""Numeric columns that say where a row came from. They are not measurements, so they are not plotted."""


class QueryChart:
    """Collects the rows of a query result batch by batch, and builds its chart."""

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
        self._numbers = {index: NumberColumn(schema.field(index).name, []) for index in numbers[:_NUMBER_COLUMNS_MAX]}
        self._times_s: list[float] = []
        self._labels: list[str] = []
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
        rows = [row for row, us in enumerate(times_us) if us is not None and TIME_US_MIN <= us <= TIME_US_MAX]
        texts = [batch.column(index).to_pylist() for index in self._texts]
        for row in rows:
            # Of a repeated time this takes the first. A skipped midnight moves forward, and so stays on its day.
            offset_us = 0 if zone else self._offsets.compute(times_us[row], fold=0)
            self._times_s.append((times_us[row] - offset_us) / 1e6)
            self._labels.append(" ".join(text[row] or "" for text in texts)[:_KEY_CHARACTERS_MAX])

        for index, numbers in self._numbers.items():
            values = batch.column(index).to_pylist()
            numbers.values.extend(values[row] for row in rows)

    def to_dict(self) -> dict[str, Any]:
        """Return the `plots` (empty if there is nothing to draw), the number of rows used and of lines left out."""
        columns = list(self._numbers.values())
        keys = find_numeric_keys(columns, list(zip(self._times_s, self._labels, strict=True)))
        names = [_name_line(label, keys, row) for row, label in enumerate(self._labels)]

        plots = []
        left_out: set[str] = set()
        for column in [column for column in columns if column not in keys][:PLOTS_MAX]:
            points_by_name = self._group_points(column, names)
            left_out.update(list(points_by_name)[LINES_MAX:])
            drawn = list(points_by_name.items())[:LINES_MAX]
            if any(len(points) > 1 for _, points in drawn):
                lines = [{"name": name, "points": sorted(points)} for name, points in drawn]
                plots.append({"name": column.name, "lines": lines})
        return {"plots": plots, "rows": self._rows, "left_out": len(left_out)}

    def _group_points(self, column: NumberColumn, names: list[str]) -> dict[str, list[tuple[float, float]]]:
        points: dict[str, list[tuple[float, float]]] = {}
        for name, at, value in zip(names, self._times_s, column.values, strict=True):
            if value is not None and math.isfinite(value):
                points.setdefault(name, []).append((at, float(value)))
        return points


def _name_line(label: str, keys: list[NumberColumn], row: int) -> str:
    parts = [label] if label else []
    for key in keys:
        value = key.values[row]
        parts.append(f"{key.name} {'NULL' if value is None else int(value)}")
    return " ".join(parts)


def _is_text(kind: pa.DataType) -> bool:
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    return bool(pa.types.is_string(kind) or pa.types.is_large_string(kind))
