"""Test that `LinkProxy` injects each network fault on request and otherwise forwards data."""

import contextlib
import random
import socket
import threading
import time
from collections.abc import Iterator

import pytest

from tests.support.faults.link_proxy import LinkProxy
from tests.support.wait import DEADLINE_S, until

HOST = "127.0.0.2"


@pytest.fixture
def link() -> Iterator[LinkProxy]:
    """Start a proxy to an echo server. The proxy rewrites 127.0.0.1 to 127.0.0.2 in the responses."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]

        def answer(connection: socket.socket) -> None:
            with contextlib.suppress(OSError), connection:
                while data := connection.recv(1 << 16):
                    connection.sendall(data)

        def accept() -> None:
            with contextlib.suppress(OSError):
                while True:
                    threading.Thread(target=answer, args=(server.accept()[0],), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        with LinkProxy(HOST, port, "127.0.0.1", port, replaced=(b"127.0.0.1", b"127.0.0.2")) as proxy:
            yield proxy
        server.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def client(link: LinkProxy) -> Iterator[socket.socket]:
    """Open a connection through the proxy."""
    with socket.create_connection((HOST, link.port), timeout=DEADLINE_S) as connection:
        yield connection


def _echo(client: socket.socket, data: bytes = b"hello") -> bytes:
    client.sendall(data)
    return client.recv(100)


def test_proxy_forwards_data_and_rewrites_the_server_address(client: socket.socket) -> None:
    assert _echo(client) == b"hello"
    assert _echo(client, b"at 127.0.0.1!") == b"at 127.0.0.2!"


def test_cut_resets_open_connections_and_allows_new_ones(client: socket.socket, link: LinkProxy) -> None:
    _echo(client)
    assert link.cut(1.0, random.Random(1)) == 1
    with pytest.raises(ConnectionError):
        _echo(client) or _echo(client)
    until(lambda: link.connections == 0, what="the end of the connection")
    with socket.create_connection((HOST, link.port), timeout=DEADLINE_S) as again:
        assert _echo(again) == b"hello"


def test_slow_link_delays_both_directions(client: socket.socket, link: LinkProxy) -> None:
    _echo(client)
    slowness = link.slow(0.2, 1.0)
    assert slowness.pieces == 0
    started_s = time.monotonic()
    assert _echo(client) == b"hello"
    assert slowness.pieces == 2
    assert time.monotonic() - started_s >= 0.4


def test_half_open_link_is_silent_and_then_resets_old_and_new_connections(
    client: socket.socket, link: LinkProxy
) -> None:
    _echo(client)
    assert link.half_open(0.5, 1.0, random.Random(1)) == 1
    client.settimeout(0.2)
    with pytest.raises(TimeoutError):
        _echo(client)
    with socket.create_connection((HOST, link.port), timeout=0.1) as new:
        with pytest.raises(TimeoutError):
            _echo(new)
        new.settimeout(DEADLINE_S)
        with pytest.raises(ConnectionError):
            _echo(new) or _echo(new)
    client.settimeout(DEADLINE_S)
    with pytest.raises(ConnectionError):
        _echo(client) or _echo(client)
