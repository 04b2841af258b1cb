"""Describe a correction of readings, and read the record of earlier ones.

The table `edgewater_corrections` has a row for each device and reading that a correction has changed. It is written in
the correction's own transaction, and erasing a device removes its rows like those of any other table. A repeat that
corrects only late rows adds a row with `is_completion`, which readers merge into that of the original correction.
"""

import glob
import math
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from fractions import Fraction
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.protocol.imported_rows import RowKey
from edgewater.protocol.time_units import datetime_to_us
from lake.query.timestamps import format_time_option

if TYPE_CHECKING:
    from lake.snapshots.internal_snapshot import InternalSnapshot

CORRECTIONS = "edgewater_corrections"

_OPEN_END_US = 1 << 62
_TIMESTAMP = pa.timestamp("us", tz="UTC")
_SCHEMA = pa.schema(
    [
        ("corrected_at", _TIMESTAMP),
        ("after_transaction", pa.int64()),
        ("device", pa.string()),
        ("name", pa.string()),
        ("first_ts", _TIMESTAMP),
        ("last_ts", _TIMESTAMP),
        ("scale", pa.string()),
        ("shift", pa.float64()),
        ("new_name", pa.string()),
        ("period_from", _TIMESTAMP),
        ("period_to", _TIMESTAMP),
        ("row_count", pa.int64()),
        ("last_received_at", _TIMESTAMP),
        ("is_completion", pa.bool_()),
    ]
)


@dataclass(frozen=True, slots=True)
class Correction:
    """Multiply each value by `scale` and then add `shift`. If there is a `new_name`, the reading gets that name."""

    scale: Fraction = Fraction(1)
    shift: float = 0.0
    new_name: str | None = None

    @property
    def changes_values(self) -> bool:
        return self.scale != 1 or self.shift != 0

    def apply(self, value: float) -> float:
        # Dividing makes a tenth of 3 exactly 0.3, which multiplying by 0.1 does not.
        return value * float(self.scale.numerator) / float(self.scale.denominator) + self.shift

    def build_sql(self, column: str) -> str:
        """Return SQL that gives the same number as `apply()`."""
        numerator, denominator = (float(number) for number in self.scale.as_integer_ratio())
        return f"({column} * '{numerator!r}'::DOUBLE / '{denominator!r}'::DOUBLE + '{self.shift!r}'::DOUBLE)"

    def format_scale(self) -> str:
        decimal = f"{float(self.scale):.15g}"
        return decimal if Fraction(decimal) == self.scale else str(self.scale)

    def describe(self) -> str:
        """Return words such as `multiplied by 0.1 and shifted by -2`."""
        steps = []
        if self.scale != 1:
            steps.append(f"multiplied by {self.format_scale()}")
        if self.shift:
            steps.append(f"shifted by {self.shift:+.15g}")
        if self.new_name is not None:
            steps.append(f"renamed to {self.new_name}")
        return " and ".join(steps)


@dataclass(frozen=True, slots=True, eq=False)
class CorrectionRecord:
    """A correction of one reading of one device, from its row at `first_ts` up to and including that at `last_ts`.

    Attributes:
        start: The start of the requested period, or None if it is open. `end` is its end, which is not included.
        row_count: The number of corrected rows in the period. It is None if an earlier release wrote the record, which
            then has no period either.
        last_received_at: The highest `received_at` of those rows.
        is_completion: Whether only the rows that an equal correction had missed were changed.
    """

    corrected_at: datetime
    device: str
    name: str
    first_ts: datetime
    last_ts: datetime
    correction: Correction
    start: datetime | None
    end: datetime | None
    row_count: int | None
    last_received_at: datetime | None
    is_completion: bool

    @property
    def names(self) -> set[str]:
        """The reading's names before and after the correction."""
        return {self.name, self.correction.new_name or self.name}

    @property
    def period_us(self) -> tuple[int, int]:
        """The requested period, or else that of the changed rows. Its end is not included."""
        if self.row_count is None:
            return datetime_to_us(self.first_ts), datetime_to_us(self.last_ts) + 1
        start_us = -_OPEN_END_US if self.start is None else datetime_to_us(self.start)
        end_us = _OPEN_END_US if self.end is None else datetime_to_us(self.end)
        return start_us, end_us

    def concerns(self, name: str, period_us: tuple[int, int]) -> bool:
        return name in self.names and self.period_us[0] < period_us[1] and period_us[0] < self.period_us[1]

    def is_repeated_by(self, name: str, correction: Correction, start: datetime | None, end: datetime | None) -> bool:
        is_equal = (self.name, self.correction, self.start, self.end) == (name, correction, start, end)
        return is_equal and self.row_count is not None

    def format_options(self) -> str:
        """Return the options for the change and the period."""
        options = []
        if self.correction.scale != 1:
            options.append(f"--scale={self.correction.format_scale()}")
        if self.correction.shift:
            options.append(f"--shift={self.correction.shift!r}")
        if self.correction.new_name is not None:
            options.append(f"--rename={shlex.quote(self.correction.new_name)}")

        for option, moment in (("--from", self.start), ("--to", self.end)):
            if moment is not None:
                options.append(f"{option}={format_time_option(moment, 'UTC')}")
        return " ".join(options)

    def format_command(self) -> str:
        """Return the command that repeats the correction."""
        selection = f"{shlex.quote(self.device)} --name={shlex.quote(glob.escape(self.name))}"
        return f"edgewater devices correct-readings {selection} {self.format_options()}"

    def overlaps(self, device: str, name: str, first_ts: datetime, last_ts: datetime) -> bool:
        return (self.device, self.name) == (device, name) and self.first_ts <= last_ts and first_ts <= self.last_ts


