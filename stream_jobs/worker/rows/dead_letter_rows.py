"""Build the rows of the tables `dead_letters` (rejected input) and `skipped` (batches that will never arrive).

Guarantees: the rows are committed in the same transaction as the offsets, so each appears exactly once.

Limits: a dead letter holds its complete message (at most LOG_RECORD_BYTES_MAX) and a reason of bounded length.
"""

from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from edgewater.protocol.wire import Kind
from lake.tables import schema

from .decoding import RejectedRecord, SkippedRows

DEAD_LETTERS = "dead_letters"
SKIPPED = "skipped"


def build_dead_letter_rows(letters: Sequence[RejectedRecord]) -> Any:
    """Return a table with one row for each dead letter."""
    headers = [letter.header for letter in letters]
    origins = [letter.origin for letter in letters]
    columns = {
        "payload": [letter.record.value if letter.payload is None else letter.payload for letter in letters],
        "reason": [_escape_invalid_utf8(letter.reason) for letter in letters],
        "topic": [_escape_invalid_utf8(letter.topic) for letter in letters],
        "partition": [letter.record.partition for letter in letters],
        "offset": [letter.record.offset for letter in letters],
        "device": [None if letter.header is None else letter.child or letter.header.device for letter in letters],
        "epoch": [None if header is None else header.epoch for header in headers],
        "seq": [None if header is None else header.seq_first for header in headers],
        "received_at": [letter.record.append_time_ms * 1000 for letter in letters],
        "job": [letter.job for letter in letters],
        "source": [None if origin is None else origin.source for origin in origins],
        "source_offset": [None if origin is None else origin.offset for origin in origins],
        "source_key": [None if origin is None else origin.key for origin in origins],
        "source_ts": [None if origin is None else origin.time_us for origin in origins],
    }
    absent = {field.name: pa.nulls(len(letters), field.type) for field in schema.DEAD_LETTERS}
    return pa.table(absent | columns, schema=schema.DEAD_LETTERS)


def build_skipped_rows(entries: Sequence[SkippedRows]) -> Any:
    """Return a table with one row for each stream of each gap record."""
    assert all(entry.header.kind is Kind.SKIP for entry in entries)
    return pa.table(
        {
            "device": [entry.header.device for entry in entries],
            "epoch": [entry.header.epoch for entry in entries],
            "seq_first": [entry.seq_first for entry in entries],
            "seq_last": [entry.seq_last for entry in entries],
            "stream": [entry.stream for entry in entries],
            "rows": [entry.rows for entry in entries],
            "reason": [entry.header.reason.name.lower() for entry in entries],
            "received_at": [entry.received_at_us for entry in entries],
        },
        schema=schema.SKIPPED,
    )


def _escape_invalid_utf8(reason: str) -> str:
    """Escape characters that UTF-8 cannot encode, since a traceback can quote anything."""
    return reason.encode("utf-8", "backslashreplace").decode()
