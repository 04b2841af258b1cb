"""List dead letters, look one up by id, and format its payload for display.

A dead letter's id is its origin: `topic/partition/offset` in the message log, or `device/epoch/seq` if the device
itself rejected the input. Several dead letters can have the same origin, such as one record that two jobs rejected, or
the lines of one batch. The suffixes `#2`, `#3` and so on distinguish them.

Limits: a listing returns no payloads. At most SHOWN_BYTES_MAX bytes of a payload are displayed.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from edgewater.errors import RejectError, quote_value
from edgewater.text.tables import escape_text
from lake.internal_snapshot import InternalSnapshot

__all__ = [
    "LOG_POSITION_SQL",
    "SHOWN_BYTES_MAX",
    "DeadLetterFilter",
    "format_payload",
    "get_dead_letter",
    "list_dead_letters",
]

SHOWN_BYTES_MAX = 4096
_HEX_BYTES_PER_LINE = 16

LOG_POSITION_SQL = """concat_ws('/', topic, "partition", "offset")"""
"""A SQL expression over `dead_letters` that gives a dead letter's position in the message log."""
_WITH_ORIGIN = f"""
    SELECT *,
        CASE WHEN "offset" IS NULL THEN concat_ws('/', device, epoch, seq)
        ELSE {LOG_POSITION_SQL} END AS place
    FROM dead_letters
"""  # noqa: S608 - constants
_WITH_IDS = f"""
    SELECT *,
        CASE WHEN nth = 1 THEN place ELSE place || '#' || nth END AS id
    FROM (
        SELECT *,
            row_number() OVER (
                PARTITION BY place ORDER BY received_at, job, topic, reason, md5(coalesce(payload, ''::BLOB))
            ) AS nth
        FROM ({_WITH_ORIGIN})
    )
"""  # noqa: S608 - constants
_COLUMNS = 'id, received_at, device, job, topic, "partition", "offset", epoch, seq, reason'


@dataclass(frozen=True, slots=True)
class DeadLetterFilter:
    """Selects dead letters. A field that is None matches all of them."""

    device: str | None = None
    job: str | None = None
    since: datetime | None = None


def list_dead_letters(
    snapshot: InternalSnapshot, letter_filter: DeadLetterFilter, limit: int
) -> tuple[list[dict[str, Any]], int]:
    """Return the newest `limit` matches, newest first and without payloads, and the total number of matches."""
    conditions = ["true"]
    parameters = []
    for condition, value in (
        ("device = ?", letter_filter.device),
        ("job = ?", letter_filter.job),
        ("received_at >= ?", letter_filter.since),
    ):
        if value is not None:
            conditions.append(condition)
            parameters.append(value)
    where = " AND ".join(conditions)
    (total,) = snapshot.query(f"SELECT count(*) AS n FROM dead_letters WHERE {where}", parameters).dicts()  # noqa: S608 - constants
    rows = snapshot.query(
        f"SELECT {_COLUMNS}, octet_length(payload) AS payload_bytes FROM ({_WITH_IDS}) WHERE {where} "  # noqa: S608 - constants
        f"ORDER BY received_at DESC NULLS LAST, id LIMIT {max(0, limit)}",
        parameters,
    )
    return rows.dicts(), total["n"]


def get_dead_letter(snapshot: InternalSnapshot, identifier: str) -> dict[str, Any]:
    """Return one dead letter with its payload. Raise RejectError if the id does not exist."""
    origin, _, nth = identifier.partition("#")
    if not nth:
        number = 1
    elif nth.isdecimal():
        number = int(nth)
    else:
        number = 0  # No dead letter has this number.
    rows = snapshot.query(
        f"SELECT {_COLUMNS}, payload FROM ({_WITH_IDS}) WHERE place = ? AND nth = ?",  # noqa: S608 - constants
        [origin, number],
    )
    matches: list[dict[str, Any]] = rows.dicts()
    if not matches:
        raise RejectError(
            f"there is no dead letter {quote_value(identifier)}; `edgewater dead-letters list` shows their ids "
            "(topic/partition/offset, or device/epoch/seq)"
        )
    return matches[0]


def format_payload(payload: bytes | None) -> list[str]:
    """Format a payload as text if possible, otherwise as a hex dump. A last line says if it was truncated."""
    if not payload:
        return ["(empty)"]
    head = payload[:SHOWN_BYTES_MAX]
    lines = _format_as_text(head) or _format_as_hex(head)
    if len(payload) > len(head):
        lines.append(f"({len(head):,} of {len(payload):,} bytes; --raw into a file or a pipe gives all)")
    return lines


def _format_as_text(content: bytes) -> list[str] | None:
    """Return the lines of `content`, or None if it is not printable UTF-8. A truncated last character is ignored."""
    try:
        text = content.decode()
    except UnicodeDecodeError as error:
        if len(content) < SHOWN_BYTES_MAX or error.start < len(content) - 3:
            return None
        text = content[: error.start].decode()
    if not all(character.isprintable() or character in "\r\n\t" for character in text):
        return None
    return [escape_text(line.expandtabs()) for line in text.splitlines()]


def _format_as_hex(content: bytes) -> list[str]:
    lines = []
    for start in range(0, len(content), _HEX_BYTES_PER_LINE):
        chunk = content[start : start + _HEX_BYTES_PER_LINE]
        characters = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in chunk)
        lines.append(f"{start:08x}  {chunk.hex(' ', 1):<{_HEX_BYTES_PER_LINE * 3 - 1}}  {characters}")
    return lines
