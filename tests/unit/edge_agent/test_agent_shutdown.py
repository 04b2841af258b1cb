"""An agent releases all its resources when it stops."""

import os
import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent.agent import EXIT_FAILED, Agent
from edge_agent.settings import AgentSettings


@pytest.fixture
def _own_signals() -> Iterator[None]:
    """Restore the process's signal handlers, which the agent replaces."""
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    yield
    signal.set_wakeup_fd(-1)
    for number, handler in before.items():
        signal.signal(number, handler)


def list_resources() -> set[object]:
    """Return the open files and Python's threads. Those of earlier tests, such as DuckDB's, may end at any time."""
    resources: set[object] = {thread for thread in threading.enumerate() if not thread.name.startswith("Dummy-")}
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # The listing's own descriptor is closed by now.
            resources.add((number, os.readlink(f"/proc/self/fd/{number}")))
    return resources


@pytest.mark.usefixtures("_own_signals")
def test_stopped_agent_leaves_no_threads_or_open_descriptors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        url = f"mqtt://127.0.0.1:{refusing.getsockname()[1]}"
        before = list_resources()
        agent = Agent(AgentSettings(device="pump-7", mqtt=url, dir=tmp_path / "spool"), [])
        monkeypatch.setattr(agent, "_poll_while", lambda _condition, _state: None)
        assert agent.run() == 0
        assert list_resources() - before == set()


@pytest.mark.usefixtures("_own_signals")
def test_agent_reports_its_stop_before_it_waits_for_its_functions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        url = f"mqtt://127.0.0.1:{refusing.getsockname()[1]}"
        agent = Agent(AgentSettings(device="pump-7", mqtt=url, dir=tmp_path / "spool"), [])
        events: list[str] = []
        monkeypatch.setattr(agent, "_deployments", Mock(problem="", report_stop=lambda: events.append("report")))
        monkeypatch.setattr(agent, "_poll_while", lambda _condition, state: events.append(state))
        assert agent.run() == 0
    assert events == ["running", "report", "stopping"]


@pytest.mark.usefixtures("_own_signals")
def test_agent_whose_uplink_is_stuck_stops_cleanly_with_a_failure_status(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "60000000")
    monkeypatch.setattr("edge_agent.connection_watchdog.FIRST_WAIT_S", 0.0)
    monkeypatch.setattr("edge_agent.connection_watchdog.GRACE_S", 0.0)
    monkeypatch.setattr("edge_agent.broker_probe.could_connect_after_restart", lambda *_: True)
    monkeypatch.setattr("edge_agent.uplink.mqtt_connection.UplinkConnection.start", lambda _: None)
    settings = AgentSettings(device="pump-7", dir=tmp_path / "spool", run_dir=str(tmp_path / "run"))

    agent = Agent(settings, [])
    assert agent.run() == EXIT_FAILED
    assert agent.get_status_fields("stopped")["function_rows_lost"] == 0
    assert (tmp_path / "run" / "stuck-restarts").read_text() == "1"


@pytest.mark.usefixtures("_own_signals")
@pytest.mark.parametrize("can_restart", [False, True])
def test_agent_restarts_for_its_disk_only_if_its_deployments_allow_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, can_restart: bool
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "60000000")
    monkeypatch.setattr("edge_agent.disk_watchdog.FIRST_WAIT_S", 0.0)
    monkeypatch.setattr("edge_agent.stand_in.StandIn.is_possible", True)
    monkeypatch.setattr("edge_agent.uplink.mqtt_connection.UplinkConnection.start", lambda _: None)
    agent = Agent(AgentSettings(device="pump-7", dir=tmp_path / "spool", run_dir=str(tmp_path)), [])
    agent.sender.spool.disk_problem = "the disk is full"
    monkeypatch.setattr(agent, "_deployments", Mock(problem="", fallback="", can_restart=can_restart))
    monkeypatch.setattr(agent._status, "write", lambda _state: None)
    monkeypatch.setattr(
        agent, "_poll_while", lambda _condition, state: agent._run_periodic_tasks(state, time.monotonic())
    )

    assert agent.run() == (EXIT_FAILED if can_restart else 0)
    assert (tmp_path / "leave-disk-pump-7").exists() == can_restart
