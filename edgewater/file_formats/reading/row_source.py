"""The protocol for sources of rows that infer nothing: files that a mapping decodes, and SQL queries.

`stream_jobs.ingest.mappings.history` and `lake.file_tables.file_rows` implement it. A device has neither.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats.plan import (
    DeviceReadings,
    FileBatch,
    FilePosition,
    Plan,
    RejectedRow,
    TableFormat,
    TimePlan,
)

_BATCH_BYTES = 2 * limits.MIB
_READING_BYTES = 20


class RowSource(Protocol):
    """Reads rows in place of `read_batches()`. The devices in its batches are valid names, which are used unchanged."""

    def read_batches(self, plan: Plan, after: FilePosition, /) -> Iterator[FileBatch]:
        """Yield the readings after a position. Raise StopError if the input cannot be read."""

    def list_notes(self) -> list[str]:
        """Return what the user should know about the rows that were read."""


def build_source_plan(source: str, table: TableFormat, *, names_devices: bool = True) -> Plan:
    """Return the plan that an import stores for a source, which has no columns."""
    device_index = 0 if names_devices else None
    return Plan(source=source, table=table, time=TimePlan(indexes=()), columns=(), device_index=device_index)


def require_readings(batches: Iterable[FileBatch], advice: str) -> Iterator[FileBatch]:
    """Yield the batches, and then raise StopError if none had a reading."""
    has_readings = False
    reason = ""
    for batch in batches:
        has_readings = has_readings or bool(batch.numbers or batch.texts)
        if batch.rejected and not reason:
            reason = f" (line {batch.rejected[0].row}: {batch.rejected[0].reason})"
        yield batch
    if not has_readings:
        raise StopError(f"it gives no readings{reason}; {advice}")


class _Columns(NamedTuple):
    times: array[int]
    codes: array[int]
    values: Any
    code_by_name: dict[str, int]


class BatchBuilder:
    """Collects readings one at a time. The caller counts `rows`, and calls `flush()` when the batch is full."""

    def __init__(self) -> None:
        self.rows = 0
        self._bytes = 0
        self._numbers: dict[str | None, _Columns] = {}
        self._texts: dict[str | None, _Columns] = {}
        self._rejected: list[RejectedRow] = []

    @property
    def is_full(self) -> bool:
        return self._bytes >= _BATCH_BYTES

    def add(self, device: str | None, ts_us: int, name: str, value: float | str) -> None:
        is_text = isinstance(value, str)
        by_device = self._texts if is_text else self._numbers
        columns = by_device.get(device)
        if columns is None:
            columns = by_device[device] = _Columns(array("q"), array("i"), [] if is_text else array("d"), {})
        columns.times.append(ts_us)
        columns.codes.append(columns.code_by_name.setdefault(name, len(columns.code_by_name)))
        columns.values.append(value)
        self._bytes += _READING_BYTES
        if isinstance(value, str):
            self._bytes += len(value)

    def reject(self, line: int, text: str, reason: str) -> None:
        self._rejected.append(RejectedRow(line, text, reason))
        self._bytes += len(text) + len(reason)

    def flush(self, line: int) -> FileBatch:
        """Return the batch, which ends after `line`, and start the next."""
        position = FilePosition(row=line, line=line)
        batch = FileBatch(_to_readings(self._numbers), _to_readings(self._texts), self._rejected, self.rows, position)
        self.rows = 0
        self._bytes = 0
        self._numbers = {}
        self._texts = {}
        self._rejected = []
        return batch


def _to_readings(by_device: dict[str | None, _Columns]) -> list[DeviceReadings]:
    return [
        DeviceReadings(device, columns.times, tuple(columns.code_by_name), columns.codes, columns.values)
        for device, columns in by_device.items()
    ]
