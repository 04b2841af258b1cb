"""Tests for the reservations that keep two starting stacks off each other's ports."""

import socket
import sys

import pytest

from edgewater_server.stack.port_reservations import PortReservations
from edgewater_server.stack.stack import Stack
from tests.support.ports import free_port

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract Unix sockets")

HOST = "127.0.0.1"
RESERVED = "reserved by another Edgewater stack"


@pytest.fixture
def stacks():
    pair = PortReservations(), PortReservations()
    yield pair
    for reservations in pair:
        reservations.release()


@pytest.mark.parametrize(("host", "reason"), [(HOST, RESERVED), ("0.0.0.0", RESERVED), ("127.0.0.2", "")])
def test_reservation_excludes_other_stacks_where_the_addresses_overlap(stacks, host, reason):
    first, second = stacks
    port = free_port()
    assert first.reserve(HOST, port) == ""
    assert first.reserve(HOST, port) == ""
    assert second.reserve(host, port) == reason


def test_first_available_port_is_neither_reserved_nor_in_use(stacks):
    first, second = stacks
    reserved, used, available = free_port(), free_port(), free_port()
    first.reserve(HOST, reserved)
    with socket.create_server((HOST, used)):
        assert second.reserve_first(HOST, [reserved, used, available]) == available
        assert first.reserve_first(HOST, [used, available]) not in (used, available)


def test_stack_releases_its_ports_when_it_stops(stacks, tmp_path):
    other, _ = stacks
    port = free_port()
    with Stack(tmp_path) as stack:
        stack.ports.reserve(HOST, port)
        assert other.reserve(HOST, port) == RESERVED
    assert other.reserve(HOST, port) == ""
