"""What is set for a connection reaches the system or library that does it."""

from __future__ import annotations

import socket

from edgewater.system import listen_addresses
from stream_jobs.mqtt_client.paho_client import PUBLISHES_MAX, PahoClient


def test_the_system_looks_for_dead_peers() -> None:
    """In time for devices on mobile networks, whose connections end without a word."""
    wanted = {
        socket.TCP_KEEPIDLE: listen_addresses.KEEPALIVE_AFTER_S,
        socket.TCP_KEEPINTVL: listen_addresses.KEEPALIVE_EVERY_S,
        socket.TCP_KEEPCNT: listen_addresses.KEEPALIVE_TRIES,
    }
    with socket.socket() as connection:
        listen_addresses.find_dead_peers(connection)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert {name: connection.getsockopt(socket.IPPROTO_TCP, name) for name in wanted} == wanted


def test_the_bridges_client_bounds_what_is_under_way() -> None:
    """Paho would have 20 messages under way, and any number wait."""
    client = PahoClient("bridge", version="3.1.1", persistent=False)
    assert (client.max_inflight_messages, client.max_queued_messages) == (PUBLISHES_MAX, PUBLISHES_MAX)
