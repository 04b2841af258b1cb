"""Format a payload in Edgewater's wire format for display: its header, and its first rows as a table.

Limits: one message is decoded, within the limits of the wire format, and ROWS_SHOWN rows are shown.
"""

from __future__ import annotations

from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.batch_to_rows import values_of
from edgewater.protocol.columns import Column
from edgewater.protocol.wire import Header, Kind, decode_columns, decode_header
from edgewater.text.tables import escaped, table_lines
from lake.time_travel import time_text

__all__ = ["ROWS_SHOWN", "message_lines"]

ROWS_SHOWN = 10


def message_lines(payload: bytes | None, width: int | None = None, ellipsis: str = "…") -> list[str] | None:
    """Return the preview as lines, with the table fitted to `width`. Return None if `payload` has no valid header."""
    try:
        header, body = decode_header(payload or b"")
    except DecodeError:
        return None
    lines = _about(header)
    if header.kind is not Kind.BATCH:
        return lines
    try:
        columns = decode_columns(header, body)
        values = [_texts(column) for column in columns]
    except (DecodeError, IndexError, UnicodeDecodeError) as error:
        return [*lines, "", f"its rows cannot be read: {escaped(str(error))}"]
    names = [escaped(column.name) for column in columns]
    numeric = [column.type in ("float64", "int64") for column in columns]
    text = table_lines([names, *map(list, zip(*values, strict=True))], numeric, width=width, ellipsis=ellipsis)
    lines += ["", *text.lines]
    if header.rows > ROWS_SHOWN:
        lines.append(f"(the first {ROWS_SHOWN} of {header.rows:,} rows)")
    if text.columns_left_out:
        lines.append(f"(no place for {', '.join(names[-text.columns_left_out :])})")
    return lines


def _about(header: Header) -> list[str]:
    fields = {
        "message": header.kind.name.lower(),
        "device": header.device,
        "stream": header.stream,
        "function": header.function,
        "rows": f"{header.rows:,}" if header.rows else "",
    }
    return [f"{name:<10}{value}" for name, value in fields.items() if value]


def _texts(column: Column) -> list[str]:
    return [_text(value, column.type) for value in values_of(column)[:ROWS_SHOWN]]


def _text(value: Any, type: str) -> str:
    if value is None:
        return ""
    if type == "timestamp":
        return time_text(value)
    return str(value).lower() if type == "bool" else escaped(str(value))
