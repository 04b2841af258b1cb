"""Collect mappings and dataclasses into typed columns, for streams other than `readings`.

A column's type comes from its dataclass annotation, or else from its first value in this process. An unannotated
integer column is widened to float when it gets a float. Other type mixtures are errors. A column that is missing from a
row is null.

Guarantees: a value that its column cannot hold becomes null, with a warning. If the result does not have the shape of
rows, `TableCollector.add` raises RejectError and keeps none of the call's rows.

Limits: a batch is full at `batch_rows` rows or BATCH_BYTES. A row is limited by ROW_BYTES_MAX and _COLUMNS_MAX, a
function to FUNCTION_COLUMNS_MAX columns, and a call to CALL_ROWS_MAX rows.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from edgewater import limits
from edgewater.errors import LimitError, RejectError, quoted
from edgewater.protocol import columns, wire
from edgewater.protocol.columns import Column
from edgewater.protocol.reading_values import exact_float
from edgewater.protocol.streams import UNSET_CLOCK

from .ipc_messages import Batch
from .value_conversion import cell, text_bytes, time_of_row
from .value_warnings import ValueNotes

__all__ = ["CALL_ROWS_MAX", "TableCollector", "fields_of", "is_row"]

CALL_ROWS_MAX = 1_000_000
ROW_BYTES_MAX = 128 * limits.KIB
BATCH_BYTES = 256 * limits.KIB
COLUMNS_KNOWN_MAX = 1024
_COLUMNS_MAX = limits.BATCH_COLUMNS_MAX - 1
"""One column is reserved, because the agent may add a flag for an unset clock."""
_RESERVED = frozenset(
    ("device", "epoch", "seq", "row", "function", "function_version", "received_at", "trace", UNSET_CLOCK)
)
"""The provenance columns that every table already has."""
_ANNOTATED = {"float": "float64", "int": "int64", "bool": "bool", "str": "string", "datetime": "timestamp"}
_VALUE_BYTES = 9

assert BATCH_BYTES + ROW_BYTES_MAX < limits.BATCH_BYTES_MAX, "a batch fits its message although it does not compress"

Row = tuple[int, dict[str, Any]]


def is_row(value: object) -> bool:
    """Return True if `value` is a single row: a mapping, a dataclass instance or a named tuple."""
    return isinstance(value, Mapping) or _has_fields(value)


def _has_fields(value: object) -> bool:
    if isinstance(value, type):
        return False
    return dataclasses.is_dataclass(value) or (isinstance(value, tuple) and hasattr(value, "_fields"))


def fields_of(value: Any) -> Mapping[Any, object]:
    """Return a row's values by column name."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, tuple):
        return dict(zip(value._fields, value, strict=True))  # type: ignore[attr-defined]  # see `_has_fields`
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def annotated_types(kind: type) -> dict[str, str]:
    """Return the column types that the annotations of a dataclass or named tuple specify. They may be optional."""
    column_types = {}
    if dataclasses.is_dataclass(kind):
        annotations: dict[str, Any] = {field.name: field.type for field in dataclasses.fields(kind)}
    else:
        annotations = getattr(kind, "__annotations__", {}) if hasattr(kind, "_fields") else {}
    for name, annotation in annotations.items():
        text = annotation.__name__ if isinstance(annotation, type) else str(annotation)
        parts = text.replace("Optional[", "").replace("typing.", "").replace("datetime.", "").replace("]", "")
        names = {part.strip() for part in parts.split("|")} - {"None"}
        if len(names) == 1 and (column_type := _ANNOTATED.get(names.pop())) is not None:
            column_types[name] = column_type
    return column_types


