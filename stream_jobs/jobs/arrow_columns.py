"""Convert many batches from the wire format to one Arrow table, without touching single values in Python.

    table = build_arrow_table(batches, {"ts": "timestamp", "name": "dictionary", "value": "float64"})

The table has the stream's columns, followed by the provenance columns, which say where each row came from:

    device, function, function_version   dictionary<int32, string>; the last two are null if the header has none
    epoch, seq                           int64
    row                                  int32, the index within the batch
    received_at                          timestamp[us, UTC], the message log's append time
    trace                                dictionary<int32, string> or null: trace id '-' span id, hexadecimal (W3C)
    unset_clock                          dictionary<int32, string> or null: marks a `ts` from a clock that was not
                                         set (edge_agent/clock/unsynced_rows.py)

A stream declares its columns with the type names of the wire format. The types `string` and `dictionary` each accept
both encodings on the wire, and become `string` and `dictionary<int32, string>`. The type `float64_array` also accepts
arrays of float32. The buffers are untrusted, so Arrow validates offsets, dictionary codes and UTF-8 before they are
used.

Guarantees: the same batches always give the same table. Invalid bytes raise DecodeError and no other exception.

Limits: memory use is about twice the size of the decompressed bodies. Python code runs once per batch and once per
dictionary entry. A column that several small batches have in common is converted once.
"""

import itertools
import operator
import struct
from array import array
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from edgewater import limits
from edgewater.errors import DecodeError, RejectError, quote_value
from edgewater.protocol.child_batches import resolve_children
from edgewater.protocol.columns import ARRAY_TYPECODES, FIXED_WIDTH, ITEM_BYTES, TYPES, Column, dictionary_column
from edgewater.protocol.sibling_columns import find_siblings
from edgewater.protocol.streams import DEVICE, UNSET_CLOCK
from edgewater.protocol.wire import CHILDREN_VERSION, MULTI_DEVICE_VERSION, Header

StreamColumns = Mapping[str, str]
"""Maps column names to the type names of the wire format, in column order."""

_TIMESTAMP = pa.timestamp("us", tz="UTC")
_DICTIONARY = pa.dictionary(pa.int32(), pa.string())
_ARROW_TYPES = {
    "timestamp": _TIMESTAMP,
    "float64": pa.float64(),
    "int64": pa.int64(),
    "bool": pa.bool_(),
    "string": pa.string(),
    "dictionary": _DICTIONARY,
    "bytes": pa.binary(),
    "float32_array": pa.list_(pa.float32()),
    "float64_array": pa.list_(pa.float64()),
}
_CODE_TYPES_BY_WIDTH = {1: pa.uint8(), 2: pa.int16(), 4: pa.int32()}
_STRING_TYPES = ("string", "dictionary")
_CONVERTIBLE_TYPES = {("string", "dictionary"), ("dictionary", "string"), ("float32_array", "float64_array")}
"""The pairs of a sent type and another declared type that holds all of its values."""
_NO_VERSION = bytes(limits.FUNCTION_VERSION_BYTES)
_INT64 = struct.Struct("<q")
_INT32 = struct.Struct("<i")
_ROW_NUMBERS = b"".join(map(_INT32.pack, range(limits.BATCH_ROWS_MAX)))
_SMALL_BATCH_ROWS = 64


PROVENANCE = (
    "device",
    "epoch",
    "seq",
    "row",
    "function",
    "function_version",
    "received_at",
    "trace",
    "unset_clock",
)


class DecodedBatch(msgspec.Struct, frozen=True, gc=False):
    """One accepted batch.

    Attributes:
        columns: The stream's own columns, in the stream's order.
        received_at_us: The message log's append time, in microseconds since 1970 UTC.
        unset_clock: The marks on rows that were stamped by an unset clock, if the batch has any.
        devices: The device of each row, if the batch has rows of several devices.
    """

    header: Header
    columns: list[Column]
    received_at_us: int
    unset_clock: Column | None = None
    devices: Column | None = None


def get_arrow_type(name: str) -> Any:
    """Return the Arrow type for a type name of the wire format. Raise RejectError if the name is unknown."""
    if name not in _ARROW_TYPES:
        raise RejectError(f"column type {quote_value(name)} is not known; use one of {', '.join(TYPES)}")
    return _ARROW_TYPES[name]


def check_stream_columns(stream: str, columns: StreamColumns) -> None:
    """Raise RejectError if `columns` is empty, has an unknown type, or uses the name of a provenance column."""
    for name, type_name in columns.items():
        get_arrow_type(type_name)
        if name in PROVENANCE:
            raise RejectError(f"stream {stream} has a column {name}, which every table has by itself; rename it")
    if not columns:
        raise RejectError(f"stream {stream} has no columns")


