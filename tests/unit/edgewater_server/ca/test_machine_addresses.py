"""Test the list of this machine's addresses."""

from __future__ import annotations

import socket

import psutil
import pytest

from edgewater_server.ca import machine_addresses as module


def test_default_route_comes_first_virtual_interfaces_last_and_loopback_is_omitted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    addresses = [
        ("lo", "127.0.0.1"),
        ("docker0", "192.0.2.1"),
        ("eth0", "192.0.2.2"),
        ("eth1", "192.0.2.4"),
        ("eth1", "192.0.2.3"),
    ]
    monkeypatch.setattr(module, "_list_interface_addresses", lambda: addresses)
    monkeypatch.setattr(module, "_default_route_interface", lambda: "eth1")
    assert module.machine_addresses() == ["192.0.2.4", "192.0.2.3", "192.0.2.2", "192.0.2.1"]


def test_interface_addresses_are_those_that_psutil_lists() -> None:
    expected = [
        (name, address.address)
        for name, addresses in psutil.net_if_addrs().items()
        for address in addresses
        if address.family == socket.AF_INET
    ]
    assert sorted(module._list_interface_addresses()) == sorted(expected)
