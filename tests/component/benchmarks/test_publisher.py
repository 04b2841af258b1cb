"""Tests for the client that publishes the benchmarks' bursts, against a scripted broker."""

import socket
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from benchmarks.support.publisher import EncodedBurst, Listener
from tests.support.wait import DEADLINE_S

MESSAGES = [(b"\x00\x01t", payload) for payload in (b"a", b"b", b"c")]


@contextmanager
def accept_publisher(burst: EncodedBurst, window: int) -> Iterator[tuple[socket.socket, Future[None]]]:
    """Provide the broker's end of an accepted connection, and the outcome of sending."""
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as threads:
        server.settimeout(DEADLINE_S)
        sending = threads.submit(burst.send, Listener(server.getsockname()[1]), window)
        with server.accept()[0] as connection:
            connection.settimeout(DEADLINE_S)
            connection.recv(4096)
            connection.sendall(b"\x20\x02\x00\x00")
            yield connection, sending


@pytest.mark.parametrize(
    ("mqtt5", "packet"),
    [(False, b"\x32\x06\x00\x01t\x00%c%c"), (True, b"\x32\x07\x00\x01t\x00%c\x00%c")],
    ids=["3.1.1", "5"],
)
def test_burst_sends_one_window_and_then_a_message_for_each_acknowledgement(mqtt5: bool, packet: bytes) -> None:
    with accept_publisher(EncodedBurst(MESSAGES, mqtt5=mqtt5), window=2) as (connection, sending):
        assert connection.recv(4096) == packet % (1, b"a") + packet % (2, b"b")
        connection.sendall(b"\x40\x02\x00\x01\x40")
        assert connection.recv(4096) == packet % (3, b"c")
        connection.sendall(b"\x02\x00\x02\x40\x02\x00\x03")
        sending.result(DEADLINE_S)


@pytest.mark.parametrize("answer", [b"\x40\x03\x00\x01\x87", b"\x40\x02\x00\x02"], ids=["refused", "skipped"])
def test_burst_fails_unless_each_message_is_accepted(answer: bytes) -> None:
    with accept_publisher(EncodedBurst(MESSAGES, mqtt5=True), window=3) as (connection, sending):
        connection.recv(4096)
        connection.sendall(answer)
        with pytest.raises(ConnectionError, match="has not accepted each message"):
            sending.result(DEADLINE_S)
