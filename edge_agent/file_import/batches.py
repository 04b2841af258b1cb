"""Build the batches that a spool accepts from the readings and rejected rows of a file."""

from __future__ import annotations

import contextlib
import dataclasses
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from edge_agent.spool.spool import NewBatch
from edgewater import limits
from edgewater.errors import quote_value
from edgewater.file_formats import DeviceReadings, RejectedRow
from edgewater.protocol import columns, wire
from edgewater.protocol.streams import DEAD_LETTER_CHARACTERS_MAX, DEAD_LETTERS, DEVICE, READINGS, READINGS_TEXT

BATCH_READINGS = 16_384
TEXT_CHARACTERS_MAX = 96 * limits.KIB
DEAD_LETTER_BATCH_CHARACTERS_MAX = 64 * limits.KIB
_FILE_NAME_CHARACTERS_MAX = 100
_NAMES_BYTES_MAX = 128 * limits.KIB
_NAME_OFFSET_BYTES = 4
_ROW_BYTES = 20
"""A row takes this much besides its strings: its timestamp, and its value and name code or three string offsets."""

# Every batch fits uncompressed. A character takes up to 4 bytes, and the code of a child's name 1.
assert BATCH_READINGS * (_ROW_BYTES + 1) + _NAMES_BYTES_MAX < limits.BATCH_BYTES_MAX
assert 4 * TEXT_CHARACTERS_MAX + 2 * limits.STRING_BYTES_MAX <= limits.BATCH_BYTES_MAX
assert 4 * (DEAD_LETTER_BATCH_CHARACTERS_MAX + 3 * DEAD_LETTER_CHARACTERS_MAX) < limits.BATCH_BYTES_MAX

T = TypeVar("T")


def limit_names(items: Iterable[T], get_names: Callable[[T], Iterable[str]]) -> Iterator[list[T]]:
    """Yield runs of items whose distinct names fit into one batch."""
    group: list[T] = []
    seen: set[str] = set()
    size = 0
    for item in items:
        names = set(get_names(item))
        if group and size + _measure_names(names - seen) > _NAMES_BYTES_MAX:
            yield group
            group = []
            seen = set()
            size = 0
        group.append(item)
        size += _measure_names(names - seen)
        seen |= names
    if group:
        yield group


def _measure_names(names: Iterable[str]) -> int:
    return sum(len(name.encode()) + _NAME_OFFSET_BYTES for name in names)


def split_readings(part: DeviceReadings) -> Iterator[DeviceReadings]:
    """Split readings into parts that each fit into one batch."""
    if isinstance(part.values, array):
        ends = list(range(BATCH_READINGS, len(part.ts_us), BATCH_READINGS))
    else:
        ends = []
        characters = 0
        for index, text in enumerate(part.values):
            size = len(str(text)) + _ROW_BYTES
            characters += size
            if characters > TEXT_CHARACTERS_MAX:
                ends.append(index)
                characters = size
    start = 0
    for end in (*ends, len(part.ts_us)):
        if end > start:
            yield part._replace(ts_us=part.ts_us[start:end], codes=part.codes[start:end], values=part.values[start:end])
        start = end


def build_readings_batch(parts: Sequence[DeviceReadings], function: str) -> NewBatch:
    """Join parts that fit into one batch together. Their values must be all numbers or all strings."""
    ts_us = array("q", b"".join(part.ts_us for part in parts))
    numbers = [part.values for part in parts if isinstance(part.values, array)]
    if numbers:
        values = columns.float_column("value", array("d", b"".join(numbers)))
    else:
        values = columns.string_column("value", [str(value) for part in parts for value in part.values])
    names = columns.dictionary_column("name", *_merge_dictionaries(parts))
    body = wire.encode_columns([columns.timestamp_column("ts", ts_us), names, values])
    return NewBatch(READINGS if numbers else READINGS_TEXT, len(ts_us), body, function)


def _merge_dictionaries(parts: Sequence[DeviceReadings]) -> tuple[array[int], tuple[str, ...]]:
    """Merge the parts' dictionary-encoded name columns, and return the codes and the shared list of names."""
    code_by_name: dict[str, int] = {}
    codes = array("i")
    for part in parts:
        new_codes = [code_by_name.setdefault(name, len(code_by_name)) for name in part.names]
        is_same_order = new_codes == list(range(len(new_codes)))
        codes.extend(part.codes if is_same_order else map(new_codes.__getitem__, part.codes))
    return array("B", codes) if len(code_by_name) <= 256 else codes, tuple(code_by_name)


def assign_to_child(batch: NewBatch, child: str) -> NewBatch:
    """Return `batch` as one in which a gateway sends the rows of `child`, which is a short name."""
    device = columns.dictionary_column(DEVICE, array("B", bytes(batch.rows)), (child,))
    return dataclasses.replace(batch, body=wire.encode_columns([device, *wire.decode_body(batch.body, batch.rows)]))


def to_storable_text(text: str) -> str:
    """Truncate `text` for a dead letter, and escape it if it cannot be encoded as UTF-8."""
    with contextlib.suppress(UnicodeEncodeError):
        text.encode()
        return text[:DEAD_LETTER_CHARACTERS_MAX]
    return quote_value(text)[:DEAD_LETTER_CHARACTERS_MAX]


def build_dead_letter_batches(
    rejected: Sequence[RejectedRow], file_name: str, now_us: int, function: str
) -> list[NewBatch]:
    """Return the rejected rows as dead letters, in as many batches as they need."""
    # Tables can store only valid UTF-8, and a file name may not be.
    file_name = file_name[-_FILE_NAME_CHARACTERS_MAX:].encode("utf-8", "backslashreplace").decode()
    groups: list[list[tuple[str, str, str]]] = []
    characters = 0
    for row in rejected:
        if not groups or characters > DEAD_LETTER_BATCH_CHARACTERS_MAX:
            groups.append([])
            characters = 0
        texts = (to_storable_text(row.text), to_storable_text(row.reason), f"{file_name}:{row.row}")
        groups[-1].append(texts)
        characters += sum(map(len, texts)) + _ROW_BYTES
    return [NewBatch(DEAD_LETTERS, len(group), _encode_dead_letters(group, now_us), function) for group in groups]


def _encode_dead_letters(dead_letters: Sequence[tuple[str, str, str]], now_us: int) -> bytes:
    payloads, reasons, places = zip(*dead_letters, strict=True)
    return wire.encode_columns(
        [
            columns.timestamp_column("ts", [now_us] * len(dead_letters)),
            columns.string_column("payload", payloads),
            columns.string_column("reason", reasons),
            columns.string_column("place", places),
        ]
    )
