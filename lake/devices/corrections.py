"""Describe a correction of readings, and read the record of earlier ones.

The table `edgewater_corrections` has a row for each device and reading that a correction has changed. It is written in
the correction's own transaction, and erasing a device removes its rows like those of any other table.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from fractions import Fraction
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.protocol.imported_rows import RowKey
from edgewater.protocol.time_units import datetime_to_us

if TYPE_CHECKING:
    from lake.internal_snapshot import InternalSnapshot

__all__ = [
    "CORRECTIONS",
    "Correction",
    "CorrectionRecord",
    "encode_records",
    "find_changed_spans",
    "list_corrected_keys",
    "read_records",
]

CORRECTIONS = "edgewater_corrections"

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

    def describe(self) -> str:
        """Return words such as `multiplied by 0.1 and shifted by -2`."""
        steps = []
        if self.scale != 1:
            decimal = f"{float(self.scale):.15g}"
            steps.append(f"multiplied by {decimal if Fraction(decimal) == self.scale else self.scale}")
        if self.shift:
            steps.append(f"shifted by {self.shift:+.15g}")
        if self.new_name is not None:
            steps.append(f"renamed to {self.new_name}")
        return " and ".join(steps)


@dataclass(frozen=True, slots=True)
class CorrectionRecord:
    """A correction of one reading of one device, from its row at `first_ts` up to and including that at `last_ts`."""

    corrected_at: datetime
    device: str
    name: str
    first_ts: datetime
    last_ts: datetime
    correction: Correction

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
        correction = Correction(Fraction(row["scale"]), row["shift"], row["new_name"])
        record = CorrectionRecord(
            row["corrected_at"], row["device"], row["name"], row["first_ts"], row["last_ts"], correction
        )
        records.setdefault(record.device, []).append(record)
    return records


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
