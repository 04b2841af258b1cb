"""Add to a Table's file what its page shows beside the values: the devices' names, and the columns' units."""

from __future__ import annotations

from collections.abc import Collection, Sequence

import pyarrow as pa

from .fleet import Fleet

__all__ = ["TableLabels"]


class TableLabels:
    """The labels and units for a file that has rows of `devices`. Devices without rows have no say in its units."""

    def __init__(self, fleet: Fleet, stream: str, columns: Sequence[str], devices: Collection[str]) -> None:
        self._fleet = fleet
        self._shared_units: dict[str, str] = {}
        for column in columns:
            units = {fleet.get_unit(device, column, stream) for device in devices}
            if len(units) == 1 and column.lower() not in ("ts", "device"):
                self._shared_units[column] = units.pop()

    def annotate(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        """Return the rows with units in their headers, and with a last column `label`. The headers stay unique."""
        names = batch.schema.names
        headers = []
        for name in names:
            unit = self._shared_units.get(name)
            header = f"{name} ({unit})"
            headers.append(header if unit and header not in names else name)

        label_header = "label"
        while label_header in map(str.lower, headers):
            label_header = f"device_{label_header}"

        labels = pa.array(map(self._fleet.get_label, batch["device"].to_pylist()), pa.string())
        return batch.rename_columns(headers).append_column(label_header, labels)
