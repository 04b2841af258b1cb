"""Summarize the rows of a `RowSource` for a preview, in bounded memory."""

from __future__ import annotations

from dataclasses import dataclass, field

from edgewater import limits
from edgewater.file_formats.plan import DeviceReadings, FileBatch, FilePosition, Plan, RejectedRow
from edgewater.file_formats.reading.row_source import RowSource
from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns

from .plan_description import format_timestamp

_NAMES_MAX = 10_000
_NAMES_SHOWN = 20
_REJECTED_SHOWN = 5
_EXAMPLES_SHOWN = 5


@dataclass(slots=True)
class SourceSummary:
    """The counts and the period of all batches, with their first devices, readings and rejected rows.

    Attributes:
        examples: The first device, time and value of each reading's name.
    """

    rows: int = 0
    readings: int = 0
    first_us: int = limits.TIME_US_MAX
    last_us: int = limits.TIME_US_MIN
    devices: dict[str | None, None] = field(default_factory=dict)
    examples: dict[str, tuple[str | None, int, float | str]] = field(default_factory=dict)
    rejected_count: int = 0
    rejected: list[RejectedRow] = field(default_factory=list)

    def add(self, batch: FileBatch) -> None:
        self.rows += batch.rows
        self.rejected_count += len(batch.rejected)
        self.rejected += batch.rejected[: _REJECTED_SHOWN - len(self.rejected)]
        for part in (*batch.numbers, *batch.texts):
            self._add_readings(part)

    def _add_readings(self, part: DeviceReadings) -> None:
        self.readings += len(part.ts_us)
        self.first_us = min(self.first_us, *part.ts_us)
        self.last_us = max(self.last_us, *part.ts_us)
        if len(self.devices) < _NAMES_MAX:
            self.devices[part.device] = None
        index = 0
        # Codes are numbered in the order of their first rows.
        for code, name in enumerate(part.names):
            if name not in self.examples and len(self.examples) < _NAMES_MAX:
                index = part.codes.index(code, index)
                value = part.values[index]
                self.examples[name] = (part.device, part.ts_us[index], value[:200] if isinstance(value, str) else value)

    def describe(self, kind: str, default_device: str) -> list[str]:
        """Return the lines of a preview. `kind` says what was read."""
        devices = [device or default_device for device in self.devices]
        lines = [
            f"source    {kind}; {count_of(self.rows, 'row')}, {count_of(self.readings, 'reading')}",
            f"time      {format_timestamp(self.first_us)} to {format_timestamp(self.last_us)} UTC",
            f"devices   {_list_names(devices)}",
            f"readings  {_list_names([*self.examples])}",
        ]
        lines += [f"rejected  line {row.row}: {row.reason}" for row in self.rejected]
        if self.rejected_count > len(self.rejected):
            lines.append(f"rejected  {self.rejected_count - len(self.rejected):,} more; all become dead letters")
        return lines

    def format_examples(self, default_device: str) -> list[str]:
        """Return a table with the first row of each of the first readings."""
        table = [["device", "ts", "name", "value"]]
        for name, (device, ts_us, value) in [*self.examples.items()][:_EXAMPLES_SHOWN]:
            text = value if isinstance(value, str) else f"{value:.15g}"
            table.append([device or default_device, format_timestamp(ts_us), name, text])
        return [f"  {line}" for line in align_columns(table)]


def summarize_source(source: RowSource, plan: Plan) -> SourceSummary:
    """Read all rows. Raise StopError if an import would be refused."""
    summary = SourceSummary()
    for batch in source.read_batches(plan, FilePosition()):
        summary.add(batch)
    return summary


def _list_names(names: list[str]) -> str:
    shown = ", ".join(names[:_NAMES_SHOWN])
    if len(names) <= _NAMES_SHOWN:
        return shown
    return f"{shown} and {'at least ' if len(names) >= _NAMES_MAX else ''}{len(names) - _NAMES_SHOWN:,} more"
