"""Add to a Table's file what its page shows beside the values: the devices' names, the units, and the marks."""

from collections.abc import Sequence

import pyarrow as pa

from edgewater.text.numbers import format_exact

from .fleet import Fleet
from .table_query import Limits, TableQuery, to_number
from .urgency import compare_with_limits


class TableLabels:
    """The labels, units and limits for the file of `query`. Devices without rows have no say in its headers."""

    def __init__(self, fleet: Fleet, stream: str, columns: Sequence[str], query: TableQuery) -> None:
        self._fleet = fleet
        self._limits = query.limits
        self._shared_units: dict[str, str] = {}
        for column in columns:
            units = {fleet.get_unit(device, column, stream) for device in query.row_counts}
            if len(units) == 1 and column.lower() not in ("ts", "device"):
                self._shared_units[column] = units.pop()

    def annotate(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the rows with units in their headers, a column `label`, and `beyond_limits` if there are limits."""
        names = batch.schema.names
        headers = []
        for name in names:
            unit = self._shared_units.get(name)
            header = f"{name} ({unit})"
            headers.append(header if unit and header not in names else name)

        devices = batch["device"].to_pylist()
        annotated = _append_texts(batch.rename_columns(headers), "label", [*map(self._fleet.get_label, devices)])
        if not self._limits:
            return annotated
        return _append_texts(annotated, "beyond_limits", self._list_marks(batch, devices))

    def _list_marks(self, batch: pa.RecordBatch, devices: Sequence[str]) -> list[str | None]:
        marks: list[list[str]] = [[] for _ in devices]
        for column, limits in self._limits.items():
            for row_marks, device, value in zip(marks, devices, batch[column].to_pylist(), strict=True):
                if excess := describe_excess(to_number(value), limits.get(device, (None, None))):
                    row_marks.append(f"{column} {excess}")
        return ["; ".join(row_marks) or None for row_marks in marks]


def describe_excess(value: float | None, limits: Limits) -> str | None:
    """Return which limit a value is beyond, as in `above 8`, or None."""
    low, high = limits
    match compare_with_limits(value, low, high):
        case "low" if low is not None:
            return f"below {format_exact(low)}"
        case "high" if high is not None:
            return f"above {format_exact(high)}"
    return None


def _append_texts(batch: pa.RecordBatch, header: str, texts: Sequence[str | None]) -> pa.RecordBatch:
    """Return the rows with one more column, whose header gets a prefix if the Table has such a column itself."""
    while header in map(str.lower, batch.schema.names):
        header = f"device_{header}"
    return batch.append_column(header, pa.array(texts, pa.string()))
