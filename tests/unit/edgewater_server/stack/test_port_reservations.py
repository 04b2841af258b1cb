"""Tests for the reservations that keep two starting stacks off each other's ports."""

import itertools
import socket
import subprocess
import sys

import pytest

from edgewater_server.stack.port_reservations import PortReservations
from edgewater_server.stack.stack import Stack
from edgewater_server.stack_files.data_directory import _RANDOM_PORT_RANGE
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
    assert first.reserve(HOST, port)
    assert first.reserve(HOST, port)
    assert second.reserve_or_explain(host, port) == reason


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
        assert not other.reserve(HOST, port)
        assert other.get_conflict(HOST, port) == RESERVED
    assert other.reserve(HOST, port)
    assert other.get_conflict(HOST, port) == ""


def test_killed_stack_leaves_no_reservation(stacks):
    other, _ = stacks
    port = free_port()
    program = (
        "from edgewater_server.stack.port_reservations import PortReservations\n"
        "ports = PortReservations()\n"
        f"print(ports.reserve({HOST!r}, {port}), flush=True)\n"
        "input()"
    )
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as stack:
        assert stack.stdout.readline() == b"True\n"
        assert not other.reserve(HOST, port)
        stack.kill()
    assert other.reserve(HOST, port)


def test_random_ports_are_reserved_and_avoid_the_ports_of_both_stacks(stacks, monkeypatch):
    first, second = stacks
    start = first.reserve_random(HOST, 2)
    assert not second.reserve(HOST, start + 1)
    for reservations in stacks:
        offsets = itertools.chain([start - _RANDOM_PORT_RANGE.start], itertools.count(0, 7))
        monkeypatch.setattr("secrets.randbelow", lambda _, offsets=offsets: next(offsets))
        assert reservations.reserve_random(HOST) != start


def test_configured_port_is_reserved_and_never_replaced(stacks):
    first, second = stacks
    port = free_port()
    assert first.reserve_configured(HOST, port) == port
    assert second.reserve_first(HOST, [port]) != port
    assert second.reserve_configured(HOST, port) == port
    assert not second.reserve(HOST, first.reserve_configured(HOST, 0))
