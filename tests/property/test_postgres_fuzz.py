"""Send damaged conversations to a PostgreSQL port that the test has started on loopback.

Whatever arrives, the server must answer with well-formed messages or disconnect, never meet an unexpected exception,
never admit a client without the password, and free every thread and query slot.
"""

import contextlib
import logging
import random
import socket
import ssl
import struct
import threading

import pytest

import lake
from edgewater_server.console import users
from edgewater_server.console.access import auth
from edgewater_server.console.postgres import server
from edgewater_server.console.postgres.types import TYPES
from tests.support.data.lake_rows import readings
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
from tests.support.wait import until

STARTS_PER_ROUND = 5
COMMANDS = [
    "BEGIN ISOLATION LEVEL READ COMMITTED , READ ONLY", "COMMIT", "ROLLBACK", "SAVEPOINT a", "ROLLBACK TO a",
    "RELEASE a", "SET LOCAL TIME ZONE - 3", "SET timezone = 'Asia/Kolkata'", "SET statement_timeout TO '9s'",
    "SET a . b = 1 , E'\\''", "SHOW ALL", "SHOW a . b", "RESET ALL", "RESET a . b", "DISCARD ALL", "DEALLOCATE a",
    "CLOSE ALL", "CLOSE a", "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY", "/* a */ ; $a$ ; $a$",
    "SELECT set_config ( 'timezone' , 'UTC' , true )", "",
]  # fmt: skip
QUERIES = [
    "SELECT * FROM readings", "SELECT $1", "SELECT $2 , $1 ::timestamptz", "SELECT * FROM range(20000)",
    "COPY ( SELECT ts , value FROM readings ) TO STDOUT BINARY", "SELECT relname FROM pg_class WHERE oid > $1",
]  # fmt: skip
VALUES = [
    b"",
    b"1",
    b"NaN",
    b"2026-01-01",
    b"{1,2}",
    b"\xff" * 4,
    b"\x7f" + b"\xff" * 7,
    bytes(16),
    b"1e999999",
    b"a\0",
]
NUMBERS = [0, 1, 3, 4, 5, 0xFFFF, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFF]
OIDS = [0, 1, *(oid for kind in TYPES.values() for oid in (kind.oid, kind.array_oid))]


def damage(rng: random.Random, data: bytes) -> bytes:
    at = rng.randrange(len(data) + 1)
    return rng.choice(
        [
            data[:at],
            data[:at] + data[at + 1 :],
            data[:at] + rng.randbytes(1) + data[at + 1 :],
            data[:at] + rng.randbytes(rng.randrange(20)) + data[at:],
            data[:at] + rng.choice(NUMBERS).to_bytes(4) + data[at + 4 :],
        ]
    )


def draw_sql(rng: random.Random) -> str:
    words = rng.choice(QUERIES if rng.random() < 0.15 else COMMANDS).split(" ")
    if rng.random() < 0.2:
        words[rng.randrange(len(words))] = rng.choice(rng.choice(COMMANDS).split(" "))
    return " ".join(words)


def draw_messages(rng: random.Random) -> list[bytes]:
    """Return a few messages that mostly make sense together, so that they get past the first check."""
    statement, portal, sql = rng.choice(["", "", "a"]), rng.choice(["", "a"]), draw_sql(rng)
    count = sum(f"${number}" in sql for number in (1, 2))
    values = b"".join(len(value).to_bytes(4) + value for value in rng.choices(VALUES, k=count))
    formats = struct.pack("!HHH", 1, rng.randrange(2), count) + values + struct.pack("!HH", 1, rng.randrange(2))
    extended = [
        parse(sql, statement, rng.choices(OIDS, k=count)),
        describe(b"S", statement),
        message(b"B", portal, statement, formats),
        describe(b"P", portal),
        execute(portal, rng.choice([0, 1, 1, -1, 10_000])),
        SYNC,
    ]
    others = [close(b"S", statement), close(b"P", portal), execute(portal, 1), bind(statement), FLUSH, message(b"F")]
    messages = rng.choice([[query(sql)], [query(f"{sql}; {draw_sql(rng)}")], extended, rng.sample(others, 2)])
    # The length stays right here, so the damage reaches the parser of the body.
    return [
        message(item[:1], damage(rng, item[5:])) if rng.random() < 0.08 else item
        for item in messages
        if rng.random() < 0.9
    ]


def send_and_read_all(client: WireClient, data: bytes) -> list[str]:
    """Send `data` and then the end of the stream, so that the server does not wait for the rest of a message."""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        client.send(data)
    # This bypasses TLS, whose own shutdown() would stop decrypting the answers.
    with contextlib.suppress(OSError):
        socket.socket.shutdown(client.socket, socket.SHUT_WR)
    return list(iter(client.read, "closed"))


def fuzz_startup(rng: random.Random, port: PostgresPort) -> list[str]:
    start = startup(user=port.user, options="-c a.b=c")
    start = rng.choice([start, damage(rng, start), message(b"", damage(rng, start[4:])), rng.randbytes(40)])
    password = message(b"p", "a wrong password")
    password = rng.choice([password, damage(rng, password)])
    with WireClient.connect(port, tls=rng.random() < 0.7) as client:
        answers = send_and_read_all(client, start + password + query("BEGIN"))
    assert all(answer == "R 00000003" or answer.startswith(("v ", "FATAL ")) for answer in answers), answers
    return answers


def fuzz_session(rng: random.Random, port: PostgresPort) -> list[str]:
    with WireClient.sign_in(port) as client:
        data = b"".join(item for _ in range(20) for item in draw_messages(rng))
        answers = send_and_read_all(client, damage(rng, data) if rng.random() < 0.3 else data)
    assert all(answer[0] in "123CDEFGHISTWZcdnst" for answer in answers), answers
    return answers


@pytest.mark.parametrize("rounds", [5, pytest.param(70, marks=pytest.mark.extended)])
def test_damaged_conversations_never_break_the_server(tmp_path, monkeypatch, caplog, seed, rounds):
    monkeypatch.setattr(users, "_SCRYPT_COST", 1)
    monkeypatch.setattr(auth, "FAILURE_DELAY_S", 0)
    monkeypatch.setattr(auth, "FAILURES_MAX", rounds * STARTS_PER_ROUND + 1)
    monkeypatch.setattr(server, "QUERIES_MAX", 3)  # Two portals and a Describe use all of them.
    with lake.open(tmp_path / "lake", create=True) as here:
        here.commit({"readings": readings(10)})
    rng = random.Random(seed)
    seen: set[str] = set()
    with serve_postgres(tmp_path) as port:
        for number in range(rounds):
            seen.update(*(fuzz_startup(rng, port) for _ in range(STARTS_PER_ROUND)), fuzz_session(rng, port))
            errors = [record.exc_info for record in caplog.records if record.levelno >= logging.ERROR]
            assert not errors, f"round {number} of seed {seed}"
        until(lambda: all(thread.name != "postgres-client" for thread in threading.enumerate()))
        with WireClient.sign_in(port) as client:
            cursors = [bind("", name) + execute(name, 1) for name in "abc"]
            assert client.ask(parse("FROM range(100000)"), *cursors, SYNC) == ["1", *["2", "D 0", "s"] * 3, "Z I"]
    assert {"2", "Z I", "ERROR 08P01"} <= seen, "the conversations must get past the first checks"
