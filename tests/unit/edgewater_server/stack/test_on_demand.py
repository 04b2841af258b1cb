"""A service that starts on demand does not run until a client connects, and then answers that client."""

import os
import signal
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from edgewater.status.services import ConsoleStatus
from edgewater.system.processes.process_state import read_process_start
from edgewater_server.serving.listener import open_listener
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.stack.on_demand import start_on_demand
from edgewater_server.stack_files.data_directory import find_free_ports
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from tests.support.wait import DEADLINE_S, until

HOST = "127.0.0.1"
ECHO = """
import sys
from edgewater_server.serving.listener import open_listener, take_inherited_listener

print("started")
listener = take_inherited_listener() or open_listener("127.0.0.1", int(sys.argv[1]))
while True:
    with listener.accept()[0] as client:
        client.sendall(client.recv(100))
"""


@pytest.fixture
def supervisor(tmp_path: Path) -> Iterator[Supervisor]:
    with Supervisor(tmp_path / "run", on_event=lambda _text: None) as supervisor:
        yield supervisor


def start_echo(supervisor: Supervisor, port: int) -> Service:
    service = Service("echo", (sys.executable, "-c", ECHO, str(port)), needed=False)
    start_on_demand(supervisor, service, HOST, port, ConsoleStatus(port=port))
    return service


def test_waiting_service_is_listed_as_running_and_answers_its_first_clients(supervisor: Supervisor) -> None:
    port = find_free_ports(HOST, 1)
    service = start_echo(supervisor, port)
    status = supervisor.wait_ready("echo", DEADLINE_S)
    assert (status.port, status.process_start) == (port, read_process_start(status.pid))
    report = build_status_report(observe_stack(supervisor.run_dir.parent), None)
    assert [(process["name"], process["state"]) for process in report["processes"]] == [("echo", "running")]
    assert supervisor.tail("echo") == "(no output)"

    address = HOST, port
    with (
        socket.create_connection(address, DEADLINE_S) as first,
        socket.create_connection(address, DEADLINE_S) as second,
    ):
        first.sendall(b"one")
        second.sendall(b"two")
        assert (first.recv(100), second.recv(100)) == (b"one", b"two")
    assert (supervisor.check(), service.restarts, supervisor.tail("echo")) == ([], 0, "started")


def test_service_is_restarted_without_waiting_for_a_client(supervisor: Supervisor) -> None:
    start_echo(supervisor, find_free_ports(HOST, 1))
    os.kill(supervisor.wait_ready("echo", DEADLINE_S).pid, signal.SIGKILL)
    until(lambda: not supervisor.check() and supervisor.tail("echo") == "started", what="the restart")


def test_service_whose_port_is_taken_reports_that_itself(supervisor: Supervisor) -> None:
    with open_listener(HOST, 0) as taken:
        start_echo(supervisor, taken.getsockname()[1])
        until(lambda: "another process listens there" in supervisor.tail("echo"), what="the error")
