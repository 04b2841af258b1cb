"""Format a payload in Edgewater's wire format for display: its header, and its first rows as a table.

Limits: one message is decoded, within the limits of the wire format, and ROWS_SHOWN rows are shown by default.
"""

from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.batch_to_rows import decode_column_values
from edgewater.protocol.columns import ARRAY_TYPECODES, Column
from edgewater.protocol.wire import Header, Kind, decode_columns, decode_header
from edgewater.text.tables import escape_text, format_table
from lake.output.value_summaries import summarize_array, summarize_bytes
from lake.snapshots.time_travel import format_record_time

ROWS_SHOWN = 10


def format_message_preview(
    payload: bytes | None, width: int | None = None, ellipsis: str = "…", rows_max: int = ROWS_SHOWN
) -> list[str] | None:
    """Return the preview as lines, with the table fitted to `width`. Return None if `payload` has no valid header."""
    try:
        header, body = decode_header(payload or b"")
    except DecodeError:
        return None
    lines = _format_header(header)
    if header.kind is not Kind.BATCH:
        return lines
    try:
        columns = decode_columns(header, body)
        values = [_format_first_values(column, rows_max) for column in columns]
    except (DecodeError, IndexError, UnicodeDecodeError) as error:
        return [*lines, "", f"its rows cannot be read: {escape_text(str(error))}"]
    names = [escape_text(column.name) for column in columns]
    numeric = [column.type in ("float64", "int64") for column in columns]
    text = format_table([names, *map(list, zip(*values, strict=True))], numeric, width=width, ellipsis=ellipsis)
    lines += ["", *text.lines]
    if header.rows > rows_max:
        lines.append(f"(the first {rows_max:,} of {header.rows:,} rows)")
    if text.columns_left_out:
        lines.append(f"(no room for {', '.join(names[-text.columns_left_out :])})")
    return lines


def _format_header(header: Header) -> list[str]:
    fields = {
        "message": header.kind.name.lower(),
        "device": header.device,
        "stream": header.stream,
        "function": header.function,
        "rows": f"{header.rows:,}" if header.rows else "",
    }
    return [f"{name:<10}{value}" for name, value in fields.items() if value]


def _format_first_values(column: Column, rows_max: int) -> list[str]:
    return [_format_cell(value, column.type) for value in decode_column_values(column)[:rows_max]]


def _format_cell(value: Any, type: str) -> str:
    if value is None:
        return ""
    if type == "timestamp":
        return format_record_time(value)
    if type == "bytes":
        return summarize_bytes(value)
    if type in ARRAY_TYPECODES:
        return summarize_array(value, len(value), digits=7)
    return str(value).lower() if type == "bool" else escape_text(str(value))