class TableCollector:
    """Buffers the rows of one stream until they fill a batch."""

    def __init__(self, function: str, stream: str, batch_rows: int, notes: ValueNotes | None = None) -> None:
        self.notes = notes or ValueNotes(function)
        self._function = function
        self._stream = stream
        self._batch_rows = batch_rows
        self._types: dict[str, str] = {}
        self._fixed: set[str] = set()
        """The columns whose type is fixed by an annotation."""
        self._spellings: set[str] = set()
        self._kinds: set[type] = set()
        self._clear()

    def _clear(self) -> None:
        self._ts: list[int] = []
        self._values: dict[str, list[Any]] = {}
        self._integers: set[str] = set()
        """The columns with buffered integers, which must be widened if a float arrives."""
        self._bytes = 0

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        return len(self._ts)

    # -- checking ----------------------------------------------------------------------------------------------

    def add(self, result: object, ts_us: int) -> Iterator[Batch]:
        """Add the result of a call that started at `ts_us`, and yield the batches that become full.

        All rows are validated before the first batch is yielded. The caller must exhaust the iterator.
        """
        if result is None:
            return iter(())
        saved_schema = dict(self._types), set(self._fixed), set(self._spellings), set(self._kinds)
        try:
            rows = [self._checked(row, ts_us) for row in list(self._rows_of(result))]
        except BaseException:
            self._types, self._fixed, self._spellings, self._kinds = saved_schema
            raise
        return self._put([row for row in rows if row is not None])

    def _rows_of(self, result: object) -> Iterator[object]:
        if is_row(result):
            yield result
            return
        if isinstance(result, (str, bytes)) or not isinstance(result, Iterable):
            raise RejectError(
                f"function {self._function} returned {quoted(result)}; rows of stream {self._stream} are mappings "
                "column -> value, or dataclasses, one or a list of them"
            )
        for index, row in enumerate(result):
            if index >= CALL_ROWS_MAX:
                raise LimitError(
                    f"rows of one call of function {self._function}", index + 1, CALL_ROWS_MAX, "return fewer at once"
                )
            if not is_row(row):
                raise RejectError(
                    f"row {quoted(row)} of function {self._function} is neither a mapping nor a dataclass, "
                    f"which stream {self._stream} requires"
                )
            yield row

    def _checked(self, row: object, ts_us: int) -> tuple[int, dict[str, Any], int] | None:
        row_type = type(row)
        if row_type not in self._kinds:
            self._learn(row_type)
        fields = fields_of(row)
        if not fields:
            return None
        values = {}
        size = 8
        for name, value in fields.items():
            try:
                if name == "ts":
                    ts_us = ts_us if value is None else self._time(value, ts_us)
                    continue
                if name not in self._spellings:
                    self._check_name(name)
                typed = self._typed(name, value)
            except RejectError as error:
                self.notes.leave_out(name, error)
                if name == "ts":
                    return None
                continue
            values[name] = typed
            size += _VALUE_BYTES + (text_bytes(typed) if isinstance(typed, str) else 0)
        if len(values) >= _COLUMNS_MAX:
            limit_error = LimitError(
                f"columns of a row of function {self._function}",
                len(values),
                _COLUMNS_MAX - 1,
                "split them over several streams, or send name and value as rows",
            )
        elif size > ROW_BYTES_MAX:
            limit_error = LimitError(
                f"bytes of a row of function {self._function}", size, ROW_BYTES_MAX, "shorten its texts, or split it"
            )
        else:
            return ts_us, values, size
        self.notes.leave_out(None, limit_error)
        return None

    def _learn(self, row_type: type) -> None:
        for name, column_type in annotated_types(row_type).items():
            if name != "ts":
                self._types.setdefault(name, column_type)
                self._fixed.add(name)
        if len(self._kinds) < COLUMNS_KNOWN_MAX:
            self._kinds.add(row_type)

    def _time(self, value: object, clock_us: int) -> int:
        try:
            return time_of_row(value, clock_us, self.notes)
        except RejectError as error:
            raise RejectError(f"value {quoted(value)} of column 'ts' of function {self._function} {error}") from None

    def _check_name(self, name: object) -> None:
        subject = f"column name {quoted(name)} of function {self._function}"
        if not isinstance(name, str) or not 1 <= len(name) <= limits.COLUMN_NAME_CHARACTERS_MAX:
            raise RejectError(
                f"{subject} is not allowed; use text of 1 to {limits.COLUMN_NAME_CHARACTERS_MAX} characters"
            )
        try:
            text_bytes(name)
        except RejectError as error:
            raise RejectError(f"{subject} {error}") from None
        if "\0" in name:
            raise RejectError(f"{subject} holds a NUL character")
        lowered = name.lower()
        if lowered in _RESERVED:
            raise RejectError(f"{subject} is reserved for the row's origin; use another name, such as my_{lowered}")
        other = next(
            (existing for existing in self._spellings if existing != name and existing.lower() == lowered), None
        )
        if other is not None or lowered == "ts":
            raise RejectError(f"{subject} differs from {other or 'ts'} only in case, which tables do not tell apart")
        if len(self._spellings) >= COLUMNS_KNOWN_MAX:
            raise LimitError(
                f"columns of function {self._function}",
                len(self._spellings) + 1,
                COLUMNS_KNOWN_MAX,
                "send what varies as a value, in rows of name and value",
            )
        self._spellings.add(name)

    def _typed(self, name: str, value: object) -> Any:
        """Return `value` converted to its column's type, or None for null."""
        typed_value = cell(value, name, self._function)
        if typed_value is None:
            return None
        value_type, exact = typed_value
        column_type = self._types.setdefault(name, value_type)
        if value_type == column_type:
            return exact
        if column_type == "float64" and value_type == "int64":
            number = exact_float(int(exact))
            if number is not None:
                return number
            raise RejectError(f"{self._whose(name, value)} has no exact float64, which the column is; send it as text")
        if column_type == "int64" and value_type == "float64" and name not in self._fixed:
            self._types[name] = "float64"
            return exact
        reason = "by its annotation" if name in self._fixed else "since its first value"
        raise RejectError(
            f"{self._whose(name, value)} is {value_type}, the column is {column_type} {reason}; "
            "use one type per column, for example float(value) or str(value)"
        )

    def _whose(self, name: str, value: object) -> str:
        return f"value {quoted(value)} of column {quoted(name)} of function {self._function}"

    # -- gathering ---------------------------------------------------------------------------------------------

    def _put(self, rows: list[tuple[int, dict[str, Any], int]]) -> Iterator[Batch]:
        for ts_us, values, size in rows:
            if self._ts and not (self._has_place(values) and self._widened(values)):
                yield self._take()
            count = len(self._ts)
            for name, value in values.items():
                column = self._values.get(name)
                if column is None:
                    column = self._values[name] = [None] * count
                column.append(value)
                if type(value) is int:
                    self._integers.add(name)
            self._ts.append(ts_us)
            if len(values) < len(self._values):
                for column in self._values.values():
                    if len(column) == count:
                        column.append(None)
            self._bytes += size + _VALUE_BYTES * (len(self._values) - len(values))
            if len(self._ts) >= self._batch_rows or self._bytes >= BATCH_BYTES:
                yield self._take()

    def _has_place(self, values: dict[str, Any]) -> bool:
        """Return True if the buffered columns and this row's columns fit into one batch."""
        if len(self._values) + len(values) < _COLUMNS_MAX:
            return True
        return len(self._values.keys() | values.keys()) < _COLUMNS_MAX

    def _widened(self, values: dict[str, Any]) -> bool:
        """Convert buffered integers to floats where this row has a float. Return False if that would lose precision."""
        for name in [name for name in self._integers if type(values.get(name)) is float]:
            buffered = self._values[name]
            floats = [exact_float(value) if type(value) is int else value for value in buffered]
            if any(new is None and old is not None for new, old in zip(floats, buffered, strict=True)):
                return False
            self._values[name] = floats
            self._integers.remove(name)
        return True

    def flush(self) -> Iterator[Batch]:
        """Yield the buffered rows as one batch."""
        if self._ts:
            yield self._take()

    def _take(self) -> Batch:
        batch_columns = [columns.timestamps("ts", self._ts)]
        batch_columns += [
            column for name, values in self._values.items() if (column := self._column(name, values)) is not None
        ]
        batch = Batch(self._stream, len(self._ts), wire.encode_columns(batch_columns))
        self._clear()
        return batch

    def _column(self, name: str, values: list[Any]) -> Column | None:
        kinds = {type(value) for value in values if value is not None}
        if not kinds:
            # Nulls do not reveal a type, so the column is omitted until it has a value.
            return None
        if kinds == {float}:
            return columns.floats(name, values)
        if kinds == {str}:
            return columns.strings(name, values)
        if kinds == {bool}:
            return columns.booleans(name, values)
        if self._types[name] == "timestamp":
            return columns.timestamps(name, values)
        return columns.integers(name, values)
