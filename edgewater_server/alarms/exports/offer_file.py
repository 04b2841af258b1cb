"""A file with the keys of the rows that were sent since the last commit.

A receiver may have a row whose outcome a kill has lost. If the row then leaves the table, only its recorded key can
delete it. A commit before each batch would take twenty flushes, and this file takes one.

Format: each line is a JSON object with a list for each column of `edgewater_sent`. A missing column is null.
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec
import pyarrow as pa

from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.system.files.durable_files import sync_entry

OFFERS_FILE = "offered-rows.jsonl"


def append_offers(path: Path, records: pa.Table) -> None:
    """Add `records` durably. Raise OSError if that fails."""
    columns = {name: records[name].to_pylist() for name in records.column_names if _has_values(records[name])}
    with open(path, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        is_new = not file.tell()
        file.write(b"\n" + msgspec.json.encode(columns))  # The last line may have been cut short.
        file.flush()
        os.fsync(file.fileno())
    if is_new:
        sync_entry(path)


def read_offers(path: Path) -> list[pa.Table]:
    """Return the records of each complete line. The rows of a line that a power loss has cut short were not sent."""
    parts = []
    for line in path.read_bytes().splitlines() if path.exists() else []:
        with suppress(*DECODE_ERRORS):
            parts.append(pa.table(msgspec.json.decode(line, type=dict[str, list[str | int | None]])))
    return parts


def _has_values(column: pa.ChunkedArray) -> bool:
    return bool(column.null_count < len(column))
