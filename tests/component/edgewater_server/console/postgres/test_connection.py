"""Test the order of messages in a session. A real PostgreSQL confirms what the conversations expect."""

import socket
from collections.abc import Iterator

import pytest

import lake
from edgewater_server.console.postgres import connection, queries, server, session
from tests.support.data.lake_rows import readings
from tests.support.required import requires
from tests.support.services.postgres import Postgres
from tests.support.services.postgres_port import PostgresPort, serve_postgres
from tests.support.services.postgres_wire import (
    FLUSH,
    SYNC,
    WireClient,
    bind,
    close,
    describe,
    execute,
    message,
    parse,
    query,
    startup,
)
from tests.support.services.query_processes import start_query_processes
from tests.support.wait import until

THREE = "SELECT n FROM (VALUES (1), (2), (3)) t(n)"
COUNT = "SELECT count(*) AS n FROM readings"
LONG = "SELECT * FROM range(1000000)"
ZONE = "T TimeZone:25"


def run(sql: str) -> bytes:
    return parse(sql) + bind() + execute()


CONVERSATIONS: dict[str, list[tuple[str | bytes, str]]] = {
    "empty statements": [
        ("-- ping", "I, Z I"),
        (" ; /* a /* nested; */ comment */ ;", "I, Z I"),
        (parse("") + describe(b"S") + bind() + describe(b"P") + execute() + SYNC, "1, t 0000, n, 2, n, I, Z I"),
    ],
    "batch": [
        (
            "SELECT ';' || $x$;'$x$ || E'\\';' AS \"a;\"; -- ;\nBEGIN; END",
            "T a;:25, D ;;'';, C SELECT 1, C BEGIN, C COMMIT, Z I",
        ),
        ("SET TIME ZONE 'Asia/Tokyo'; SHOW nothing; BEGIN", "C SET, ERROR 42704, Z I"),
        ("SHOW TIME ZONE", f"{ZONE}, D UTC, C SHOW, Z I"),
        ("BEGIN; SELECT 'open", "ERROR 42601, Z I"),
        ("SELECT $1", "ERROR 42P02, Z I"),
    ],
    "transactions": [
        ("COMMIT", "WARNING 25P01, C COMMIT, Z I"),
        ("SAVEPOINT a", "ERROR 25P01, Z I"),
        ("START TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY", "C START TRANSACTION, Z T"),
        ("BEGIN", "WARNING 25001, C BEGIN, Z T"),
        ("SHOW TRANSACTION ISOLATION LEVEL", "T transaction_isolation:25, D serializable, C SHOW, Z T"),
        ("CREATE TABLE t (a int)", "ERROR 25006, Z E"),
        ("SELECT 1", "ERROR 25P02, Z E"),
        (parse("SELECT 1") + SYNC, "ERROR 25P02, Z E"),
        (run("COMMIT") + SYNC, "1, 2, C ROLLBACK, Z I"),
    ],
    "savepoints": [
        ("BEGIN; SAVEPOINT a; SET timezone = 'Asia/Tokyo'", "C BEGIN, C SAVEPOINT, C SET, S TimeZone=Asia/Tokyo, Z T"),
        ("SAVEPOINT b; RELEASE c", "C SAVEPOINT, ERROR 3B001, Z E"),
        ("ROLLBACK TO SAVEPOINT A", "C ROLLBACK, S TimeZone=UTC, Z T"),
        ("RELEASE a; RELEASE b", "C RELEASE, ERROR 3B001, Z E"),
        ("ABORT", "C ROLLBACK, Z I"),
    ],
    "settings": [
        ("SET TIME ZONE 'asia/kolkata'", "C SET, S TimeZone=Asia/Kolkata, Z I"),
        (
            "SELECT date_trunc('day', TIMESTAMPTZ '2026-01-01 20:00+00') AS d",
            "T d:1184, D 2026-01-02 00:00:00+05:30, C SELECT 1, Z I",
        ),
        ("BEGIN; SET LOCAL TimeZone TO 'Asia/Tokyo'", "C BEGIN, C SET, S TimeZone=Asia/Tokyo, Z T"),
        ("COMMIT", "C COMMIT, S TimeZone=Asia/Kolkata, Z I"),
        ("BEGIN; RESET timezone; ROLLBACK", "C BEGIN, C RESET, C ROLLBACK, Z I"),
        ("SET TIME ZONE 'Mars/Olympus'", "ERROR 22023, Z I"),
        ("SET server_version = '9'", "ERROR 55P02, Z I"),
        ("SELECT pg_catalog.set_config('my.id', 'it''s', false)", "T set_config:25, D it's, C SELECT 1, Z I"),
        ("SET extra_float_digits = 3; SET DateStyle = ISO; SET NAMES 'UTF8'", "C SET, C SET, C SET, Z I"),
        ("DISCARD ALL", "C DISCARD ALL, S TimeZone=UTC, Z I"),
        ("CLOSE ALL; UNLISTEN *; RESET ALL", "C CLOSE CURSOR ALL, C UNLISTEN, C RESET, Z I"),
    ],
    "prepared statements": [
        (parse("SELECT $1::int8 AS n", "s") + describe(b"S", "s") + SYNC, "1, t 000100000014, T n:20, Z I"),
        (bind("s", values=[b"7"]) + execute() + SYNC, "2, D 7, C SELECT 1, Z I"),
        (bind("s", values=[b"7"], formats=[1]) + describe(b"P") + SYNC, "2, T n:20:binary, Z I"),
        (bind("s") + execute() + query("BEGIN") + SYNC, "ERROR 08P01, Z I"),
        (bind("s", values=[b"seven"]) + SYNC, "ERROR 22P02, Z I"),
        (parse("BEGIN", "s") + SYNC, "ERROR 42P05, Z I"),
        (parse("BEGIN; END") + SYNC, "ERROR 42601, Z I"),
        (close(b"S", "s") + close(b"S", "s") + close(b"P", "p") + bind("s") + SYNC, "3, 3, 3, ERROR 26000, Z I"),
        (parse("END", "s") + query("DEALLOCATE s; DEALLOCATE s"), "1, C DEALLOCATE, ERROR 26000, Z I"),
        (parse("END") + query(";"), "1, I, Z I"),
        (bind() + SYNC, "ERROR 26000, Z I"),
    ],
    "portals": [
        (parse(THREE, "s") + bind("s", "p") + execute("p", 2) + SYNC, "1, 2, D 1, D 2, s, Z I"),
        (execute("p") + SYNC, "ERROR 34000, Z I"),
        (run("BEGIN") + bind("s", "p") + execute("p", 2) + SYNC, "1, 2, C BEGIN, 2, D 1, D 2, s, Z T"),
        (close(b"S", "s") + execute("p", 1) + execute("p", 1) + SYNC, "3, D 3, s, C SELECT 0, Z T"),
        (parse("END") + bind("", "p") + SYNC, "1, ERROR 42P03, Z E"),
    ],
    "malformed messages": [
        (message(b"P", b"no end") + SYNC, "ERROR 08P01, Z I"),
        (message(b"Q", b"SELECT '\xff'\0"), "ERROR 22021, Z I"),
        (describe(b"X") + SYNC, "ERROR 08P01, Z I"),
        (message(b"d", b"1") + message(b"c") + SYNC, "Z I"),
        (message(b"?"), "FATAL 08P01, closed"),
    ],
    "errors of queries": [
        ("FROB", "ERROR 42601, Z I"),
        ("SELECT * FROM nothing", "ERROR 42P01, Z I"),
        ("SELECT nothing", "ERROR 42703, Z I"),
        ("SELECT nothing()", "ERROR 42883, Z I"),
        ("SELECT 'x'::int", "ERROR 22P02, Z I"),
    ],
}


