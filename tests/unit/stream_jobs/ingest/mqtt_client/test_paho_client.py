"""Test that connection options reach the operating system and paho."""

import socket

from edgewater.system.network import listen_addresses
from stream_jobs.ingest.mqtt_client.paho_client import PUBLISHES_MAX, PahoClient


def test_tcp_keepalive_is_enabled() -> None:
    """Connections of devices on mobile networks often end without notice."""
    wanted = {
        socket.TCP_KEEPIDLE: listen_addresses.KEEPALIVE_AFTER_S,
        socket.TCP_KEEPINTVL: listen_addresses.KEEPALIVE_EVERY_S,
        socket.TCP_KEEPCNT: listen_addresses.KEEPALIVE_TRIES,
    }
    with socket.socket() as connection:
        listen_addresses.enable_tcp_keepalive(connection)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert {name: connection.getsockopt(socket.IPPROTO_TCP, name) for name in wanted} == wanted


def test_client_limits_its_in_flight_and_queued_messages() -> None:
    """By default, paho allows 20 messages in flight and queues any number."""
    client = PahoClient("bridge", version="3.1.1", persistent=False)
    assert (client.max_inflight_messages, client.max_queued_messages) == (PUBLISHES_MAX, PUBLISHES_MAX)