def encode_records(records: Iterable[CorrectionRecord], after_transaction: int) -> pa.Table:
    """Return the table's rows. The transaction that the correction has read orders them, whatever the clock says."""
    rows = [
        {
            "corrected_at": record.corrected_at,
            "after_transaction": after_transaction,
            "device": record.device,
            "name": record.name,
            "first_ts": record.first_ts,
            "last_ts": record.last_ts,
            "scale": str(record.correction.scale),
            "shift": record.correction.shift,
            "new_name": record.correction.new_name,
            "period_from": record.start,
            "period_to": record.end,
            "row_count": record.row_count,
            "last_received_at": record.last_received_at,
            "is_completion": record.is_completion,
        }
        for record in records
    ]
    return pa.Table.from_pylist(rows, _SCHEMA)


def read_records(snapshot: InternalSnapshot, devices: Iterable[str]) -> dict[str, list[CorrectionRecord]]:
    """Return the corrections of those `devices` that have any, oldest first."""
    if CORRECTIONS not in snapshot.tables:
        return {}

    sql = f"FROM {CORRECTIONS} WHERE device IN (SELECT unnest(?::VARCHAR[])) ORDER BY after_transaction"
    records: dict[str, list[CorrectionRecord]] = {}
    for row in snapshot.query(sql, [sorted(set(devices))], timezone="UTC").dicts():
        record = CorrectionRecord(
            corrected_at=row["corrected_at"],
            device=row["device"],
            name=row["name"],
            first_ts=row["first_ts"],
            last_ts=row["last_ts"],
            correction=Correction(Fraction(row["scale"]), row["shift"], row["new_name"]),
            # The table of an earlier release lacks these columns.
            start=row.get("period_from"),
            end=row.get("period_to"),
            row_count=row.get("row_count"),
            last_received_at=row.get("last_received_at"),
            is_completion=bool(row.get("is_completion")),
        )
        _add_record(records.setdefault(record.device, []), record)
    return records


def _add_record(records: list[CorrectionRecord], record: CorrectionRecord) -> None:
    """Append a record, or merge a completion into its original, since no row has been changed by both."""
    if record.is_completion:
        for original in reversed(records):
            if original.is_repeated_by(record.name, record.correction, record.start, record.end):
                first_ts, last_ts = min(original.first_ts, record.first_ts), max(original.last_ts, record.last_ts)
                merged = replace(record, first_ts=first_ts, last_ts=last_ts, is_completion=False)
                records[records.index(original)] = merged
                return
    records.append(record)


def find_changed_spans(records: Sequence[CorrectionRecord]) -> list[CorrectionRecord]:
    """Return the records that changed values, under each name that their rows have been given since."""
    spans: list[CorrectionRecord] = []
    for record in records:
        name = record.correction.new_name or record.name
        if name != record.name:
            renamed = [
                span for span in spans if span.overlaps(record.device, record.name, record.first_ts, record.last_ts)
            ]
            for span in renamed:
                first_ts, last_ts = max(span.first_ts, record.first_ts), min(span.last_ts, record.last_ts)
                spans.append(replace(span, name=name, first_ts=first_ts, last_ts=last_ts))
        if record.correction.changes_values:
            spans.append(replace(record, name=name))
    return spans


def list_corrected_keys(records: Sequence[CorrectionRecord], key: RowKey) -> list[RowKey]:
    """Return what the corrections of its device may have made of a row. It may have arrived after any of them."""
    keys = [key]
    for record in records:
        if not datetime_to_us(record.first_ts) <= key[1] <= datetime_to_us(record.last_ts):
            continue

        correction = record.correction
        for name, time_us, value in [candidate for candidate in keys if candidate[0] == record.name]:
            is_changed = correction.changes_values and isinstance(value, float) and not math.isnan(value)
            keys.append((correction.new_name or name, time_us, correction.apply(float(value)) if is_changed else value))
        keys = [*dict.fromkeys(keys)]
    return keys[1:]