@pytest.fixture(scope="module")
def port(tmp_path_factory) -> Iterator[PostgresPort]:
    directory = tmp_path_factory.mktemp("postgres")
    with lake.open(directory / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
    with serve_postgres(directory) as served:
        yield served


@pytest.fixture
def client(port) -> Iterator[WireClient]:
    with WireClient.sign_in(port) as signed_in:
        yield signed_in


def commit(port: PostgresPort, tables: dict) -> None:
    with lake.open(port.ca.parents[1] / "lake") as here:
        here.commit(tables)


def converse(client: WireClient, name: str) -> None:
    for request, expected in CONVERSATIONS[name]:
        assert ", ".join(client.ask(query(request) if isinstance(request, str) else request)) == expected, request


@pytest.mark.parametrize("name", CONVERSATIONS)
def test_server_answers_a_conversation_as_expected(client, name):
    converse(client, name)


def test_real_postgresql_answers_the_conversations_in_the_same_way():
    requires("postgresql")
    with Postgres() as postgres:
        for name in CONVERSATIONS:
            with WireClient(socket.socket(socket.AF_UNIX)) as client:
                client.socket.connect(postgres.url.partition("host=")[2] + "/.s.PGSQL.5432")
                assert client.ask(startup(user="postgres", TimeZone="UTC"))[-1] == "Z I"
                converse(client, name)


def test_flush_delivers_answers_without_ending_the_transaction(client):
    client.send(parse(THREE), bind(), execute(rows=1), FLUSH)
    assert [client.read() for _ in range(4)] == ["1", "2", "D 1", "s"]
    assert client.ask(execute(), SYNC) == ["D 2", "D 3", "C SELECT 2", "Z I"]


@pytest.mark.parametrize(
    ("sql", "sqlstate"),
    [
        ("DELETE FROM readings", "25006"),
        ("WITH t AS (SELECT 1) DELETE FROM readings", "0A000"),
        ("ATTACH ':memory:' AS other", "0A000"),
        ("COPY readings TO '{file}'", "0A000"),
        ("COPY (SELECT 1) TO '{file}' (FORMAT csv)", "0A000"),
        ("FROM read_text('{users}')", "42501"),
        ("COPY (FROM read_text('{users}')) TO STDOUT (FORMAT binary)", "42501"),
        ("SET enable_external_access = true", "42704"),
        ("SET DateStyle = German", "0A000"),
        ("SET client_encoding = LATIN1", "0A000"),
        ("SET TIME ZONE '+05:30'", "22023"),
        ("SELECT set_config('timezone', upper('utc'), false)", "0A000"),
        ("EXPLAIN SELECT 1", "0A000"),
    ],
)
def test_statement_that_is_not_allowed_is_refused(client, port, tmp_path, sql, sqlstate):
    sql = sql.format(file=tmp_path / "out", users=port.ca.parents[1] / "console-users")
    assert client.ask(query(sql)) == [f"ERROR {sqlstate}", "Z I"]
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("zone", "name"), [("2", "Etc/GMT-2"), ("-3", "Etc/GMT+3"), ("'GMT-01:00'", "Etc/GMT-1")])
def test_offset_counts_east_as_a_number_and_west_as_text(client, zone, name):
    assert f"S TimeZone={name}" in client.ask(query(f"SET TIME ZONE {zone}"))


