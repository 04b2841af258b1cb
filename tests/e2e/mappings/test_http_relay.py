"""Test which connections a standby passes on to the owner, with real sockets on loopback."""

import asyncio
import socket

import pytest

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.http_source.access import HttpAccess
from stream_jobs.ingest.mappings.http_source.relay import ConnectionRelay
from stream_jobs.ingest.mappings.settings import MappingSettings
from tests.support.ports import free_port
from tests.support.wait import DEADLINE_S

PROXY, PARTNER, STRANGER = "192.0.2.1", "192.0.2.2", "192.0.2.3"
"""These only name peers. Nothing is sent to them."""


def make_relay(owner_port: int) -> tuple[ConnectionRelay, HttpAccess]:
    access = HttpAccess(MappingSettings(http_trusted_proxies=PROXY), [])
    relay = ConnectionRelay("127.0.0.1", access)
    relay.set_route(("127.0.0.1", owner_port), frozenset({PARTNER}))
    return relay, access


async def wait_until_closed(relay: ConnectionRelay, *, changes_owner: bool) -> None:
    client, accepted = socket.socketpair()
    with client:
        client.setblocking(False)
        assert relay.take(accepted, PROXY)
        if changes_owner:
            relay.set_route(None, frozenset())
        assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1), DEADLINE_S) == b""


@pytest.mark.parametrize(("peer", "is_admitted"), [(PARTNER, True), (STRANGER, False)])
def test_connection_of_a_partner_or_past_the_proxy_is_not_passed_on(peer: str, is_admitted: bool) -> None:
    relay, access = make_relay(free_port())
    with socket.socket() as connection:
        assert not relay.take(connection, peer)
    assert access.admits_peer(peer) == is_admitted


def test_connection_to_an_owner_that_does_not_answer_is_closed_after_the_takeover() -> None:
    with socket.create_server(("127.0.0.1", 0)) as owner:
        relay, _ = make_relay(owner.getsockname()[1])
        asyncio.run(wait_until_closed(relay, changes_owner=True))


def test_unreachable_owner_is_reported() -> None:
    with socket.socket() as owner:
        owner.bind(("127.0.0.1", 0))
        relay, _ = make_relay(owner.getsockname()[1])
        asyncio.run(wait_until_closed(relay, changes_owner=False))
    assert "cannot be passed on to the owner at 127.0.0.1:" in relay.problem


@pytest.mark.parametrize("host", ["0.0.0.0", "localhost", "127.0.0.1:8086"])
def test_relay_host_that_is_not_a_machines_address_is_rejected(host: str) -> None:
    with pytest.raises(SettingsError, match="use this machine's IP address"):
        HttpAccess(MappingSettings(http_relay_host=host), [])
