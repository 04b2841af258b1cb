"""Test the order of this machine's addresses."""

from __future__ import annotations

import socket

import pytest

from edgewater_server.ca import machine_addresses as module

ADDRESSES = {"lo": "127.0.0.1", "docker0": "192.0.2.1", "eth0": "192.0.2.2", "eth1": "192.0.2.3"}


def test_default_route_comes_first_virtual_interfaces_last_and_loopback_is_omitted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:

    def ioctl(_: int, __: int, name: bytes) -> bytes:
        address = ADDRESSES.get(name.rstrip(b"\0").decode())
        if address is None:
            raise OSError(99, "no address")
        return bytes(20) + socket.inet_aton(address)

    monkeypatch.setattr(module.socket, "if_nameindex", lambda: list(enumerate([*ADDRESSES, "down0"])))
    monkeypatch.setattr(module.fcntl, "ioctl", ioctl)
    monkeypatch.setattr("edgewater_server.ca.machine_addresses._default_route_interface", lambda: "eth1")
    assert module.machine_addresses() == ["192.0.2.3", "192.0.2.2", "192.0.2.1"]