def build_batch(header: Header, columns: list[Column], received_at_us: int) -> DecodedBatch:
    """Separate the stream's own columns, in the order sent, from the device and clock columns that Edgewater adds.

    Raise DecodeError if an added column is invalid or missing.
    """
    has_devices = header.body_version in (MULTI_DEVICE_VERSION, CHILDREN_VERSION)
    reserved = dict.fromkeys((UNSET_CLOCK, DEVICE) if has_devices else (UNSET_CLOCK,))
    for column in columns:
        if column.name in reserved:
            if column.type not in _STRING_TYPES:
                raise DecodeError(f"column {column.name} has type {column.type}; it is text that Edgewater adds itself")
            reserved[column.name] = column
    devices = reserved.get(DEVICE)
    if header.body_version == MULTI_DEVICE_VERSION and (devices is None or devices.validity is not None):
        raise DecodeError("a batch of several devices does not say whose each row is")
    if header.body_version == CHILDREN_VERSION:
        devices = resolve_children(header, columns)
    if any(reserved.values()):
        columns = [column for column in columns if column.name not in reserved]
    return DecodedBatch(header, columns, received_at_us, reserved[UNSET_CLOCK], devices)


def needs_conversion(columns: list[Column], declared: StreamColumns) -> bool:
    """Return True if `columns` differ from the declared ones only by types, absent columns or sibling columns.

    A device leaves out a column that has only nulls in its batch.
    """
    sent = {column.name: column.type for column in columns}
    if sent == declared or sent.get("ts") != declared.get("ts"):
        return False
    if sent.keys() != declared.keys():
        return sent.keys() - declared.keys() <= find_siblings({*sent, *declared}).keys()
    return any(
        sent[name] != type_name and (sent[name], type_name) not in _CONVERTIBLE_TYPES
        for name, type_name in declared.items()
    )


def match_declared_columns(columns: list[Column], declared: StreamColumns) -> list[Column]:
    """Return `columns` in the order of `declared`. Raise DecodeError if their names or types differ."""
    if [(column.name, column.type) for column in columns] == list(declared.items()):
        return columns
    by_name = {column.name: column for column in columns}
    if by_name.keys() != declared.keys():
        raise DecodeError(
            f"columns {quote_value(sorted(by_name))} are not the columns {quote_value(sorted(declared))} "
            "of the stream; "
            "declare them in the job, or fix the function"
        )
    for name, type_name in declared.items():
        sent_type = by_name[name].type
        if sent_type != type_name and (sent_type, type_name) not in _CONVERTIBLE_TYPES:
            raise DecodeError(
                f"column {quote_value(name)} has type {sent_type}, the stream's is {type_name}; fix the function"
            )
    return [by_name[name] for name in declared]


def build_arrow_table(batches: Sequence[DecodedBatch], columns: StreamColumns) -> Any:
    """Return all rows of `batches` as one table, in order. Raise DecodeError if a buffer is invalid.

    There must be at least one batch, and each must have the stream's columns in order (see `match_declared_columns`).
    """
    arrays: dict[str, Any] = {}
    name = ""
    counts = [batch.header.rows for batch in batches]
    rows = sum(counts)
    try:
        for position, (name, type_name) in enumerate(columns.items()):
            arrays[name] = _build_column([batch.columns[position] for batch in batches], type_name, rows)
        name = UNSET_CLOCK
        marks = _build_unset_clock_column(batches, rows)
        name = DEVICE
        provenance = _build_provenance_columns(batches, counts)
    except (pa.ArrowException, DecodeError, UnicodeDecodeError, OverflowError) as error:
        raise DecodeError(f"column {quote_value(name)}: {str(error)[:200]}") from None
    return pa.table({**arrays, **provenance, UNSET_CLOCK: marks})


def _build_unset_clock_column(batches: Sequence[DecodedBatch], rows: int) -> Any:
    """Build the column `unset_clock`, with a fast path for the usual case that no batch has one."""
    if all(batch.unset_clock is None for batch in batches):
        return pa.nulls(rows, _DICTIONARY)
    parts = [batch.unset_clock or dictionary_column(UNSET_CLOCK, [None] * batch.header.rows, ()) for batch in batches]
    return _build_string_column(parts, "dictionary")


