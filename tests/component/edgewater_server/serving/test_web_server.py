"""Test that the console's server closes the connections that do not sign in, and only those."""

import base64
import contextlib
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from edgewater_server.serving import password_files, web_server
from tests.support.services.served_console import PASSWORD, USER, ServedConsole, serve_console
from tests.support.wait import DEADLINE_S, until

HEAD = b" HTTP/1.1\r\nHost: 127.0.0.1\r\n"


@pytest.fixture
def console(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ServedConsole]:
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    monkeypatch.setattr(web_server, "ANONYMOUS_TIMEOUT_S", 0.3)
    with serve_console(tmp_path) as console:
        yield console


def connect(console: ServedConsole, *, tls: bool = True) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", urlsplit(console.url).port), DEADLINE_S)
    if not tls:
        return connection
    return ssl.create_default_context(cafile=console.ca).wrap_socket(connection, server_hostname="127.0.0.1")


def exchange(connection: socket.socket, data: bytes) -> bytes:
    """Send `data`, and return the next bytes from the server, or b"" if it closes the connection."""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        connection.sendall(data)
        return connection.recv(65_536)
    return b""


@pytest.mark.parametrize("data", [b"", b"GET /" + HEAD, b"POST /api/session" + HEAD + b"Content-Length: 99\r\n\r\n{"])
def test_connection_without_a_complete_request_is_closed(console, data) -> None:
    with connect(console) as connection:
        assert exchange(connection, data) == b""


def test_connection_that_trickles_a_body_after_its_refusal_is_closed(console) -> None:
    with connect(console) as connection:
        exchange(connection, b"POST /api/ask" + HEAD + b"Content-Length: 999999\r\n\r\n")
        with pytest.raises((ConnectionError, ssl.SSLError)):
            until(lambda: connection.sendall(b" "), what="the end of the connection")


def test_unfinished_tls_handshake_is_closed(console, monkeypatch) -> None:
    monkeypatch.setattr("asyncio.constants.SSL_HANDSHAKE_TIMEOUT", 0.1)
    with connect(console, tls=False) as connection:
        assert exchange(connection, b"\x16\x03\x01") == b""


def test_slow_request_of_a_user_outlasts_a_later_anonymous_connection(console) -> None:
    credentials = base64.b64encode(f"{USER}:{PASSWORD}".encode())
    headers = b"Authorization: Basic " + credentials + b"\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n"
    with contextlib.ExitStack() as stack:

        def start_request() -> socket.socket | None:
            connection = stack.enter_context(connect(console))
            return connection if b" 100 " in exchange(connection, b"POST /api/arrow" + HEAD + headers) else None

        signed_in = until(start_request, what="a sign-in within the shortened timeout")
        assert exchange(stack.enter_context(connect(console)), b"") == b""
        assert exchange(signed_in, b"{}").startswith(b"HTTP/1.1 400 ")
