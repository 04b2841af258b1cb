"""An unused console of `up` frees its memory, and no client loses anything by that."""

import os
import socket
import sys
from pathlib import Path

import pytest

import lake
from edgewater.status.services import ConsoleStatus
from edgewater_server.console.users import FILE as USERS_FILE
from edgewater_server.console.users import set_password
from edgewater_server.operations.doctor import tls_probe
from edgewater_server.serving.supervisor import Service, Supervisor
from edgewater_server.stack.on_demand import start_on_demand
from edgewater_server.stack_files.data_directory import find_free_ports
from tests.e2e.console.plant import write_points
from tests.support.services.http import HttpCaller, call
from tests.support.wait import DEADLINE_S, until

LOOPBACK = "127.0.0.1"
EVERYWHERE = "0.0.0.0"
PASSWORD = "correct horse battery"  # noqa: S105
UNUSED_S = 0.5
IMPATIENT_CONSOLE = f"""
import sys
from edgewater.cli.main import main
from edgewater_server.console import service, watched_listener
from edgewater_server.console.imports import import_api, import_job

watched_listener.UNUSED_S = {UNUSED_S}
service.POLL_INTERVAL_S = 0.05
import_api.IDLE_S = float(sys.argv[1])
# This import ends when the test creates the file `imported` in the data folder.
wait = 'until [ -e "$0/imported" ] || ! kill -0 $PPID; do sleep 0.05; done'
import_job.edgewater_command = lambda *arguments: ("sh", "-c", wait, str(arguments[-1]))
sys.exit(main(sys.argv[2:]))
"""


class Console:
    def __init__(self, supervisor: Supervisor, host: str = LOOPBACK, upload_idle_s: float = 3600) -> None:
        self.supervisor = supervisor
        self.port = find_free_ports(host, 1)
        options = ("--dir", supervisor.run_dir.parent, "--host", host, "--port", self.port)
        arguments = (upload_idle_s, "console", *options, "--run-dir", supervisor.run_dir)
        command = (sys.executable, "-P", "-c", IMPATIENT_CONSOLE, *map(str, arguments))
        self.service = Service("console", command, needed=False)
        start_on_demand(supervisor, self.service, host, self.port, ConsoleStatus(host=host, port=self.port))
        self.read_status()

    def read_status(self) -> ConsoleStatus:
        return until(lambda: self.supervisor.status("console", ConsoleStatus), what="the console's status")

    def is_waiting(self) -> bool:
        arguments = Path(f"/proc/{self.service.process.pid}/cmdline").read_text().split("\0")
        return any(argument.endswith("wait_for_client.py") for argument in arguments)

    def wait_until_freed(self) -> None:
        until(self.is_waiting, what="the console to free its memory")

    def assert_stays(self, for_s: float = 3 * UNUSED_S) -> None:
        """Each round of the console writes its status, and decides whether to stay."""
        ends_at = self.read_status().at + for_s
        until(lambda: self.is_waiting() or self.read_status().at > ends_at, what="the console's next rounds")
        assert not self.is_waiting()

    def upload(self) -> str:
        content = b"time,t\n2024-03-13 08:00,1.5\n"
        with HttpCaller(self.port) as caller:
            upload = caller.request("POST", "/api/do/file", {"name": "a.csv", "bytes": len(content)}).json["id"]
            caller.request("POST", f"/api/do/file/{upload}", body=content)
        until(lambda: self.get_state(upload) == "read", what="the preview")
        return upload

    def get_state(self, upload: str) -> str:
        return call(self.port, "GET", f"/api/import/{upload}").json["state"]


@pytest.fixture
def supervisor(tmp_path):
    with Supervisor(tmp_path / "run", on_event=lambda _text: None) as supervisor:
        yield supervisor


