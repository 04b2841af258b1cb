"""List dead letters, look one up by id, and format its payload for display.

A dead letter's id is its origin: `topic/partition/offset` in the message log, or `device/epoch/seq` if the device
itself rejected the input, or the table of a stateful step and a hash of the row. Several dead letters can have the same
origin, such as one record that two jobs rejected, or the lines of one batch. The suffixes `#2`, `#3` and so on
distinguish them.

Limits: a listing returns no payloads. At most SHOWN_BYTES_MAX bytes of a payload are displayed.
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.fixed_phrases import (
    PARTIAL_REASON_PREFIX,
    REFUSED_REASON_PREFIX,
    parse_failed_step,
    parse_step_traceback,
)
from edgewater.text.tables import escape_text
from lake.snapshots.catalog import find_job_id
from lake.snapshots.internal_snapshot import InternalSnapshot

SHOWN_BYTES_MAX = 4096
_HEX_BYTES_PER_LINE = 16
_HASH_CHARACTERS = 12

LOG_POSITION_SQL = """concat_ws('/', topic, "partition", "offset")"""
"""A SQL expression over `dead_letters` that gives a dead letter's position in the message log."""
MAPPING_SQL = (
    rf"nullif(regexp_extract(reason, '^(?:{PARTIAL_REASON_PREFIX}|{REFUSED_REASON_PREFIX})?mapping (\S+): ', 1), '')"
)
"""A SQL expression over `dead_letters` that gives the mapping that has rejected a dead letter, or NULL."""
_WITH_ORIGIN = f"""
    SELECT *,
        CASE WHEN "offset" IS NOT NULL THEN {LOG_POSITION_SQL}
        WHEN step_table IS NOT NULL OR (job IS NOT NULL AND epoch IS NULL)
            THEN concat_ws('/', coalesce(step_table, job), left(md5(payload), {_HASH_CHARACTERS}))
        ELSE concat_ws('/', device, epoch, seq) END AS place
    FROM dead_letters
"""  # noqa: S608 - constants
WITH_IDS_SQL = f"""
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
_COLUMNS = 'id, received_at, device, job, topic, "partition", "offset", epoch, seq, step_table, row_key, row_ts, reason'


@dataclass(frozen=True, slots=True)
class DeadLetterFilter:
    """Selects dead letters. A field that is None matches all of them."""

    device: str | None = None
    job: str | None = None
    since: datetime | None = None
    mapping: str | None = None
    only_other: bool = False
    """Whether to select only those that neither a job nor a mapping has rejected."""


def build_filter_condition(snapshot: InternalSnapshot, letter_filter: DeadLetterFilter) -> tuple[str, list[object]]:
    """Return the filter as a SQL condition on `dead_letters`, and its parameters."""
    job = letter_filter.job
    if job is not None:
        job = find_job_id(snapshot.catalog, job) or job  # A job's id is its name before any renaming.
    conditions = ["true"]
    parameters: list[object] = []
    for condition, value in (
        ("device = ?", letter_filter.device),
        ("job = ?", job),
        (f"{MAPPING_SQL} = ?", letter_filter.mapping),
        ("received_at >= ?", letter_filter.since),
    ):
        if value is not None:
            conditions.append(condition)
            parameters.append(value)
    if letter_filter.only_other:
        conditions.append(f"job IS NULL AND {MAPPING_SQL} IS NULL")
    return " AND ".join(conditions), parameters


def count_dead_letters(snapshot: InternalSnapshot, where: str, parameters: Sequence[object] = ()) -> int:
    """Return the number of dead letters that meet a SQL condition."""
    (total,) = snapshot.query(f"SELECT count(*) AS n FROM dead_letters WHERE {where}", parameters).dicts()  # noqa: S608 - constants
    return int(total["n"])


def list_dead_letters(
    snapshot: InternalSnapshot, letter_filter: DeadLetterFilter, limit: int
) -> tuple[list[dict[str, Any]], int]:
    """Return the newest `limit` matches, newest first and without payloads, and the total number of matches."""
    where, parameters = build_filter_condition(snapshot, letter_filter)
    rows = snapshot.query(
        f"SELECT {_COLUMNS}, octet_length(payload) AS payload_bytes FROM ({WITH_IDS_SQL}) WHERE {where} "  # noqa: S608 - constants
        f"ORDER BY received_at DESC NULLS LAST, id LIMIT {max(0, limit)}",
        parameters,
    )
    return rows.dicts(), count_dead_letters(snapshot, where, parameters)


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
        f"SELECT {_COLUMNS}, payload FROM ({WITH_IDS_SQL}) WHERE place = ? AND nth = ?",  # noqa: S608 - constants
        [origin, number],
    )
    matches: list[dict[str, Any]] = rows.dicts()
    if not matches:
        raise RejectError(
            f"there is no dead letter {quote_value(identifier)}; `edgewater dead-letters list` shows their ids"
        )
    return matches[0]


def is_of_stateful_step(letter: Mapping[str, Any]) -> bool:
    """Return True if a step with `key=` failed. Its rows come from the lake, and have no position in the log."""
    return letter["job"] is not None and letter["offset"] is None


def format_step_letter_id(table: str, payload: bytes) -> str:
    """Return the id of a dead letter of the stateful step whose first table is `table`."""
    return f"{table}/{hashlib.md5(payload, usedforsecurity=False).hexdigest()[:_HASH_CHARACTERS]}"


def summarize_reason(reason: str | None) -> str:
    """Return a reason on one line. For a step that raised, this is the step's name and the exception."""
    reason = (reason or "").strip()
    traceback = parse_step_traceback(reason)
    if not traceback:
        return reason.partition("\n")[0]
    # The exception follows the last frame, whose lines are indented. Its message may have more lines.
    after_frames = traceback.rpartition('\n  File "')[2].splitlines()
    lines = [line for line in after_frames[1:] if line[:1].strip()] or after_frames[-1:]
    return f"step {parse_failed_step(reason)}: {lines[0]}"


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
