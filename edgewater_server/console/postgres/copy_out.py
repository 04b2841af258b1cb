"""Answer `COPY (SELECT ...) TO STDOUT` in the binary format, with which ADBC and Polars read results.

Only the inner query reaches DuckDB, and it is checked like any other.
"""

import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import pyarrow as pa

from .errors import PostgresError
from .messages import frame
from .values import encode_rows

_COPY = re.compile(r"\s*+COPY\b", re.IGNORECASE)
_BINARY_COPY = re.compile(
    r"""\s*+ COPY \s*+ \( (?P<query>.*) \) \s*+ TO \s++ STDOUT \b \s*+ (WITH \b \s*+)?
    (BINARY | \( \s*+ FORMAT \s++ (?P<quote>['"]?) BINARY (?P=quote) \s*+ \)) [\s;]*+""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)
_TRAILER = b"\xff\xff"


@dataclass(frozen=True, slots=True)
class CopyRequest:
    """A COPY statement. `query` is the SQL between its parentheses."""

    query: str


def parse_copy(sql: str) -> CopyRequest | None:
    """Return None if `sql` is not a COPY statement. Raise PostgresError if it is one that is not supported."""
    if not _COPY.match(sql):
        return None
    if match := _BINARY_COPY.fullmatch(sql):
        return CopyRequest(match["query"])
    raise PostgresError(
        "0A000",
        "the only COPY that is supported is COPY (SELECT ...) TO STDOUT (FORMAT binary); "
        "for CSV, run the SELECT with psql --csv",
    )


def encode_copy(schema: pa.Schema, batches: Iterable[pa.RecordBatch], timezone: str) -> Iterator[bytes]:
    """Yield the messages from CopyOutResponse to CopyDone.

    Clients rely on PostgreSQL's division into messages: one for each row, and the header is part of the first.
    """
    binary = [True] * len(schema)
    yield frame(b"H", struct.pack(f"!bH{len(schema)}H", 1, len(schema), *binary))
    header = _HEADER
    for batch in batches:
        messages = encode_rows(batch, binary, timezone, b"d")
        if header and messages:
            end = 1 + int.from_bytes(messages[1:5])
            messages = frame(b"d", header + messages[5:end]) + messages[end:]
            header = b""
        yield messages
    yield frame(b"d", header + _TRAILER) + frame(b"c")
