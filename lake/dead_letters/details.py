"""Format one dead letter, for `edgewater dead-letters show` and the console."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any

import msgspec

from edgewater.protocol.fixed_phrases import parse_rejecting_table
from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns, escape_text

from .payload_preview import ROWS_SHOWN, format_message_preview
from .search import format_payload, is_of_stateful_step

_VALUE_CHARACTERS_MAX = 200
_LABELS = {
    "id": "id",
    "received_at": "received",
    "device": "device",
    "job": "job",
    "step_table": "table",
    "row_key": "key",
    "row_ts": "row time",
    "topic": "topic",
    "partition": "partition",
    "offset": "offset",
    "epoch": "epoch",
    "seq": "seq",
}


def format_details(
    letter: Mapping[str, Any], width: int | None = None, ellipsis: str = "…", rows_max: int = ROWS_SHOWN
) -> list[str]:
    """Return the origin, the time, the reason and the payload as lines. A batch's rows are fitted to `width`."""
    labels = _LABELS | {"received_at": "failed"} if letter["step_table"] else _LABELS
    lines = []
    for name, label in labels.items():
        if (value := letter[name]) is not None:
            text = format_time(value) if isinstance(value, datetime) else str(value)
            lines.append(f"{label:<10}{escape_text(text)}")
    reason = [escape_text(line.expandtabs()) for line in (letter["reason"] or "(none)").splitlines()]
    payload = letter["payload"]
    if is_of_stateful_step(letter):
        heading = "rejected result" if parse_rejecting_table(letter["reason"] or "") else "input row"
        content = _format_row(payload, ellipsis)
    else:
        heading = f"payload, {count_of(len(payload or b''), 'byte')}"
        content = format_message_preview(payload, None if width is None else width - 2, ellipsis, rows_max)
    return [*lines, "", "reason", *_indent(reason), "", heading, *_indent(content or format_payload(payload))]


def format_time(time: datetime | None) -> str:
    return "" if time is None else f"{time:%Y-%m-%d %H:%M:%S}Z"


def _indent(lines: list[str]) -> list[str]:
    return [f"  {line}".rstrip() for line in lines]


def _format_row(payload: bytes | None, ellipsis: str) -> list[str] | None:
    """Return a line for each column, or None if the payload is not a JSON object."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        cells = []
        for name, value in msgspec.json.decode(payload or b"", type=dict[str, msgspec.Raw]).items():
            text = bytes(value).decode()
            if len(text) > _VALUE_CHARACTERS_MAX:
                text = text[:_VALUE_CHARACTERS_MAX] + ellipsis
            cells.append((escape_text(name), escape_text(text)))
        return align_columns(cells)
    return None