def _build_column(parts: list[Column], type_name: str, rows: int) -> Any:
    if type_name in FIXED_WIDTH and all(part.validity is None for part in parts):
        return _wrap_buffers(_ARROW_TYPES[type_name], rows, [None, b"".join([part.buffers[0] for part in parts])])
    if type_name == "bytes":
        return _concat_arrays([_build_validated_values(part) for part in parts])
    if type_name in ARRAY_TYPECODES:
        return _concat_arrays([_build_validated_lists(part).cast(_ARROW_TYPES[type_name]) for part in parts])
    if rows <= _SMALL_BATCH_ROWS * len(parts):
        distinct = list(dict.fromkeys(parts))
        if len(distinct) < len(parts):
            return _convert_parts(distinct, type_name).take(_index_repeated_rows(parts, distinct, rows))
    return _convert_parts(parts, type_name)


def _index_repeated_rows(parts: list[Column], distinct: list[Column], rows: int) -> Any:
    """Return the index of each row of `parts` among the rows of `distinct`, which has each part once."""
    indexes: dict[Column, bytes] = {}
    start = 0
    for part in distinct:
        indexes[part] = array("i", range(start, start + part.rows)).tobytes()
        start += part.rows
    return _wrap_buffers(pa.int32(), rows, [None, b"".join([indexes[part] for part in parts])])


def _convert_parts(parts: list[Column], type_name: str) -> Any:
    if type_name in _STRING_TYPES:
        return _build_string_column(parts, type_name)
    return _concat_arrays(
        [_wrap_buffers(_ARROW_TYPES[type_name], chunk.rows, [chunk.validity, chunk.buffers[0]]) for chunk in parts]
    )


def _build_validated_values(part: Column) -> Any:
    """Convert a column of the type `string` or `bytes`."""
    values = _wrap_buffers(_ARROW_TYPES[part.type], part.rows, [part.validity, *part.buffers])
    values.validate(full=True)
    return values