def test_transaction_keeps_its_snapshot_unless_it_reads_committed(port, client):
    def count(reader: WireClient) -> int:
        return int(reader.ask(query(COUNT))[1][2:])

    with WireClient.sign_in(port) as other:
        client.ask(query("BEGIN"))
        other.ask(query("BEGIN ISOLATION LEVEL READ COMMITTED"))
        before = count(client)
        assert count(other) == before
        commit(port, {"readings": readings(5, seq=2)})
        until(lambda: count(other) == before + 5)
    assert count(client) == before
    client.ask(query("COMMIT"))
    assert count(client) == before + 5


def test_described_statement_fails_once_its_columns_have_changed(port, client):
    client.ask(parse("FROM wide LIMIT 0", "s"), describe(b"S", "s"), SYNC)
    commit(port, {"readings": readings(1, seq=3, names=["new"])})
    until(lambda: client.ask(bind("s"), execute(), SYNC) == ["2", "ERROR 0A000", "Z I"])


def test_describe_does_not_run_the_query(client):
    answers = client.ask(parse("SELECT error('ran')::int AS n FROM readings"), describe(b"S"), SYNC)
    assert answers == ["1", "t 0000", "T n:23", "Z I"]


def test_short_result_frees_its_slot_while_its_portal_stays_open(client):
    client.ask(query("BEGIN"))
    client.ask(parse(THREE, "s"), SYNC)
    for number in range(server.QUERIES_MAX + 1):
        assert client.ask(bind("s", str(number)), execute(str(number), 1), SYNC) == ["2", "D 1", "s", "Z T"]


