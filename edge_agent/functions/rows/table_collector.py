"""Collect mappings and dataclasses into typed columns, for streams other than `readings`.

A value is sent in its own type, and the server decides what fits the table. Once a column has had a float, its integers
are sent as floats where that is exact. An annotation fixes a column's type, and a value of another type is sent in a
sibling column (`edgewater/protocol/sibling_columns.py`). A column that is missing from a row is null.

The key `ts` is a row's timestamp. A row without that key gets its own time (`edgewater/protocol/own_times.py`), or else
the call's.

Guarantees: no value is left out because of an earlier row. One that the wire cannot carry becomes null, and is counted.
If the result does not have the shape of rows, `TableCollector.add` raises RejectError and keeps none of the call's
rows.

Limits: a row over ROW_BYTES_MAX loses its largest values, and one over _ROW_VALUES_MAX its last ones. A function has at
most FUNCTION_COLUMNS_MAX columns, and a call CALL_ROWS_MAX rows.
"""

from __future__ import annotations

import dataclasses
from array import array
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from edge_agent.functions.api import CALL_ROWS_MAX
from edge_agent.functions.ipc_messages import FunctionBatch
from edgewater import limits
from edgewater.errors import LimitError, RejectError, quote_value
from edgewater.protocol.columns import ARRAY_TYPECODES
from edgewater.protocol.own_times import OWN_TIME_KEYS, SINGLE_SAMPLE, Allowances, survey_samples
from edgewater.protocol.reading_values import exact_float
from edgewater.protocol.sibling_columns import OddCell, choose_sibling, fit_declared_type
from edgewater.protocol.streams import UNSET_CLOCK

from .annotated_types import get_annotated_types
from .open_batches import COLUMNS_MAX, VALUE_BYTES, OpenBatches, TypedRow
from .plain_text import to_plain_text
from .value_conversion import convert_row_timestamp, convert_value, find_row_time, utf8_size
from .value_warnings import ValueWarnings

FUNCTION_COLUMNS_MAX = 1024
_ROW_VALUES_MAX = COLUMNS_MAX - 1
"""The most values in a row beside `ts`. A child's name counts as one."""
_RESERVED_COLUMNS = frozenset(
    ("device", "epoch", "seq", "row", "function", "function_version", "received_at", "trace", UNSET_CLOCK)
)
"""The provenance columns that every table already has."""


def _get_size(value: object) -> int:
    if isinstance(value, str):
        return VALUE_BYTES + utf8_size(value)
    if isinstance(value, (bytes, array)):
        return VALUE_BYTES + memoryview(value).nbytes
    return VALUE_BYTES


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


def _apply_own_time(raw_row: object, row: TypedRow | None, allowances: Allowances) -> TypedRow | None:
    """Return `row` with the time that its column `time` or `timestamp` gives, unless it has the key `ts`."""
    fields = get_row_fields(raw_row)
    if row is None or "ts" in fields:
        return row
    call_us, values, types, size = row
    own_time = find_row_time(fields, call_us, allowances)
    return row if own_time is None else (own_time.time_us, values, types, size)


