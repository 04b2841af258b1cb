"""The PostgreSQL receiver, against a real server."""

import math
import random
import subprocess
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal

import duckdb
import psycopg
import pyarrow as pa
import pytest

from edgewater.errors import StopError
from edgewater_server.alarms.receivers import check_connection, postgres
from lake.user_transactions.transaction import transact
from tests.component.edgewater_server.alarms.test_service import AlarmSetup
from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.postgres import Postgres
from tests.support.services.table_copies import load_row_receiver, make_keyed_batch, send_batch
from tests.support.wait import DEADLINE_S, until

TYPES = "SELECT attname, format_type(atttypid, NULL) FROM pg_attribute WHERE attrelid = 'copy'::regclass AND attnum > 1"


@pytest.fixture(scope="module")
def server():
    requires("postgresql")
    with Postgres() as running:
        yield running


@pytest.fixture
def database(server, monkeypatch):
    monkeypatch.setenv("PLANT_DB", server.url)
    with psycopg.connect(server.url, autocommit=True) as connection:
        connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        yield connection


@pytest.fixture
def receiver(database, tmp_path):
    return load_row_receiver(tmp_path, 'postgres = "env:PLANT_DB"\ntable = "copy"')


def export(receiver, columns, keys=None, deleted=()):
    return send_batch(receiver, make_keyed_batch(pa.table(columns), keys, deleted))


def read_copy(database):
    return database.execute("SELECT * FROM copy ORDER BY 1").fetchall()


def test_table_equals_a_dict_after_random_batches_and_their_repeats(database, receiver, seed):
    chance = random.Random(seed)
    all_keys = [f'{{"n":{number}}}' for number in range(12)]
    expected = {}
    for _ in range(15):
        deleted = chance.sample(all_keys, chance.randrange(6))
        keys = chance.choices(all_keys, k=chance.randrange(10))
        values = [chance.choice((None, chance.randrange(1000))) for _ in keys]
        expected = {key: value for key, value in expected.items() if key not in deleted}
        expected.update(zip(keys, values, strict=True))

        for _ in range(chance.choice((1, 2))):
            answers = export(receiver, {"value": pa.array(values, pa.int64())}, keys, deleted)
            assert answers == ["sent"] * (len(deleted) + len(keys))
        if deleted or keys:
            assert dict(read_copy(database)) == expected


def test_batch_with_only_deletions_needs_no_columns(database, receiver):
    export(receiver, {"n": [1, 2]})

    assert export(receiver, {}, deleted=["id-0", "unknown"]) == ["sent", "sent"]
    assert read_copy(database) == [("id-1", 2)]


VALUES = {
    "true": ("boolean", True),
    "-5::TINYINT": ("bigint", -5),
    "9223372036854775807": ("bigint", 2**63 - 1),
    "18446744073709551615::UBIGINT": ("numeric", 2**64 - 1),
    "12.50::DECIMAL(9, 2)": ("numeric", Decimal("12.50")),
    "0.1::DOUBLE + 0.2::DOUBLE": ("double precision", 0.1 + 0.2),
    "'-inf'::DOUBLE": ("double precision", -math.inf),
    "''": ("text", ""),
    "e'a,\"b\"\\n\\\\.\\nö'": ("text", 'a,"b"\n\\.\nö'),
    "'on'::ENUM('on', 'off')": ("text", "on"),
    "'\\x00\\xFF'::BLOB": ("bytea", b"\x00\xff"),
    "TIMESTAMPTZ '2026-07-01 08:00:00.000001Z'": (
        "timestamp with time zone",
        datetime(2026, 7, 1, 8, microsecond=1, tzinfo=UTC),
    ),
    "TIMESTAMP '2026-07-01 08:00:00'": ("timestamp without time zone", datetime.fromisoformat("2026-07-01 08:00")),
    "DATE '2026-07-01'": ("date", date(2026, 7, 1)),
    "TIME '08:00:01.5'": ("time without time zone", time(8, 0, 1, 500_000)),
    "INTERVAL '-90 min'": ("interval", timedelta(minutes=-90)),
    "INTERVAL '1 month' - INTERVAL '1.5 s'": ("interval", timedelta(days=30, seconds=-1.5)),
    "[1.5::DOUBLE, NULL]": ("jsonb", [1.5, None]),
    "{'a': 'ö', 'b': [1]}": ("jsonb", {"a": "ö", "b": [1]}),
}


