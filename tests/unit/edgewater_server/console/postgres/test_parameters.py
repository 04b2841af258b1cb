"""Infer the types of parameters, and decode the values that psycopg encodes."""

import random
import struct
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

import duckdb
import pytest
from psycopg.adapt import PyFormat, Transformer

from edgewater_server.console.postgres.errors import PostgresError
from edgewater_server.console.postgres.parameters import decode_parameter, infer_parameter_types, make_placeholder
from edgewater_server.console.postgres.types import TYPES, find_type

OIDS = {name: kind.oid for name, kind in TYPES.items()} | {f"{name}[]": kind.array_oid for name, kind in TYPES.items()}
VALUES = [
    True, False, -5, 2**20, -(2**63), 0.1, float("-inf"), "größe 'x'", "", b"\0\xff\\", UUID(int=7),
    Decimal("-12345.6780"), Decimal("0.00001"), Decimal(0), Decimal(20000), Decimal("9" * 38),
    date(1969, 12, 31), time(4, 5, 6, 7), datetime(2026, 3, 1, 2, 3, 4, 5),  # noqa: DTZ001 - TIMESTAMP has no zone
    datetime(1999, 3, 1, 2, 3, 4, 5, timezone(timedelta(hours=5, minutes=30))), timedelta(hours=-1),
    timedelta(400, 5, 6), [1, None, 3], [0.5], [date(2026, 1, 2)], ["a,b", 'c"\\', None, "NULL", "", " d"],
]  # fmt: skip


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT 1", ""),
        ("SELECT $2", "text text"),
        ("WHERE ts > $1::timestamptz AND value > $2 :: DOUBLE PRECISION", "timestamptz float8"),
        ("SELECT $1::timestamp(3) with time zone, $2::timestamp without time zone[]", "timestamptz timestamp[]"),
        ("SELECT CAST($1 AS numeric(9, 2)), $2 AS date, cast( $3 as bigint[])", "numeric text int8[]"),
        ("SELECT $1, $1::int, $2::hugeint", "int4 text"),
        ("WHERE device = ANY($1) OR id = ANY($2::int[]) LIMIT $3 OFFSET $4", "text[] int4[] int8 int8"),
        ("WHERE device IN $1 AND name NOT IN ($2) AND text = SOME ($3) AND origin = $4", "text[] text text[] text"),
        ("WHERE POSITION(lower(device) IN $1) > 0 AND name IN $2", "text text[]"),
        ("OFFSET $1 ROWS FETCH NEXT $2 ROWS ONLY", "int8 int8"),
        ("SELECT /* a /* b */ $3 isn't used */ $1::int, $2", "int4 text"),
        ("SELECT '$2', \"$3\", $$ $4 $$, $a$ $$ $5 $a$, E'\\' $6', a$7, /* $8 */ $1 -- $9", "text"),
    ],
)
def test_parameter_is_text_unless_the_sql_says_otherwise(sql: str, expected: str) -> None:
    assert infer_parameter_types(sql, []) == [OIDS[name] for name in expected.split()]


def test_declared_type_wins_unless_it_is_unknown() -> None:
    assert infer_parameter_types("SELECT $1::int8, $2::int8, $3::int8", [21, 0, 705, 16]) == [21, 20, 20, 16]


@pytest.mark.parametrize("number", ["0", "65536", "9" * 5000], ids=len)
def test_parameter_number_out_of_range_is_refused(number: str) -> None:
    with pytest.raises(PostgresError, match="there is no parameter"):
        infer_parameter_types(f"SELECT ${number}", [])


@pytest.mark.parametrize("binary", [False, True])
def test_values_that_psycopg_encodes_are_decoded_exactly(binary: bool) -> None:
    # As text, an interval is left for DuckDB to parse, and psycopg needs a connection to encode bytes.
    for value in [value for value in VALUES if binary or not isinstance(value, timedelta | bytes)]:
        dumper = Transformer().get_dumper(value, PyFormat.BINARY if binary else PyFormat.TEXT)
        [oid] = infer_parameter_types("= ANY($1)" if isinstance(value, list) else "$1", [dumper.oid])
        decoded = decode_parameter(bytes(dumper.dump(value)), oid, binary, "UTC")
        assert (decoded, type(decoded)) == (value, type(value))


