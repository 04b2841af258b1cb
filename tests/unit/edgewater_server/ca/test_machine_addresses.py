"""Where other machines reach this one."""

from __future__ import annotations

import socket

import pytest

from edgewater_server.ca import machine_addresses as module

ADDRESSES = {"lo": "127.0.0.1", "docker0": "192.0.2.1", "eth0": "192.0.2.2", "eth1": "192.0.2.3"}


def test_the_way_out_comes_first_and_loopback_never(monkeypatch: pytest.MonkeyPatch) -> None:
    """Then real networks, then this machine's own; an interface without an address is none."""

    def ioctl(_: int, __: int, name: bytes) -> bytes:
        address = ADDRESSES.get(name.rstrip(b"\0").decode())
        if address is None:
            raise OSError(99, "no address")
        return bytes(20) + socket.inet_aton(address)

    monkeypatch.setattr(module.socket, "if_nameindex", lambda: list(enumerate([*ADDRESSES, "down0"])))
    monkeypatch.setattr(module.fcntl, "ioctl", ioctl)
    monkeypatch.setattr("edgewater_server.ca.machine_addresses._way_out", lambda: "eth1")
    assert module.machine_addresses() == ["192.0.2.3", "192.0.2.2", "192.0.2.1"]
