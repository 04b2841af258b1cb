"""Collect mappings and dataclasses into typed columns, for streams other than `readings`.

A column's type comes from its dataclass annotation, or else from its first value in this process. An unannotated
integer column is widened to float when it gets a float. Other type mixtures are errors. A column that is missing from a
row is null.

Guarantees: a value that its column cannot hold becomes null, with a warning. If the result does not have the shape of
rows, `TableCollector.add` raises RejectError and keeps none of the call's rows.

Limits: a batch is full at `batch_rows` rows or BATCH_BYTES. A row over ROW_BYTES_MAX loses its largest values, and one
over _ROW_VALUES_MAX its last ones. A function has at most FUNCTION_COLUMNS_MAX columns, and a call CALL_ROWS_MAX rows.
"""

from __future__ import annotations

import dataclasses
from array import array
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from edgewater import limits
from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol import columns, wire
from edgewater.protocol.columns import Column
from edgewater.protocol.reading_values import exact_float
from edgewater.protocol.streams import UNSET_CLOCK

from .api import CALL_ROWS_MAX
from .ipc_messages import FunctionBatch
from .value_conversion import convert_row_timestamp, convert_value, utf8_size
from .value_warnings import ValueWarnings

__all__ = ["TableCollector", "get_row_fields", "is_row"]

BATCH_BYTES = 256 * limits.KIB
FUNCTION_COLUMNS_MAX = 1024
_COLUMNS_MAX = limits.BATCH_COLUMNS_MAX - 1
"""One column is reserved, because the agent may add a flag for an unset clock."""
_ROW_VALUES_MAX = _COLUMNS_MAX - 1
"""The most values in a row beside `ts`. A child's name counts as one."""
_RESERVED_COLUMNS = frozenset(
    ("device", "epoch", "seq", "row", "function", "function_version", "received_at", "trace", UNSET_CLOCK)
)
"""The provenance columns that every table already has."""
_TYPES_BY_ANNOTATION = {
    "float": "float64",
    "int": "int64",
    "bool": "bool",
    "str": "string",
    "datetime": "timestamp",
    "bytes": "bytes",
}
_VALUE_BYTES = 9

Row = tuple[int, dict[str, Any]]


def _get_size(value: object) -> int:
    if isinstance(value, str):
        return _VALUE_BYTES + utf8_size(value)
    if isinstance(value, (bytes, array)):
        return _VALUE_BYTES + memoryview(value).nbytes
    return _VALUE_BYTES


def is_row(value: object) -> bool:
    """Return True if `value` is a single row: a mapping, a dataclass instance or a named tuple."""
    return isinstance(value, Mapping) or _has_fields(value)


def _has_fields(value: object) -> bool:
    if isinstance(value, type):
        return False
    return dataclasses.is_dataclass(value) or (isinstance(value, tuple) and hasattr(value, "_fields"))


