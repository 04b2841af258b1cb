"""The agent's sd_notify messages to systemd."""

import logging
import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.systemd_notify import STATUS_INTERVAL_S, SystemdNotifier


@pytest.fixture
def system(tmp_path: Path) -> Iterator[socket.socket]:
    """A socket that stands in for systemd's."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as found:
        found.bind(str(tmp_path / "notify"))
        found.setblocking(False)
        yield found


def heard(system: socket.socket) -> list[str]:
    """Return the datagrams that have arrived."""
    found = []
    while True:
        try:
            found.append(system.recv(4096).decode())
        except BlockingIOError:
            return found


def test_notifier_sends_ready_once_and_rate_limits_pings_and_status(system: socket.socket) -> None:
    environment = {"NOTIFY_SOCKET": system.getsockname(), "WATCHDOG_USEC": "40000000", "WATCHDOG_PID": str(os.getpid())}
    notifier = SystemdNotifier(environment)
    assert environment == {}
    for now_s in range(0, 41, 5):
        notifier.notify_ready()
        notifier.ping_watchdog(float(now_s))
    assert heard(system) == ["READY=1", *["WATCHDOG=1"] * 5]
    notifier.notify_status("a\nb", 0.0)
    notifier.notify_status("c", STATUS_INTERVAL_S / 2)
    notifier.notify_status("c", STATUS_INTERVAL_S)
    notifier.notify_status("c", STATUS_INTERVAL_S * 3)
    notifier.notify_stopping()
    assert heard(system) == ["STATUS=a b", "STATUS=c", "STOPPING=1"]
    notifier.close()


def test_notifier_sends_nothing_without_a_socket_or_for_another_pids_watchdog(system: socket.socket) -> None:
    SystemdNotifier({}).notify_ready()
    notifier = SystemdNotifier({"NOTIFY_SOCKET": system.getsockname(), "WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"})
    notifier.ping_watchdog(0.0)
    notifier.close()
    assert heard(system) == []


def test_unreachable_notify_socket_logs_a_single_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "edgewater.agent")  # `agent replay`, tried in this process, makes it quieter
    notifier = SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "gone")})
    notifier.notify_ready()
    notifier.notify_stopping()
    notifier.close()
    assert [record.getMessage().partition(" of ")[2][:8] for record in caplog.records] == ["READY=1:"]