def test_values_and_nulls_of_each_type_arrive_unchanged(database, receiver):
    with duckdb.connect() as source:
        source.execute("SET timezone = 'Europe/Vienna'")
        columns = ", ".join(f"{value} AS c{number}" for number, value in enumerate(VALUES))
        row = pa.table(source.sql(f"SELECT {columns}"))
    rows = pa.concat_tables([row, row.take(pa.array([None], pa.int64()))])

    assert export(receiver, rows) == ["sent", "sent"]
    assert [kind for _, kind in database.execute(f"{TYPES} ORDER BY attnum")] == [kind for kind, _ in VALUES.values()]
    assert read_copy(database) == [("id-0", *(value for _, value in VALUES.values())), ("id-1", *[None] * len(VALUES))]


def test_infinite_time_and_nan_arrive(database, receiver):
    export(receiver, {"until": pa.array([2**63 - 1], pa.timestamp("us", "UTC")), "x": [math.nan]})

    assert database.execute("SELECT until::text, x::text FROM copy").fetchall() == [("infinity", "NaN")]


def test_names_with_quotes_and_percent_signs_are_only_names(database, tmp_path):
    database.execute('CREATE SCHEMA IF NOT EXISTS "Plant %s"')
    receiver = load_row_receiver(tmp_path, "postgres = 'env:PLANT_DB'\ntable = 'Plant %s.a\"; b {}'")

    assert export(receiver, {"load %": [1, 2], 'x" {0}': ["%s", "b"]}) == ["sent", "sent"]
    export(receiver, {}, deleted=["id-1"])

    cursor = database.execute('SELECT * FROM "Plant %s"."a""; b {}"')
    assert [column.name for column in cursor.description] == ["edgewater_key", "load %", 'x" {0}']
    assert cursor.fetchall() == [("id-0", 1, "%s")]


def test_columns_are_added_and_widened_but_never_narrowed_or_dropped(database, receiver):
    export(receiver, {"n": [1], "old": ["a"]}, ["a"])
    export(receiver, {"new": [True], "n": [1.5]}, ["b"])
    export(receiver, {"n": [2]}, ["c"])

    assert dict(database.execute(TYPES).fetchall()) == {"n": "double precision", "old": "text", "new": "boolean"}
    assert read_copy(database) == [("a", 1.0, "a", None), ("b", 1.5, None, True), ("c", 2.0, None, None)]


def test_column_that_would_cut_values_stops_the_rows_until_it_is_changed(database, receiver):
    export(receiver, {"day": [date(2026, 7, 1)]}, ["a"])
    noon = datetime(2026, 7, 2, 12, tzinfo=UTC)
    batch = make_keyed_batch(pa.table({"day": [noon]}), ["b"])

    with pytest.raises(StopError, match="is date, but the rows have timestamp with time zone; change its type with"):
        send_batch(receiver, batch)
    database.execute("ALTER TABLE copy ALTER day TYPE timestamptz")

    assert send_batch(receiver, batch) == ["sent"]
    assert read_copy(database)[1] == ("b", noon)


def test_table_of_somebody_else_is_left_alone(database, receiver):
    database.execute("CREATE TABLE copy AS SELECT 7 AS n")

    with pytest.raises(StopError, match="copy has no column edgewater_key"):
        export(receiver, {"n": [1], "m": [2]})
    assert read_copy(database) == [(7,)]