def get_row_fields(value: Any) -> Mapping[Any, object]:
    """Return a row's values by column name."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, tuple):
        return dict(zip(value._fields, value, strict=True))  # type: ignore[attr-defined]  # see `_has_fields`
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def get_annotated_types(kind: type) -> dict[str, str]:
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
        if len(names) == 1 and (column_type := _TYPES_BY_ANNOTATION.get(names.pop())) is not None:
            column_types[name] = column_type
    return column_types


class TableCollector:
    """Buffers the rows of one stream until they fill a batch."""

    def __init__(self, function: str, stream: str, batch_rows: int, notes: ValueWarnings | None = None) -> None:
        self.notes = notes or ValueWarnings(function)
        self._function = function
        self._stream = stream
        self._batch_rows = batch_rows
        self._types: dict[str, str] = {}
        self._annotated_columns: set[str] = set()
        """The columns whose type is fixed by an annotation."""
        self._column_names: set[str] = set()
        self._seen_row_types: set[type] = set()
        self._clear()

    def _clear(self) -> None:
        self._ts: list[int] = []
        self._values: dict[str, list[Any]] = {}
        self._integer_columns: set[str] = set()
        """The columns with buffered integers, which must be widened if a float arrives."""
        self._array_typecodes: dict[str, str] = {}
        self._bytes = 0

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        return len(self._ts)

    # -- checking ----------------------------------------------------------------------------------------------

    def add(self, result: object, ts_us: int, child: str = "") -> Iterator[FunctionBatch]:
        """Add the result of a call that started at `ts_us`, and yield the batches that become full.

        All rows are validated before the first batch is yielded. The caller must exhaust the iterator. A collector
        takes either only rows with the name of a `child`, or only rows without.
        """
        if result is None:
            return iter(())
        saved_schema = (
            dict(self._types),
            set(self._annotated_columns),
            set(self._column_names),
            set(self._seen_row_types),
        )
        try:
            rows = [self._validate_row(row, ts_us, child) for row in list(self._iterate_rows(result))]
        except BaseException:
            self._types, self._annotated_columns, self._column_names, self._seen_row_types = saved_schema
            raise
        return self._append_rows([row for row in rows if row is not None])

    def _iterate_rows(self, result: object) -> Iterator[object]:
        if is_row(result):
            yield result
            return
        if isinstance(result, (str, bytes)) or not isinstance(result, Iterable):
            raise RejectError(
                f"function {self._function} returned {quote_value(result)}; rows of stream {self._stream} are mappings "
                "column -> value, or dataclasses, one or a list of them"
            )
        for index, row in enumerate(result):
            if index >= CALL_ROWS_MAX:
                raise LimitError(
                    f"rows of one call of function {self._function}", index + 1, CALL_ROWS_MAX, "return fewer at once"
                )
            if not is_row(row):
                raise RejectError(
                    f"row {quote_value(row)} of function {self._function} is neither a mapping nor a dataclass, "
                    f"which stream {self._stream} requires"
                )
            yield row

    def _validate_row(self, row: object, ts_us: int, child: str) -> tuple[int, dict[str, Any], int] | None:
        row_type = type(row)
        if row_type not in self._seen_row_types:
            self._register_row_type(row_type)
        fields = get_row_fields(row)
        if not fields:
            return None
        values: dict[str, Any] = {"device": child} if child else {}
        size = 8 + (_get_size(child) if child else 0)
        for name, value in fields.items():
            try:
                if name == "ts":
                    ts_us = ts_us if value is None else self._convert_timestamp(value, ts_us)
                    continue
                if name not in self._column_names:
                    self._check_name(name)
                if len(values) >= _ROW_VALUES_MAX:
                    raise LimitError(
                        f"columns of a row of function {self._function} with {quote_value(name)}",
                        len(values) + 1,
                        _ROW_VALUES_MAX,
                        "send an array, split them over several streams, or send name and value as rows",
                    )
                typed = self._convert_to_column_type(name, value)
            except RejectError as error:
                self.notes.record_dropped_value(name, error)
                if name == "ts":
                    return None
                continue
            values[name] = typed
            size += _VALUE_BYTES if type(typed) is float else _get_size(typed)
        while size > limits.ROW_BYTES_MAX:
            size -= self._drop_largest_value(values, size)
        return ts_us, values, size

    def _drop_largest_value(self, values: dict[str, Any], row_size: int) -> int:
        """Remove the largest value of a row that is too large, and return its size."""
        name = max(values, key=lambda name: _get_size(values[name]))
        size = _get_size(values.pop(name))
        error = LimitError(
            f"bytes of a row of function {self._function} with column {quote_value(name)}",
            row_size,
            limits.ROW_BYTES_MAX,
            "make that value smaller, or put it in an object store and send its URL",
        )
        self.notes.record_dropped_value(name, error)
        return size

    def _register_row_type(self, row_type: type) -> None:
        for name, column_type in get_annotated_types(row_type).items():
            if name != "ts":
                self._types.setdefault(name, column_type)
                self._annotated_columns.add(name)
        if len(self._seen_row_types) < FUNCTION_COLUMNS_MAX:
            self._seen_row_types.add(row_type)

    def _convert_timestamp(self, value: object, clock_us: int) -> int:
        try:
            return convert_row_timestamp(value, clock_us, self.notes)
        except RejectError as error:
            raise RejectError(
                f"value {quote_value(value)} of column 'ts' of function {self._function} {error}"
            ) from None

    def _check_name(self, name: object) -> None:
        subject = f"column name {quote_value(name)} of function {self._function}"
        if not isinstance(name, str) or not 1 <= len(name) <= limits.COLUMN_NAME_CHARACTERS_MAX:
            raise RejectError(
                f"{subject} is not allowed; use text of 1 to {limits.COLUMN_NAME_CHARACTERS_MAX} characters"
            )
        try:
            utf8_size(name)
        except RejectError as error:
            raise RejectError(f"{subject} {error}") from None
        if "\0" in name:
            raise RejectError(f"{subject} holds a NUL character")
        lowered = name.lower()
        if lowered in _RESERVED_COLUMNS:
            raise RejectError(f"{subject} is reserved for the row's origin; use another name, such as my_{lowered}")
        other = next(
            (existing for existing in self._column_names if existing != name and existing.lower() == lowered), None
        )
        if other is not None or lowered == "ts":
            raise RejectError(f"{subject} differs from {other or 'ts'} only in case, which tables do not tell apart")
        if len(self._column_names) >= FUNCTION_COLUMNS_MAX:
            raise LimitError(
                f"columns of function {self._function}",
                len(self._column_names) + 1,
                FUNCTION_COLUMNS_MAX,
                "send what varies as a value, in rows of name and value",
            )
        self._column_names.add(name)

    def _convert_to_column_type(self, name: str, value: object) -> Any:
        """Return `value` converted to its column's type, or None for null."""
        typed_value = convert_value(value, name, self._function)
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
            raise RejectError(
                f"{self._describe_value(name, value)} has no exact float64, which the column is; send it as text"
            )
        if column_type == "int64" and value_type == "float64" and name not in self._annotated_columns:
            self._types[name] = "float64"
            return exact
        reason = "by its annotation" if name in self._annotated_columns else "since its first value"
        raise RejectError(
            f"{self._describe_value(name, value)} is {value_type}, the column is {column_type} {reason}; "
            "use one type per column, for example float(value) or str(value)"
        )

    def _describe_value(self, name: str, value: object) -> str:
        return f"value {quote_value(value)} of column {quote_value(name)} of function {self._function}"

    # -- gathering ---------------------------------------------------------------------------------------------

    def _append_rows(self, rows: list[tuple[int, dict[str, Any], int]]) -> Iterator[FunctionBatch]:
        for ts_us, values, size in rows:
            if self._ts and not (self._row_fits(values, size) and self._try_widen_columns(values)):
                yield self._pop_batch()
            count = len(self._ts)
            for name, value in values.items():
                column = self._values.get(name)
                if column is None:
                    column = self._values[name] = [None] * count
                column.append(value)
                if type(value) is int:
                    self._integer_columns.add(name)
                elif type(value) is array:
                    self._array_typecodes[name] = value.typecode
            self._ts.append(ts_us)
            if len(values) < len(self._values):
                for column in self._values.values():
                    if len(column) == count:
                        column.append(None)
            self._bytes += size + _VALUE_BYTES * (len(self._values) - len(values))
            if len(self._ts) >= self._batch_rows or self._bytes >= BATCH_BYTES:
                yield self._pop_batch()

    def _row_fits(self, values: dict[str, Any], size: int) -> bool:
        """Return True if this row can share a batch with the buffered rows."""
        if self._bytes + size > limits.ROW_BYTES_MAX:
            return False
        for name, typecode in self._array_typecodes.items():
            if getattr(values.get(name), "typecode", typecode) != typecode:
                return False
        if len(self._values) + len(values) < _COLUMNS_MAX:
            return True
        return len(self._values.keys() | values.keys()) < _COLUMNS_MAX

    def _try_widen_columns(self, values: dict[str, Any]) -> bool:
        """Convert buffered integers to floats where this row has a float. Return False if that would lose precision."""
        for name in [name for name in self._integer_columns if type(values.get(name)) is float]:
            buffered = self._values[name]
            floats = [exact_float(value) if type(value) is int else value for value in buffered]
            if any(new is None and old is not None for new, old in zip(floats, buffered, strict=True)):
                return False
            self._values[name] = floats
            self._integer_columns.remove(name)
        return True

    def flush(self) -> Iterator[FunctionBatch]:
        """Yield the buffered rows as one batch."""
        if self._ts:
            yield self._pop_batch()

    def _pop_batch(self) -> FunctionBatch:
        batch_columns = [columns.timestamp_column("ts", self._ts)]
        batch_columns += [
            column for name, values in self._values.items() if (column := self._build_column(name, values)) is not None
        ]
        if "device" in self._values:
            batch_columns.insert(0, batch_columns.pop(1))  # By its place, the spool knows a batch of children's rows.
        batch = FunctionBatch(self._stream, len(self._ts), wire.encode_columns(batch_columns))
        self._clear()
        return batch

    def _build_column(self, name: str, values: list[Any]) -> Column | None:
        kinds = {type(value) for value in values if value is not None}
        if not kinds:
            # Nulls do not reveal a type, so the column is omitted until it has a value.
            return None
        if kinds == {float}:
            return columns.float_column(name, values)
        if kinds == {str}:
            return columns.string_column(name, values)
        if kinds == {bool}:
            return columns.boolean_column(name, values)
        if kinds == {bytes}:
            return columns.bytes_column(name, values)
        if kinds == {array}:
            return columns.array_column(name, values, self._array_typecodes[name])
        if self._types[name] == "timestamp":
            return columns.timestamp_column(name, values)
        return columns.integer_column(name, values)