@pytest.mark.parametrize("sql", [LONG, "SELECT if(range = 0, '0', repeat('x', 1000000)) FROM range(3)"])
def test_idle_cursors_hold_the_slots_only_until_their_time_is_up(port, client, monkeypatch, sql):
    start_query_processes(server.QUERIES_MAX)  # Otherwise the first cursor could expire while the others start.
    monkeypatch.setattr(queries, "TIMEOUT_S", 4.0)
    client.ask(run("BEGIN"), parse(sql, "s"), SYNC)
    for name in map(str, range(server.QUERIES_MAX)):
        assert client.ask(bind("s", name), execute(name, 1), SYNC) == ["2", "D 0", "s", "Z T"]
    monkeypatch.undo()
    with WireClient.sign_in(port) as other:
        assert other.ask(query("SET statement_timeout = 1; SELECT 1")) == ["C SET", "ERROR 53000", "Z I"]
        assert other.ask(query(THREE))[-2] == "C SELECT 3"
    assert client.ask(execute("0"), SYNC) == ["ERROR 57014", "Z E"]


def test_statement_timeout_stops_a_query(client):
    client.ask(query("SET statement_timeout = '50ms'"))
    assert client.ask(query("SELECT sum(hash(range)) FROM range(1000000000000)"))[-2:] == ["ERROR 57014", "Z I"]


@pytest.mark.parametrize(
    ("limit", "requests"),
    [
        ("PREPARED_MAX", [parse("END", name) for name in "abc"]),
        ("PORTALS_MAX", [parse("END") + bind("", name) for name in "abc"]),
        ("SAVEPOINTS_MAX", [run("SAVEPOINT a")] * 3),
        ("NAME_CHARACTERS_MAX", [parse("END", name) for name in ("a", "ab", "abc")]),
        ("PREPARED_CHARACTERS_MAX", [parse("1", name) for name in "abc"]),
    ],
)
def test_session_refuses_more_than_a_limit(client, monkeypatch, limit, requests):
    monkeypatch.setattr(session, limit, 2)
    client.ask(query("BEGIN"))
    assert [client.ask(request, SYNC)[-1] for request in requests] == ["Z T", "Z T", "Z E"]


def test_oversized_statement_is_an_error_and_oversized_message_is_fatal(client):
    assert client.ask(query(f"SELECT '{'x' * 100_000}'")) == ["ERROR 54000", "Z I"]
    assert client.ask(b"Q" + (connection.MESSAGE_BYTES_MAX + 1).to_bytes(4)) == ["FATAL 08P01", "closed"]


def test_bug_is_logged_and_the_session_goes_on(client, monkeypatch, caplog):
    monkeypatch.setattr(connection, "encode_rows", None)
    assert client.ask(query("SHOW TIME ZONE")) == [ZONE, "ERROR XX000", "Z I"]
    assert "TypeError" in caplog.text
    assert client.ask(query("BEGIN")) == ["C BEGIN", "Z T"]
