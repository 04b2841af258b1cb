"""Test the list of this machine's addresses."""

import socket
from types import SimpleNamespace

import psutil
import pytest

from edgewater_server.fleet.ca import machine_addresses as module

INTERFACES = {
    "lo": ["127.0.0.1", "::1"],
    "docker0": ["192.0.2.1", "2001:db8::1"],
    "eth0": ["192.0.2.2", "2001:db8::10", "2001:db8::9", "fe80::1%eth0"],
    "eth1": ["192.0.2.4", "192.0.2.3"],
}


@pytest.fixture(autouse=True)
def interfaces(monkeypatch):
    def describe(address):
        return SimpleNamespace(family=socket.AF_INET6 if ":" in address else socket.AF_INET, address=address)

    hardware = SimpleNamespace(family=psutil.AF_LINK, address="00:00:5e:00:53:01")
    entries = {name: [*map(describe, addresses), hardware] for name, addresses in INTERFACES.items()}
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: entries)
    monkeypatch.setattr(module, "_default_route_interface", lambda: "eth1")


def test_default_route_comes_first_virtual_interfaces_last_and_loopback_is_omitted():
    assert module.machine_addresses() == ["192.0.2.4", "192.0.2.3", "192.0.2.2", "192.0.2.1"]


def test_ipv6_addresses_are_sorted_and_those_of_a_single_link_are_omitted():
    assert module.machine_addresses(6) == ["2001:db8::9", "2001:db8::10", "2001:db8::1"]