@pytest.mark.parametrize(("name", "reason"), [("ö" * 32, "has 64 bytes"), ("edgewater_key", "rename that of the")])
def test_impossible_column_name_is_a_problem(receiver, name, reason):
    with pytest.raises(StopError, match=reason):
        export(receiver, {name: [1]})


def test_rejected_rows_are_refused_alone(database, receiver):
    export(receiver, {"n": [0], "text": [""]}, ["00"])
    database.execute("ALTER TABLE copy ADD CHECK (n <> 13)")
    keys = [f"{number:02}" for number in range(40)]
    keys[39] = random.Random(1).randbytes(5000).hex()
    texts = ["a\0b" if number == 20 else "" for number in range(40)]

    answers = export(receiver, {"n": range(40), "text": texts}, keys)

    assert [number for number, answer in enumerate(answers) if answer != "sent"] == [13, 20, 39]
    assert "violates check constraint" in answers[13]
    assert [n for _, n, _ in read_copy(database)] == [number for number in range(39) if number not in (13, 20)]


def test_locked_table_times_out_and_loses_no_row(database, receiver, monkeypatch):
    export(receiver, {"n": [1]})
    monkeypatch.setattr(postgres, "_SETTINGS", postgres._SETTINGS.replace("'10s'", "'50ms'"))
    batch = make_keyed_batch(pa.table({"n": [2]}))

    with database.transaction():
        database.execute("LOCK TABLE copy")
        with pytest.raises(StopError, match="lock timeout"):
            send_batch(receiver, batch)

    monkeypatch.setattr(postgres, "_SETTINGS", postgres._SETTINGS.replace("'50ms'", "'10s'"))
    assert send_batch(receiver, batch) == ["sent"]
    assert read_copy(database) == [("id-0", 2)]


def test_checking_the_connection_creates_no_table(database, receiver):
    check_connection(receiver)

    assert database.execute("SELECT to_regclass('copy')").fetchone() == (None,)


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("", "env:PLANT_DB is not an address such as postgresql://user:password@host/database"),
        ("hunter2", "env:PLANT_DB is not an address such as postgresql://user:password@host/database"),
        ("{url}&dbname=hunter2", "cannot connect to PostgreSQL: database ... does not exist"),
        ("{url}/hunter2", "cannot connect to PostgreSQL: No such file or directory"),
    ],
)
def test_failure_to_connect_shows_no_part_of_the_address(server, receiver, monkeypatch, address, reason):
    monkeypatch.setenv("PLANT_DB", address.format(url=server.url))

    with pytest.raises(StopError) as raised:
        check_connection(receiver)
    assert str(raised.value) == reason


def test_missing_psycopg_names_the_extra():
    program = f"import sys; sys.modules['psycopg'] = None; import {postgres.__name__}"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert "StopError: PostgreSQL needs psycopg; install it: " in result.stderr
    assert "[postgres]" in result.stderr


def test_export_of_the_manual_follows_changed_and_deleted_rows(database, tmp_path):
    page = (ROOT / "docs/receivers.md").read_text("utf-8")
    (settings,) = (block.text for block in blocks_of(page) if block.title == "to_postgres.toml")
    stack = AlarmSetup(tmp_path, settings)

    def wait_for_copy(expected):
        def is_equal():
            stack.process.run_once()
            exists = database.execute("SELECT to_regclass('plant_hours')").fetchone()[0]
            return exists and database.execute("SELECT n FROM plant_hours ORDER BY n").fetchall() == expected

        until(is_equal, what=f"the rows {expected}")

    stack.lake.write({"hours": pa.table({"n": [1, 2, 2, 3]})})
    wait_for_copy([(1,), (2,), (2,), (3,)])

    def change(transaction):
        transaction.delete("hours", "n = 2")
        transaction.append("hours", pa.table({"n": [4]}))

    transact(stack.lake, change, DEADLINE_S)
    wait_for_copy([(1,), (3,), (4,)])
    stack.process.close()
