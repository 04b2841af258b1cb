"""Recognize the COPY statements of ADBC and Polars, and divide the answer into messages as PostgreSQL does."""

import pyarrow as pa
import pytest

from edgewater_server.console.postgres.copy_out import CopyRequest, encode_copy, parse_copy
from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.messages import frame

HEADER = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0"


@pytest.mark.parametrize("options", ["(FORMAT binary)", "WITH BINARY", "with ( format 'binary' );"])
def test_binary_copy_of_a_query_is_unwrapped(options: str) -> None:
    query = "SELECT count(*),\n') TO STDOUT BINARY'"
    assert parse_copy(f" copy ({query}) TO STDOUT {options}") == CopyRequest(query)


def test_other_statement_is_not_a_copy() -> None:
    assert parse_copy("SELECT 'COPY (SELECT 1) TO STDOUT BINARY'") is None


@pytest.mark.parametrize(
    "sql",
    [
        "COPY (SELECT 1) TO STDOUT",
        "COPY (SELECT 1) TO STDOUT (FORMAT csv)",
        "COPY (SELECT 1) TO 'file' (FORMAT binary)",
        "COPY readings FROM STDIN BINARY",
    ],
)
def test_any_other_copy_is_refused(sql: str) -> None:
    with pytest.raises(PostgresError, match="the only COPY that is supported"):
        parse_copy(sql)


def test_header_is_sent_with_the_first_row_or_else_with_the_trailer() -> None:
    batch = pa.record_batch({"a": ["x", None]})
    start, done = frame(b"H", b"\1\0\1\0\1"), frame(b"c")
    first, second = b"\0\1\0\0\0\1x", b"\0\1\xff\xff\xff\xff"
    rows = b"".join(frame(b"d", body) for body in (HEADER + first, second, first, second, b"\xff\xff"))
    assert b"".join(encode_copy(batch.schema, [batch.slice(0, 0), batch, batch], "UTC")) == start + rows + done
    assert b"".join(encode_copy(batch.schema, [], "UTC")) == start + frame(b"d", HEADER + b"\xff\xff") + done
