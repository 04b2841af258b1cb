"""Test TLS, signing in, cancelling and the limits on connections."""

import asyncio
import contextlib
import select
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import lake
from edgewater.errors import RejectError
from edgewater_server.console import users
from edgewater_server.console.access import auth
from edgewater_server.console.access.remote_access import RemoteAccess
from edgewater_server.console.postgres import channel, server
from edgewater_server.serving.listener import open_listener
from tests.support.services.postgres_port import PostgresPort, serve_postgres
from tests.support.services.postgres_wire import SSL_REQUEST, WireClient, message, query, startup
from tests.support.wait import DEADLINE_S, until

ENDLESS = query("SELECT sum(hash(range)) FROM range(1000000000000)")
ASKED = "R 00000003"


@pytest.fixture
def port(tmp_path, monkeypatch) -> Iterator[PostgresPort]:
    monkeypatch.setattr(auth, "FAILURE_DELAY_S", 0)
    monkeypatch.setattr(auth, "FAILURES_MAX", 2)
    monkeypatch.setattr(channel, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(server, "CHECK_INTERVAL_S", 0.02)
    lake.open(tmp_path / "lake", create=True).close()
    with serve_postgres(tmp_path) as served:
        yield served


def try_password(port: PostgresPort, user: str, password: str, source: str = "127.0.0.1", **settings: str) -> list[str]:
    with WireClient.connect(port, source=source) as client:
        return client.ask(startup(user=user, **settings), message(b"p", password))


def has_answer(client: WireClient) -> bool:
    return bool(select.select([client.socket], [], [], 0)[0])


def cancel(port: PostgresPort, key: bytes, *, tls: bool = False) -> None:
    with WireClient.connect(port, tls=tls) as client:
        assert client.ask(struct.pack("!ii", 16, 80877102) + key) == ["closed"]


def test_malformed_or_unencrypted_start_is_refused_without_asking_for_a_password(port):
    cases = [
        (False, startup(user=port.user), "28000"),
        (False, b"GET / HTTP/1.1\r\n\r\n"[:4], "08P01"),
        (True, (10_001).to_bytes(4), "08P01"),
        (True, (3).to_bytes(4), "08P01"),
        (True, SSL_REQUEST, "0A000"),
        (True, startup(2 << 16, user=port.user), "0A000"),
        (True, startup(database="memory"), "28000"),
        (True, startup(user=port.user, replication="database"), "0A000"),
    ]
    for tls, request, sqlstate in cases:
        with WireClient.connect(port, tls=tls) as client:
            assert client.ask(request) == [f"FATAL {sqlstate}", "closed"], request


def test_query_in_place_of_the_password_is_refused(port):
    with WireClient.connect(port) as client:
        assert client.ask(startup(user=port.user), query(port.password)) == [ASKED, "FATAL 08P01", "closed"]


def test_plain_text_behind_the_request_for_tls_is_not_taken_for_a_message(port):
    with WireClient.connect(port, tls=False) as client:
        client.send(SSL_REQUEST, startup(user=port.user), message(b"p", port.password))
        assert client.socket.recv(1) == b"S"
        assert client.read() == "closed"


def test_newer_client_is_offered_tls_and_protocol_3_0(port):
    with WireClient.connect(port, tls=False) as client:
        client.send(struct.pack("!ii", 8, 80877104))
        assert client.socket.recv(1) == b"N"
        client.start_tls(port)
        answers = client.ask(startup(3 << 16 | 2, user=port.user, **{"_pq_.x": "1"}), message(b"p", port.password))
    assert answers[:3] == ["v 0003000000000001" + b"_pq_.x\0".hex(), ASKED, "R 00000000"]
    assert answers[-1] == "Z I"


def test_settings_of_the_startup_message_apply_or_are_refused(port):
    answers = try_password(port, port.user, port.password, options=r"-c TimeZone=Asia/Tokyo --application-name=a\ b")
    assert {"S TimeZone=Asia/Tokyo", "S application_name=a b", "S server_version=14.0", "Z I"} <= {*answers}
    assert try_password(port, port.user, port.password, TimeZone="Mars") == [ASKED, "FATAL 22023", "closed"]


def test_wrong_passwords_lock_out_their_address_even_for_a_password_that_is_cached(port):
    assert try_password(port, port.user, port.password)[-1] == "Z I"
    assert try_password(port, port.user, "wrong") == [ASKED, "FATAL 28P01", "closed"]
    assert try_password(port, "nobody", port.password) == [ASKED, "FATAL 28P01", "closed"]
    assert try_password(port, port.user, port.password) == [ASKED, "FATAL 28000", "closed"]
    assert try_password(port, port.user, port.password, "127.0.0.2")[-1] == "Z I"


def test_connection_pool_signs_in_at_once_with_one_password_check(port, monkeypatch):
    checks = []
    monkeypatch.setattr(auth, "verify_password", lambda *given: checks.append(given) or users.verify_password(*given))
    count = 2 * auth.WAITING_MAX
    with ThreadPoolExecutor(count) as pool:
        assert {*pool.map(lambda _: try_password(port, port.user, port.password)[-1], range(count))} == {"Z I"}
    assert len(checks) == 1


@pytest.mark.parametrize("change", ["removed", "new password", "limited"])
def test_idle_and_busy_sessions_end_when_their_user_changes(port, tmp_path, change):
    with WireClient.sign_in(port) as idle, WireClient.sign_in(port) as busy:
        busy.send(query("BEGIN"), ENDLESS)
        busy.read_until_ready()
        if change == "removed":
            users.remove_user(tmp_path, port.user)
        elif change == "limited":
            users.set_limit(tmp_path, port.user, "site=oak")
        else:
            users.set_password(tmp_path, port.user, "another password")
        assert idle.read_until_ready() == ["FATAL 57P01", "closed"]
        assert "FATAL 57P01" in busy.read_until_ready() + busy.read_until_ready()
    assert try_password(port, port.user, port.password) == [ASKED, "FATAL 28P01", "closed"]


@pytest.mark.parametrize("tls", [False, True])
def test_cancel_request_stops_only_the_running_query_of_its_key(port, tls):
    with WireClient.sign_in(port) as client, WireClient.sign_in(port) as other:
        other.send(ENDLESS)
        client.send(ENDLESS)
        until(lambda: cancel(port, client.key, tls=tls) or has_answer(client))
        assert client.read_until_ready()[-2:] == ["ERROR 57014", "Z I"]
        cancel(port, client.key)
        cancel(port, other.key[:4] + bytes(4))
        assert client.ask(query("SELECT 1 AS n")) == ["T n:23", "D 1", "C SELECT 1", "Z I"]
        assert not has_answer(other)


def test_client_that_trickles_its_startup_message_is_disconnected(port, monkeypatch):
    monkeypatch.setattr(server, "STARTUP_TIMEOUT_S", 0.2)
    with WireClient.connect(port, tls=False) as client, WireClient.connect(port, tls=False) as silent:
        silent.send(SSL_REQUEST)
        client.send((10_000).to_bytes(4))
        with contextlib.suppress(ConnectionError):
            until(lambda: client.send(b"x") or has_answer(client))
        assert client.read() == "closed"
        assert silent.socket.recv(1) == b"S"
        assert silent.read() == "closed"


def test_clients_that_have_not_signed_in_are_limited_by_address_and_in_all(port, monkeypatch):
    with WireClient.sign_in(port) as signed_in, contextlib.ExitStack() as stack:
        monkeypatch.setattr(server, "STARTING_PER_ADDRESS_MAX", 1)
        monkeypatch.setattr(server, "STARTING_MAX", 2)
        for admitted, refused in (("127.0.0.1", "127.0.0.1"), ("127.0.0.2", "127.0.0.3")):
            stack.enter_context(WireClient.connect(port, source=admitted))
            with WireClient.connect(port, tls=False, source=refused) as client:
                assert client.read() == "FATAL 53300"
        assert signed_in.ask(query("BEGIN")) == ["C BEGIN", "Z T"]


def test_session_beyond_the_limit_is_refused_until_another_ends(port, monkeypatch):
    monkeypatch.setattr(server, "SESSIONS_MAX", 1)
    with WireClient.sign_in(port):
        assert try_password(port, port.user, port.password) == [ASKED, "FATAL 53300", "closed"]
    until(lambda: try_password(port, port.user, port.password)[-1] == "Z I")


def test_stopping_server_checks_no_more_passwords(tmp_path):
    def sign_in(_address: str, name: str, _password: str) -> users.ConsoleUser:
        checked.append(name)
        assert disconnected.wait(DEADLINE_S)
        raise RejectError("wrong")

    checked: list[str] = []
    disconnected, nobody = threading.Event(), users.ConsoleUsers()
    tls = RemoteAccess(tmp_path, PostgresPort.host).create_tls_context()
    with open_listener(PostgresPort.host, 0) as listener, contextlib.ExitStack() as stack:
        port = PostgresPort(listener.getsockname()[1], tmp_path / "console" / "authorities.pem")
        with ThreadPoolExecutor() as pool, server.PostgresServer(listener, tls, nobody, sign_in, pytest.fail):
            for name in ("first", "second"):
                client = stack.enter_context(WireClient.connect(port))
                client.send(startup(user=name), message(b"p", "wrong"))
                assert client.read() == ASKED
                until(lambda: checked)
                pool.submit(client.read).add_done_callback(lambda _: disconnected.set())
    until(lambda: all(thread.name != "postgres-client" for thread in threading.enumerate()))
    assert checked == ["first"]


def test_password_check_that_outlasts_the_console_ends_without_a_traceback(tmp_path, monkeypatch):
    async def check_for_ever(*_: object) -> None:
        checking.set()
        await asyncio.Future()

    checking, errors = threading.Event(), []
    monkeypatch.setattr(auth.Authenticator, "sign_in_sql_client", check_for_ever)
    monkeypatch.setattr(server, "_SHUTDOWN_TIMEOUT_S", 0)
    monkeypatch.setattr(threading, "excepthook", errors.append)
    lake.open(tmp_path / "lake", create=True).close()
    with serve_postgres(tmp_path) as port, WireClient.connect(port) as client:
        client.send(startup(user=port.user), message(b"p", port.password))
        assert checking.wait(DEADLINE_S)
    until(lambda: all(thread.name != "postgres-client" for thread in threading.enumerate()))
    assert not errors


def test_client_that_does_not_read_its_answer_loses_its_session(port, monkeypatch):
    monkeypatch.setattr(server, "SESSIONS_MAX", 1)
    monkeypatch.setattr(channel, "SEND_TIMEOUT_S", 0.1)
    with WireClient.sign_in(port) as client:
        client.send(query("SELECT repeat('x', 500) FROM range(10000000)"))
        until(lambda: try_password(port, port.user, port.password)[-1] == "Z I")