@pytest.mark.parametrize("text", ["2026-10-25 02:30", "2026-03-29 02:30"], ids=["repeated", "skipped"])
def test_local_time_at_a_change_of_the_clocks_is_the_same_instant_as_in_a_constant(text: str) -> None:
    with duckdb.connect() as connection:
        connection.execute("SET TimeZone = 'Europe/Berlin'")
        decoded = decode_parameter(text.encode(), OIDS["timestamptz"], False, "Europe/Berlin")
        assert connection.execute(f"SELECT ? = TIMESTAMPTZ '{text}'", [decoded]).fetchone() == (True,)


@pytest.mark.parametrize(
    ("data", "name", "binary", "expected"),
    [
        (None, "int4", True, None),
        (b"2026-01-01 05:30", "timestamptz", False, datetime(2026, 1, 1, tzinfo=UTC)),
        (b"infinity", "timestamptz", False, "infinity"),
        (struct.pack("!q", -(2**63)), "timestamptz", True, "-infinity"),
        (struct.pack("!qii", 90_000_000_000, 0, 12), "interval", True, "12 months 0 days 90000000000 microseconds"),
        (b"\\x00ff", "bytea", False, b"\0\xff"),
        (b"1e50", "numeric", False, 1e50),
        (b"{}", "text[]", False, []),
    ],
)
def test_special_value_is_decoded(data: bytes | None, name: str, binary: bool, expected: object) -> None:
    assert decode_parameter(data, OIDS[name], binary, "Asia/Kolkata") == expected


@pytest.mark.parametrize(
    ("data", "oid", "binary", "sqlstate"),
    [
        (b"maybe", OIDS["bool"], False, "22P02"),
        (b"32768", OIDS["int2"], False, "22003"),
        (b"\\9", OIDS["bytea"], False, "22P02"),
        (b"{{1},{2}}", OIDS["int4[]"], False, "22P02"),
        (b"{1,}", OIDS["int4[]"], False, "22P02"),
        (b"\xff", OIDS["text"], False, "22021"),
        (b"\0\0\0", OIDS["int4"], True, "22P03"),
        (struct.pack("!q", 2**62), OIDS["timestamp"], True, "22003"),
        (b"x", 600, True, "0A000"),
    ],
)
def test_invalid_value_is_refused_with_its_sqlstate(data: bytes, oid: int, binary: bool, sqlstate: str) -> None:
    with pytest.raises(PostgresError) as raised:
        decode_parameter(data, oid, binary, "UTC")
    assert raised.value.sqlstate == sqlstate


def test_damaged_values_raise_only_postgres_errors(seed: int) -> None:
    rng = random.Random(seed)
    refused = 0
    for _ in range(2000):
        value, binary = rng.choice(VALUES), rng.random() < 0.5
        dumper = Transformer().get_dumper(value, PyFormat.BINARY if binary else PyFormat.TEXT)
        data = bytearray(dumper.dump(value))
        start = rng.randrange(len(data) + 1)
        data[start : start + 1] = rng.choice((b"", b"\0", b"\xff", b"\x7f", b"e999999", b"-", b'"'))
        try:
            decode_parameter(bytes(data), rng.choice((dumper.oid, rng.choice(list(OIDS.values())))), binary, "UTC")
        except PostgresError:
            refused += 1
    assert 500 < refused < 2000


def test_placeholder_gives_a_column_the_type_of_its_parameter() -> None:
    names = ["bool", "bytea", "int4", "int8", "float8", "numeric", "text", "date", "time", "timestamp", "timestamptz"]
    with duckdb.connect() as connection:
        for name in [*names, "interval"]:
            schema = connection.sql("SELECT $1", params=[make_placeholder(OIDS[name])]).to_arrow_reader().schema
            assert find_type(schema[0].type).name == name
