"""What systemd hears of an agent."""

from __future__ import annotations

import logging
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.systemd_notify import STATUS_INTERVAL_S, Notifier


@pytest.fixture
def system(tmp_path: Path) -> Iterator[socket.socket]:
    """The socket that systemd listens at."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as found:
        found.bind(str(tmp_path / "notify"))
        found.setblocking(False)
        yield found


def heard(system: socket.socket) -> list[str]:
    """All that was said."""
    found = []
    while True:
        try:
            found.append(system.recv(4096).decode())
        except BlockingIOError:
            return found


def test_it_says_ready_once_and_lives_four_times_an_interval(system: socket.socket) -> None:
    """READY=1 once; WATCHDOG=1 when a quarter of the interval is over; a status when it changed, not too often."""
    environment = {"NOTIFY_SOCKET": system.getsockname(), "WATCHDOG_USEC": "40000000", "WATCHDOG_PID": str(os.getpid())}
    notifier = Notifier(environment)
    assert environment == {}
    for now_s in range(0, 41, 5):
        notifier.ready()
        notifier.alive(float(now_s))
    assert heard(system) == ["READY=1", *["WATCHDOG=1"] * 5]
    notifier.status("a\nb", 0.0)
    notifier.status("c", STATUS_INTERVAL_S / 2)
    notifier.status("c", STATUS_INTERVAL_S)
    notifier.status("c", STATUS_INTERVAL_S * 3)
    notifier.stopping()
    assert heard(system) == ["STATUS=a b", "STATUS=c", "STOPPING=1"]
    notifier.close()


def test_without_systemd_nothing_is_said(system: socket.socket) -> None:
    """No address, no datagram; a watchdog that is another process's is not fed."""
    Notifier({}).ready()
    notifier = Notifier({"NOTIFY_SOCKET": system.getsockname(), "WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"})
    notifier.alive(0.0)
    notifier.close()
    assert heard(system) == []


def test_a_system_that_does_not_listen_hinders_nobody(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """It is one warning, not one for each sign of life."""
    caplog.set_level(logging.WARNING, "edgewater.agent")  # `agent replay`, tried in this process, makes it quieter
    notifier = Notifier({"NOTIFY_SOCKET": str(tmp_path / "gone")})
    notifier.ready()
    notifier.stopping()
    notifier.close()
    assert [record.getMessage().partition(" of ")[2][:8] for record in caplog.records] == ["READY=1:"]
