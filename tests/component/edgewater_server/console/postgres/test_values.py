"""Encode DuckDB's results, and compare the bytes with what PostgreSQL itself sends for the same values."""

import json
import struct
from collections.abc import Iterator

import duckdb
import psycopg
import pyarrow as pa
import pytest

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.messages import MessageReader
from edgewater_server.console.postgres.values import conform_batch, encode_rows, find_type
from tests.support.required import requires
from tests.support.services.postgres import Postgres

TIMES = [
    "2026-03-29 00:59:59.999999", "2026-03-29 01:00:00", "2026-10-25 00:30:00.5", "2026-10-25 01:30:00.01",
    "1969-12-31 23:59:59.999999", "2000-01-01 00:00:00", "1850-01-01 00:00:00", "2050-07-01 12:00:10",
    "0987-06-05 04:03:20", "infinity", "-infinity",
]  # fmt: skip
LITERALS = {
    "bool": ["true", "false"],
    "int2": ["-32768", "0", "32767"],
    "int4": ["-2147483648", "258", "2147483647"],
    "int8": ["-9223372036854775808", "258", "9223372036854775807"],
    "float4": ["0.1", "-0", "NaN", "Infinity", "-Infinity", "3.4028235e38"],
    "float8": ["0.1", "100", "-0", "NaN", "Infinity", "-Infinity", "5e-324", "1.7976931348623157e308"],
    "numeric(38,0)": ["0", "10000", "-9999", "100000000", "9" * 38],
    "numeric(9,3)": ["0", "0.001", "-12345.6", "10000"],
    "numeric(38,10)": ["0", "0.0000000001", "-0.00001", "1234567890123456789012345678.0123456789"],
    "text": ["", "größe 🦆", 'a\n"b"\\'],
    "bytea": ["", "abc"],
    "date": ["2026-03-01", "1969-12-31", "0001-01-01", "9999-12-31", "12345-02-28", "infinity", "-infinity"],
    "time": ["00:00:00", "04:05:06.7", "23:59:59.999999", "24:00:00"],
    "timestamp": [*TIMES, "0001-01-01 00:00:00", "9999-12-31 23:59:59.999999", "200000-02-29 01:02:03.4"],
    "timestamptz": [time if "inf" in time else f"{time}+00" for time in TIMES],
    "interval": [
        "0 seconds", "1 day", "-1 day", "14 months 3 days 4 hours 0.5 seconds", "-14 months 3 days 1 hour",
        "-3 days 100 hours", "1 month -1 microsecond", "-1 month -2 days -3 hours",
    ],
}  # fmt: skip


@pytest.fixture(scope="module")
def run_duckdb() -> Iterator:
    with duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'UTC'")
        yield lambda sql: connection.sql(sql).to_arrow_reader().read_next_batch()


def split_rows(messages: bytes) -> list[list[bytes | None]]:
    rows = []
    while messages:
        kind, length = struct.unpack("!ci", messages[:5])
        assert kind == b"D"
        reader = MessageReader(messages[5 : 1 + length])
        rows.append([reader.read_value() for _ in range(reader.read_uint16())])
        reader.expect_end()
        messages = messages[1 + length :]
    return rows


def encode(batch: pa.RecordBatch, *, binary: bool = False, timezone: str = "UTC") -> list[list[bytes | None]]:
    return split_rows(encode_rows(batch, [binary] * batch.num_columns, timezone))


def test_types_and_bytes_equal_those_of_postgresql(run_duckdb) -> None:
    requires("postgresql")
    with Postgres() as server, psycopg.connect(server.url) as connection:
        for timezone in ("UTC", "Europe/Berlin", "Asia/Kolkata", "America/St_Johns"):
            connection.execute(f"SET TimeZone = '{timezone}'")
            for kind, literals in LITERALS.items():
                rows = ", ".join(f"('{literal}'::{kind})" for literal in literals)
                sql = f"SELECT v FROM (VALUES (NULL::{kind}), {rows}) t (v)"
                batch = run_duckdb(sql)
                for binary in (False, True):
                    result = connection.execute(sql, binary=binary).pgresult
                    expected = [[result.get_value(row, 0)] for row in range(result.ntuples)]
                    assert encode(batch, binary=binary, timezone=timezone) == expected, (kind, timezone, binary)
                found = find_type(batch.schema[0].type)
                assert (found.oid, found.size, found.modifier) == (result.ftype(0), result.fsize(0), result.fmod(0))