def test_unused_console_waits_again_and_answers_the_next_client_without_a_restart(supervisor):
    console = Console(supervisor)

    for _ in range(2):
        assert call(console.port, "GET", "/api/overview").status == 200
        console.wait_until_freed()

    freed_at = console.read_status().at
    until(lambda: console.read_status().at > freed_at, what="a new status")
    assert (supervisor.check(), console.read_status().port) == ([], console.port)


@pytest.mark.extended
def test_console_that_has_crashed_frees_its_memory_too(supervisor):
    console = Console(supervisor)
    console.service.process.kill()

    until(lambda: not supervisor.check() and console.service.restarts, what="the restart")
    console.wait_until_freed()
    assert call(console.port, "GET", "/api/overview").status == 200


def test_console_stays_while_a_connection_is_open(supervisor):
    console = Console(supervisor)

    with HttpCaller(console.port) as caller:
        assert call(console.port, "GET", "/api/overview").status == 200
        console.assert_stays()
        assert caller.request("GET", "/api/overview").status == 200
    console.wait_until_freed()


@pytest.mark.extended
def test_console_keeps_an_uploaded_file_for_its_page(supervisor):
    console = Console(supervisor)
    upload = console.upload()

    console.assert_stays()
    assert console.get_state(upload) == "read"


def test_console_stays_until_an_import_that_nobody_watches_has_ended(supervisor, tmp_path):
    console = Console(supervisor, upload_idle_s=3)
    upload = console.upload()
    assert call(console.port, "POST", f"/api/do/import/{upload}", {}).status == 200

    console.assert_stays(for_s=4)
    (tmp_path / "imported").touch()
    console.wait_until_freed()


@pytest.mark.extended
def test_console_keeps_the_snapshot_of_a_client_that_is_not_connected(supervisor, tmp_path):
    write_points(tmp_path, "tank", "level", [(1_700_000_000, 1.0)])
    console = Console(supervisor)

    with lake.open(f"http://{LOOPBACK}:{console.port}") as remote:
        snapshot = remote.snapshot()
        until(lambda: not count_connections(console.port), what="the end of the idle connection")
        console.assert_stays()
        assert snapshot.rows("readings") == 1


def count_connections(port):
    sockets = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
    return sum(fields[1].endswith(f":{port:04X}") and fields[3] == "01" for fields in sockets)


@pytest.mark.extended
def test_console_on_the_network_frees_its_memory_and_serves_tls_again(supervisor, tmp_path):
    write_points(tmp_path, "tank", "level", [(1_700_000_000, 1.0)])
    set_password(tmp_path, "anna", PASSWORD)
    console = Console(supervisor, EVERYWHERE)
    console.wait_until_freed()

    url, ca = f"https://{LOOPBACK}:{console.port}", tmp_path / "console" / "authorities.pem"
    with lake.open(url, user="anna", password=PASSWORD, ca=ca) as remote:
        assert remote.query("SELECT value FROM readings").arrow()["value"].to_pylist() == [1.0]


@pytest.mark.extended
def test_audit_finds_the_tls_of_a_console_that_is_slow_to_wake(supervisor, tmp_path, monkeypatch):
    set_password(tmp_path, "anna", PASSWORD)
    console = Console(supervisor, EVERYWHERE)
    console.wait_until_freed()
    monkeypatch.setattr(tls_probe, "RESPONSE_TIMEOUT_S", 0.1)

    assert tls_probe.probe_server("other", "console", LOOPBACK, console.port, elsewhere=True).tls


def test_console_whose_last_user_was_removed_while_it_waited_leaves_the_network(supervisor, tmp_path):
    set_password(tmp_path, "anna", PASSWORD)
    console = Console(supervisor, EVERYWHERE)
    console.wait_until_freed()
    os.truncate(tmp_path / USERS_FILE, 0)

    socket.create_connection((LOOPBACK, console.port), DEADLINE_S).close()
    until(lambda: console.read_status().host == LOOPBACK, what="the console's start")
    socket.create_connection((LOOPBACK, console.port), DEADLINE_S).close()
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", console.port), DEADLINE_S)
