"""An agent that ends gives back all that it had."""

from __future__ import annotations

import os
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.agent import Agent
from edge_agent.settings import AgentSettings


@pytest.fixture
def _own_signals() -> Iterator[None]:
    """What an agent does with its process's signals is taken back."""
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    yield
    signal.set_wakeup_fd(-1)
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.usefixtures("_own_signals")
def test_an_agent_that_ended_has_no_thread_and_no_file_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its spool, its broker, its functions' sockets, systemd's."""
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        url = f"mqtt://127.0.0.1:{refusing.getsockname()[1]}"
        before = set(os.listdir("/proc/self/fd")), set(threading.enumerate())
        agent = Agent(AgentSettings(device="pump-7", mqtt=url, dir=tmp_path / "spool"), [])
        monkeypatch.setattr(agent, "_poll_while", lambda _condition, _state: None)
        assert agent.run() == 0
        assert (set(os.listdir("/proc/self/fd")), set(threading.enumerate())) == before