def _build_validated_lists(part: Column) -> Any:
    list_type = _ARROW_TYPES[part.type]
    offsets, data = part.buffers
    numbers = _wrap_buffers(list_type.value_type, len(data) // ITEM_BYTES[part.type], [None, data])
    validity = None if part.validity is None else pa.py_buffer(part.validity)
    lists = pa.Array.from_buffers(list_type, part.rows, [validity, pa.py_buffer(offsets)], children=[numbers])
    lists.validate(full=True)
    # Arrow allows a null list to span numbers, but its Parquet writer does not.
    if lists.null_count and len(lists.flatten()) != len(numbers):
        raise DecodeError("it has numbers that belong to no array")
    return lists


def _wrap_buffers(type_: Any, rows: int, buffers: list[bytes | None]) -> Any:
    return pa.Array.from_buffers(type_, rows, [None if data is None else pa.py_buffer(data) for data in buffers])


def _concat_arrays(arrays: list[Any]) -> Any:
    return arrays[0] if len(arrays) == 1 else pa.concat_arrays(arrays)


# String columns: the dictionaries of all batches are merged into one, and Arrow renumbers the codes.


class _DictionaryBuilder:
    """Builds a merged dictionary. `codes` maps each string to its code."""

    def __init__(self) -> None:
        self.codes: dict[str, int] = {}
        self._mappings: dict[tuple[str, ...], Any] = {}

    def add_entries(self, names: tuple[str, ...]) -> Any:
        """Add `names`, and return an int32 array that maps their old codes to the new ones, or None if none change."""
        if names not in self._mappings:
            codes = self.codes
            numbers = [codes.setdefault(name, len(codes)) for name in names]
            is_unchanged = numbers == list(range(len(names)))
            self._mappings[names] = None if is_unchanged else pa.array(numbers, pa.int32())
        return self._mappings[names]

    def build_array(self, codes: Any) -> Any:
        return _build_dictionary_array(codes, list(self.codes))


def _build_dictionary_array(codes: Any, entries: list[str]) -> Any:
    """Build a dictionary array from int32 `codes` whose non-null values have been checked."""
    if codes.null_count:
        # When Arrow merges dictionaries, it also looks up the codes of null rows, and does not check their bounds.
        codes = pa.Array.from_buffers(
            pa.int32(), len(codes), [codes.is_valid().buffers()[1], codes.fill_null(0).buffers()[1]]
        )
    return pa.DictionaryArray.from_arrays(codes, pa.array(entries, pa.string()), safe=False)


def _build_string_column(parts: list[Column], type_name: str) -> Any:
    if type_name == "string" and all(part.type == "string" for part in parts):
        return _concat_arrays([_build_validated_values(part) for part in parts])
    entries = _DictionaryBuilder()
    arrays: list[Any] = []
    # Most traffic is consecutive batches with the same dictionary (one function on many devices). Their codes are
    # joined into one buffer.
    for (is_string, width, names, nullable), group in itertools.groupby(
        parts, lambda part: (part.type == "string", part.width, part.names, part.validity is not None)
    ):
        run = list(group)
        if is_string:
            arrays += [_encode_strings(part, entries) for part in run]
        elif nullable:
            arrays += [_renumber_codes(_join_codes([part], part.validity), names, entries) for part in run]
        else:
            assert width in _CODE_TYPES_BY_WIDTH
            arrays.append(_renumber_codes(_join_codes(run, None), names, entries))
    merged = entries.build_array(_concat_arrays(arrays))
    return merged if type_name == "dictionary" else merged.cast(pa.string())


def _encode_strings(part: Column, entries: _DictionaryBuilder) -> Any:
    encoded = _build_validated_values(part).dictionary_encode()
    mapping = entries.add_entries(tuple(encoded.dictionary.to_pylist()))
    return encoded.indices if mapping is None else mapping.take(encoded.indices)


def _join_codes(run: list[Column], validity: bytes | None) -> Any:
    rows = sum(part.rows for part in run)
    data = run[0].buffers[0] if len(run) == 1 else b"".join(part.buffers[0] for part in run)
    return _wrap_buffers(_CODE_TYPES_BY_WIDTH[run[0].width], rows, [validity, data])


def _renumber_codes(codes: Any, names: tuple[str, ...], entries: _DictionaryBuilder) -> Any:
    mapping = entries.add_entries(names)
    if mapping is not None:
        return pc.take(mapping, codes)  # `take` checks the bounds.
    lowest, highest = pc.min_max(codes).values()
    if highest.is_valid and not 0 <= lowest.as_py() <= highest.as_py() < len(names):
        raise DecodeError(f"a code from {lowest} to {highest} of a dictionary with {len(names)} entries")
    return codes.cast(pa.int32(), safe=False)


# Provenance columns: values that are constant within a batch, repeated for each of its rows.


def _build_provenance_columns(batches: Sequence[DecodedBatch], counts: list[int]) -> dict[str, Any]:
    headers = [batch.header for batch in batches]
    row_numbers = b"".join([_ROW_NUMBERS[: 4 * count] for count in counts])
    return {
        DEVICE: _build_device_column(batches, counts),
        "epoch": _repeat_integers(pa.int64(), [header.epoch for header in headers], counts),
        "seq": _repeat_integers(pa.int64(), [header.seq_first for header in headers], counts),
        "row": _wrap_buffers(pa.int32(), sum(counts), [None, row_numbers]),
        "function": _repeat_strings([header.function for header in headers], counts, lambda name: name or None),
        "function_version": _repeat_strings(
            [header.function_version for header in headers], counts, _format_function_version
        ),
        "received_at": _repeat_integers(_TIMESTAMP, [batch.received_at_us for batch in batches], counts),
        "trace": _repeat_strings([header.trace for header in headers], counts, _format_trace),
    }


def _build_device_column(batches: Sequence[DecodedBatch], counts: list[int]) -> Any:
    if all(batch.devices is None for batch in batches):
        return _repeat_strings([batch.header.device for batch in batches], counts, str)
    return _build_string_column(
        [
            batch.devices or dictionary_column(DEVICE, [0] * batch.header.rows, (batch.header.device,))
            for batch in batches
        ],
        "dictionary",
    )


def _format_function_version(version: bytes) -> str | None:
    return None if version == _NO_VERSION else version.hex()


def _format_trace(trace: bytes) -> str | None:
    return f"{trace[:16].hex()}-{trace[16:].hex()}" if trace else None


def _repeat_packed(type_: Any, packed: Iterable[bytes], counts: list[int]) -> Any:
    return _wrap_buffers(type_, sum(counts), [None, b"".join(map(operator.mul, packed, counts, strict=True))])


def _repeat_integers(type_: Any, values: list[int], counts: list[int]) -> Any:
    return _repeat_packed(type_, map(_INT64.pack, values), counts)


def _repeat_strings[T](values: list[T], counts: list[int], format_value: Callable[[T], str | None]) -> Any:
    """Repeat each value `counts` times. `format_value` returns a different text for each value, or None for null."""
    texts: list[str] = []
    codes = dict.fromkeys(values, _INT32.pack(-1))
    for value in codes:
        if (text := format_value(value)) is not None:
            codes[value] = _INT32.pack(len(texts))
            texts.append(text)
    if not texts:
        return pa.nulls(sum(counts), _DICTIONARY)
    numbers = _repeat_packed(pa.int32(), map(codes.__getitem__, values), counts)
    if len(texts) < len(codes):
        numbers = pc.if_else(pc.less(numbers, 0), pa.scalar(None, pa.int32()), numbers)
    return _build_dictionary_array(numbers, texts)