class TableCollector:
    """Buffers the rows of one stream until they fill a batch."""

    def __init__(self, function: str, stream: str, batch_rows: int, notes: ValueWarnings | None = None) -> None:
        self.notes = notes or ValueWarnings(function)
        self._function = function
        self._stream = stream
        self._batches = OpenBatches(stream, batch_rows)
        self._float_columns: set[str] = set()
        self._column_names: set[str] = set()
        self._has_case_variants = False
        """Whether some column names differ only in case."""
        self._has_time_column = False
        """Whether some column may date its row. Other functions' rows are not searched for a time."""
        self._annotations: dict[type, dict[str, str]] = {}

    @property
    def rows(self) -> int:
        """The number of buffered rows."""
        return self._batches.rows

    def add(
        self, result: object, ts_us: int, child: str = "", *, allowances: Allowances = SINGLE_SAMPLE
    ) -> Iterator[FunctionBatch]:
        """Add the result of a call that started at `ts_us`, and yield the batches that become full.

        All rows are validated before the first batch is yielded. The caller must exhaust the iterator. A collector
        takes either only rows with the name of a `child`, or only rows without. `allowances` are those of all the
        results of the call.
        """
        if result is None:
            return iter(())
        saved_columns = set(self._float_columns), set(self._column_names)
        try:
            raw_rows = list(self._iterate_rows(result))
            rows = [self._validate_row(row, ts_us, child) for row in raw_rows]
            if self._has_time_column:
                if len(raw_rows) > 1:
                    allowances = survey_samples([get_row_fields(row) for row in raw_rows], ts_us, allowances)
                rows = [_apply_own_time(*pair, allowances) for pair in zip(raw_rows, rows, strict=True)]
        except BaseException:
            self._float_columns, self._column_names = saved_columns
            raise
        return self._batches.add([row for row in rows if row is not None])

    def flush(self) -> Iterator[FunctionBatch]:
        """Yield the buffered rows."""
        return self._batches.flush()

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

    def _validate_row(self, row: object, ts_us: int, child: str) -> TypedRow | None:
        fields = get_row_fields(row)
        if not fields:
            return None

        seen_types = self.notes.seen_types
        values: dict[str, Any] = {"device": child} if child else {}
        types = {"device": "string"} if child else {}
        size = 8 + (_get_size(child) if child else 0)
        for key, value in fields.items():
            name = key if type(key) is str else to_plain_text(key)
            is_time = type(name) is str and name == "ts"  # A comparison with pandas.NA has no truth value.
            try:
                if is_time:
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
                typed_value = convert_value(value, name, self._function)
            except RejectError as error:
                self.notes.record_dropped_value(name, error)
                if is_time:
                    return None
                continue
            if typed_value is None:
                continue

            value_type, exact = typed_value
            if seen_types is not None:
                seen_types.add((self._stream, name, "array" if value_type in ARRAY_TYPECODES else value_type))
            if value_type == "float64":
                self._float_columns.add(name)
                size += VALUE_BYTES
            else:
                if value_type == "int64" and name in self._float_columns and (number := exact_float(exact)) is not None:
                    value_type, exact = "float64", number
                size += _get_size(exact)
            values[name] = exact
            types[name] = value_type

        if type(row) is not dict:
            size += self._apply_annotations(type(row), fields, values, types)
        if self._has_case_variants:
            size -= self._drop_case_variants(values, types)
        if size > limits.ROW_BYTES_MAX or self.notes.oversized:
            size = self._fit_row(values, types, size, child)
        return ts_us, values, types, size

    def _fit_row(self, values: dict[str, Any], types: dict[str, str], size: int, child: str) -> int:
        """Drop values until the row fits, and return its size. The columns that keep their value have no problem."""
        while size > limits.ROW_BYTES_MAX:
            size -= self._drop_largest_value(values, types, size, child)
        for name in values:
            self.notes.oversized.pop((child, name), None)
        return size

    def _apply_annotations(
        self, row_type: type, fields: Mapping[Any, object], values: dict[str, Any], types: dict[str, str]
    ) -> int:
        """Convert values to their annotated types, or move them to sibling columns. Return the bytes that this adds."""
        annotations = self._annotations.get(row_type)
        if annotations is None:
            annotations = get_annotated_types(row_type)
            if len(self._annotations) < FUNCTION_COLUMNS_MAX:
                self._annotations[row_type] = annotations

        added_bytes = 0
        for name, declared_type in annotations.items():
            if types.get(name, declared_type) == declared_type:
                continue
            cell = fit_declared_type(declared_type, types[name], values[name])
            types[name] = declared_type
            if not isinstance(cell, OddCell):
                values[name] = cell
                continue

            sibling = choose_sibling(name, cell.type, fields)
            self.notes.warn_once(
                ("annotation", name),
                f"column {quote_value(name)} of function {self._function} is {declared_type} by its annotation; values "
                f"such as {quote_value(fields[name])} go to the column {quote_value(sibling)}",
            )
            values[sibling] = array("d", cell.value) if cell.type == "float64_array" else cell.value
            types[sibling] = cell.type
            added_bytes += _get_size(values[sibling]) - _get_size(values[name]) + VALUE_BYTES
            values[name] = None  # The null tells the server the annotated type.
            if len(values) > _ROW_VALUES_MAX:
                del values[name], types[name]
        return added_bytes

    def _drop_case_variants(self, values: dict[str, Any], types: dict[str, str]) -> int:
        """Remove the values whose name differs from another in this row only in case, and return their size."""
        size = 0
        spellings: dict[str, str] = {}
        for name in list(values):
            other = spellings.setdefault(name.lower(), name)
            if other != name:
                size += _get_size(values.pop(name))
                del types[name]
                self.notes.record_dropped_value(name, self._describe_case_variant(name, other))
        return size

    def _describe_case_variant(self, name: str, other: str) -> RejectError:
        return RejectError(
            f"column name {quote_value(name)} of function {self._function} differs from {other} only in case, "
            "which tables do not tell apart"
        )

    def _drop_largest_value(self, values: dict[str, Any], types: dict[str, str], row_size: int, child: str) -> int:
        """Remove the largest value of a row that is too large, and return its size."""
        name = max(values, key=lambda name: _get_size(values[name]))
        size = _get_size(values.pop(name))
        is_bytes = types.pop(name) == "bytes"

        advice = "lower a picture's JPEG quality or resolution" if is_bytes else "make that value smaller"
        owner = f"child {quote_value(child)}" if child else f"function {self._function}"
        error = RejectError(
            f"column {quote_value(name)} of {owner} makes a row of {row_size:,} bytes, but the limit is "
            f"{limits.ROW_BYTES_MAX:,}; {advice}, or put it in an object store and send its URL"
        )
        self.notes.record_oversized_value(child, name, error)
        return size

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
        if lowered == "ts":
            raise self._describe_case_variant(name, "ts")
        if len(self._column_names) >= FUNCTION_COLUMNS_MAX:
            raise LimitError(
                f"columns of function {self._function}",
                len(self._column_names) + 1,
                FUNCTION_COLUMNS_MAX,
                "send what varies as a value, in rows of name and value",
            )
        self._has_case_variants |= any(existing.lower() == lowered for existing in self._column_names)
        self._has_time_column |= name in OWN_TIME_KEYS
        self._column_names.add(name)