@pytest.mark.parametrize(
    ("expression", "name", "text", "binary"),
    [
        ("NULL", "text", None, None),
        ("true", "bool", "t", "01"),
        ("-1::TINYINT", "int2", "-1", "ffff"),
        ("65535::USMALLINT", "int4", "65535", "0000ffff"),
        ("4294967295::UINTEGER", "int8", "4294967295", "00000000ffffffff"),
        ("18446744073709551615::UBIGINT", "numeric", "18446744073709551615", "000500040000000007341a5802e103bb064f"),
        ("sum(20000)", "numeric", "20000", "00010001000000000002"),
        ("-0.00000001::DECIMAL(18, 10)", "numeric", "-0.0000000100", "0001fffe4000000a0001"),
        ("'-inf'::DOUBLE", "float8", "-Infinity", "fff0000000000000"),
        ("'b'::ENUM('a', 'b')", "text", "b", "62"),
        ("'\\x00\\xff'::BLOB", "bytea", "\\x00ff", "00ff"),
        ("'2000-01-01 00:00:00.5+00'::TIMESTAMPTZ", "timestamptz", "2000-01-01 05:30:00.5+05:30", "000000000007a120"),
        ("'2000-01-01 00:00:01'::TIMESTAMP_S", "timestamp", "2000-01-01 00:00:01", "00000000000f4240"),
        ("'2000-01-01 00:00:00.001'::TIMESTAMP_MS", "timestamp", "2000-01-01 00:00:00.001", "00000000000003e8"),
        ("'2000-01-01 00:00:00.0000019'::TIMESTAMP_NS", "timestamp", "2000-01-01 00:00:00.000001", "0000000000000001"),
        ("'infinity'::TIMESTAMP_NS", "timestamp", "infinity", "7fffffffffffffff"),
        ("'-infinity'::TIMESTAMPTZ", "timestamptz", "-infinity", "8000000000000000"),
        ("'0044-03-15 (BC)'::DATE", "date", "0044-03-15 BC", "fff49d7b"),
        ("INTERVAL '1 month 2 days 3 us'", "interval", "1 mon 2 days 00:00:00.000003", f"{3:016}{2:08}{1:08}"),
    ],
)
def test_value_has_its_type_and_both_formats(run_duckdb, expression: str, name: str, text, binary) -> None:
    batch = run_duckdb(f"SELECT {expression}")
    assert find_type(batch.schema[0].type).name == name
    assert encode(batch, timezone="Asia/Kolkata") == [[text and text.encode()]]
    assert encode(batch, binary=True) == [[binary and bytes.fromhex(binary)]]


@pytest.mark.parametrize("binary", [False, True])
@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("[[1, NULL], NULL, []]", [[1, None], None, []]),
        ("[0.5, 'nan'::DOUBLE]::DOUBLE[2]", [0.5, "NaN"]),
        ("{'a\"': true, b: 'null', c: NULL}", {'a"': True, "b": "null", "c": None}),
        ("MAP {1: ['x'], 2: NULL}", {"1": ["x"], "2": None}),
        ("['2026-01-01 00:00+00', 'infinity']::TIMESTAMPTZ[]", ["2026-01-01 05:30:00+05:30", "infinity"]),
        ("union_value(n := 2)::UNION(s TEXT, n INT)", 2),
    ],
)
def test_nested_value_is_json(run_duckdb, expression: str, expected: object, binary: bool) -> None:
    [[value]] = encode(run_duckdb(f"SELECT {expression}"), binary=binary, timezone="Asia/Kolkata")
    assert json.loads(value) == expected


@pytest.mark.parametrize("binary", [False, True])
def test_slices_of_every_duckdb_type_encode_like_the_whole_batch(run_duckdb, binary: bool) -> None:
    too_early = "timestamp, timestamp_s, timestamp_ms, timestamp_tz, date"
    batch = run_duckdb(f"SELECT * EXCLUDE ({too_early}) FROM test_all_types()")
    whole = encode(batch, binary=binary)
    assert len(whole) == 3
    assert encode(batch.slice(1), binary=binary) == whole[1:]
    assert encode(batch.slice(0, 1), binary=binary) == whole[:1]
    assert encode(batch.slice(3), binary=binary) == []


def test_each_column_has_its_own_format() -> None:
    batch = pa.record_batch({"a": [1, None], "b": [None, 2]})
    assert split_rows(encode_rows(batch, [False, True], "UTC")) == [[b"1", None], [None, bytes(7) + b"\2"]]


def test_time_that_the_binary_format_cannot_hold_is_refused(run_duckdb) -> None:
    batch = run_duckdb("SELECT timestamp FROM test_all_types() LIMIT 1")
    assert encode(batch) == [[b"290309-12-22 00:00:00 BC"]]
    with pytest.raises(PostgresError, match="too far in the past"):
        encode(batch, binary=True)


def test_batch_is_cast_to_the_described_types_unless_a_value_would_change() -> None:
    schema = pa.schema({"a": pa.int64(), "b": pa.null()})
    batch = conform_batch(pa.record_batch({"a": pa.array([1], pa.int32()), "b": ["x"]}), schema)
    assert encode(batch, binary=True) == [[bytes(7) + b"\1", b"x"]]
    with pytest.raises(PostgresError, match="column a was described as int8"):
        conform_batch(pa.record_batch({"a": [1.5], "b": ["x"]}), schema)
    with pytest.raises(PostgresError, match="column a was described as numeric"):
        conform_batch(pa.record_batch({"a": [0.25]}), pa.schema({"a": pa.decimal128(2, 1)}))
    with pytest.raises(PostgresError, match="must not change result type"):
        conform_batch(pa.record_batch({"a": [1]}), schema)
