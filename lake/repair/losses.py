"""Describe what a lake loses with a file. The table `edgewater_losses` has a row for each file that was given up."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from typing import Any

import pyarrow as pa

from edgewater.protocol.time_units import datetime_to_us
from edgewater.text.plurals import count_of
from lake.damage.data_files import DeltaEntry
from lake.damage.table_checks import abbreviate_names
from lake.tables.row_regions import format_time
from lake.transaction_log.invalidations import find_device_column, find_time_axis
from lake.transaction_log.records import Column
from lake.transaction_log.regions import AFTER_ALL, BEFORE_ALL, EVERYTHING, Span

LOSSES = "edgewater_losses"

_TIMESTAMP = pa.timestamp("us", tz="UTC")
_SCHEMA = pa.schema(
    [
        ("repaired_at", _TIMESTAMP),
        ("file", pa.string()),
        ("problem", pa.string()),
        ("table_name", pa.string()),
        ("row_count", pa.int64()),
        ("first_ts", _TIMESTAMP),
        ("last_ts", _TIMESTAMP),
        ("first_device", pa.string()),
        ("last_device", pa.string()),
        ("devices", pa.string()),
        ("recovered_count", pa.int64()),
    ]
)


@dataclass(frozen=True, slots=True)
class Loss:
    """A file that cannot be recovered. For a data file, the other attributes describe its rows, as far as is known.

    The names of their devices sort from `first_device` to `last_device`. `devices` lists them, or is empty.
    `recovered_count` of the `row_count` rows were found in older files.
    """

    path: str
    problem: str
    table: str = ""
    size: int = 0
    row_count: int | None = None
    times: Span = EVERYTHING[0]
    first_device: str | None = None
    last_device: str | None = None
    devices: tuple[str, ...] = ()
    recovered_count: int = 0

    def __str__(self) -> str:
        text = f"{self.path} {self.problem}"
        if not self.table:
            return text

        rows = "an unknown number of rows" if self.row_count is None else count_of(self.row_count, "row")
        text += f": {rows} of {self.table}"
        if self.times != EVERYTHING[0]:
            text += f" from {format_time(self.times.start)} to {format_time(self.times.end)}"
        if self.devices:
            text += f", of {abbreviate_names(self.devices)}"
        elif self.first_device is not None:
            text += f", of devices from {self.first_device} to {self.last_device}"
        return text


def describe_data_file(path: str, problem: str, columns: Sequence[Column], entry: DeltaEntry | None) -> Loss:
    """Return the loss of a data file according to its Delta statistics. The damaged file itself is not trusted."""
    table = path.split("/")[1]
    if entry is None or not entry["num_records"]:
        return Loss(path, problem, table)

    times = EVERYTHING[0]
    if time_bounds := _get_bounds(entry, find_time_axis(columns)):
        times = Span(_to_microseconds(time_bounds[0]), _to_microseconds(time_bounds[1]) + 1).clamp()
    first, last = _get_bounds(entry, find_device_column(columns)) or (None, None)
    devices = (first,) if first is not None and first == last else ()
    return Loss(path, problem, table, entry["size_bytes"], entry["num_records"], times, first, last, devices)


def _get_bounds(entry: DeltaEntry, column: str | None) -> tuple[Any, Any] | None:
    """Return the lowest and highest value of a column, or None unless they cover every row."""
    bounds = entry.get(f"min.{column}"), entry.get(f"max.{column}")
    return None if None in bounds or entry.get(f"null_count.{column}") != 0 else bounds


def _to_microseconds(bound: date) -> int:
    moment = bound if isinstance(bound, datetime) else datetime.combine(bound, time())
    return datetime_to_us(moment if moment.tzinfo else moment.replace(tzinfo=UTC))


def build_loss_rows(losses: Iterable[Loss], now_us: int) -> pa.Table:
    """Return the rows for the table `LOSSES`."""
    rows = [
        {
            "repaired_at": now_us,
            "file": loss.path,
            "problem": loss.problem,
            "table_name": loss.table or None,
            "row_count": loss.row_count,
            "first_ts": loss.times.start if loss.times.start > BEFORE_ALL else None,
            "last_ts": loss.times.end - 1 if loss.times.end < AFTER_ALL else None,
            "first_device": loss.first_device,
            "last_device": loss.last_device,
            "devices": ",".join(loss.devices) or None,
            "recovered_count": loss.recovered_count,
        }
        for loss in losses
    ]
    return pa.Table.from_pylist(rows, _SCHEMA)
