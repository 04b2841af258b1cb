"""Read and split the batches in which a gateway sends the rows of its children (`wire.CHILDREN_VERSION`).

Their column `device` has short names. This module is the only place that makes device names of them, and it
takes the gateway from the header, which the bridge has compared with the authenticated topic.

Guarantees: any input either succeeds or raises DecodeError. A part has nothing of the rows that it leaves out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from msgspec.structs import replace

from edgewater.errors import DecodeError, RejectError

from . import wire
from .batch_to_rows import decode_column_values
from .columns import Column, build_column, dictionary_column
from .names import child_device
from .streams import DEVICE


class ChildNameError(DecodeError):
    """Some rows of a batch have an invalid child name. The other rows may be valid."""


def is_child_batch(header: wire.Header) -> bool:
    return header.body_version == wire.CHILDREN_VERSION and header.kind is wire.Kind.BATCH


def resolve_children(header: wire.Header, columns: Sequence[Column]) -> Column:
    """Return a dictionary column with the full name of each row's device. Raise DecodeError if there is none."""
    short_names = _find_short_names(columns)
    if short_names.type == "string":
        codes: dict[str, int] = {}
        row_codes = [codes.setdefault(name, len(codes)) for name in _decode_values(short_names)]
        short_names = dictionary_column(DEVICE, row_codes, tuple(codes))

    try:
        return replace(short_names, names=tuple(child_device(header.device, name) for name in short_names.names))
    except RejectError as error:
        raise ChildNameError(str(error)) from None


def count_child_rows(message: bytes) -> Counter[str]:
    """Return the number of rows of each child by its full name. Rows with an invalid name count for ""."""
    header, body = wire.decode_header(message)
    return Counter(_list_row_devices(header, wire.decode_columns(header, body)))


def split_children(message: bytes, get_key: Callable[[str], Any] = str) -> dict[Any, bytes]:
    """Split a batch into one message for each child, or for each result of `get_key` for the children's full names.

    Rows with an invalid name have the full name "". Each part keeps the gateway's header.
    """
    header, body = wire.decode_header(message)
    columns = wire.decode_columns(header, body)

    indexes_by_key: dict[Any, list[int]] = {}
    for index, device in enumerate(_list_row_devices(header, columns)):
        indexes_by_key.setdefault(get_key(device), []).append(index)

    values = [_decode_values(column) for column in columns]
    parts = {}
    try:
        for key, indexes in indexes_by_key.items():
            selected = []
            for column, column_values in zip(columns, values, strict=True):
                part_values = [column_values[index] for index in indexes]
                selected.append(build_column(column.name, column.type, part_values))
            parts[key] = wire.encode_part(header, wire.encode_columns(selected), len(indexes))
    except RejectError as error:
        raise DecodeError(str(error)) from None
    return parts


def _find_short_names(columns: Sequence[Column]) -> Column:
    column = columns[0]
    if column.name != DEVICE or column.type not in ("string", "dictionary") or column.validity is not None:
        raise DecodeError(f"a batch of children must begin with a text column {DEVICE} that has no nulls")
    return column


def _decode_values(column: Column) -> list[Any]:
    try:
        return decode_column_values(column)
    except (IndexError, UnicodeDecodeError) as error:
        raise DecodeError(f"column {column.name}: {error}") from None


def _list_row_devices(header: wire.Header, columns: Sequence[Column]) -> list[str]:
    short_names = _decode_values(_find_short_names(columns))
    devices = {}
    for name in dict.fromkeys(short_names):
        try:
            devices[name] = child_device(header.device, name)
        except RejectError:
            devices[name] = ""  # `resolve_children` reports it.
    return [devices[name] for name in short_names]
