"""No two tests get the same port, even before a server listens on it."""

import socket
import subprocess
import sys

from edgewater_server.stack_files.data_directory import check_port
from tests.support import ports
from tests.support.processes import ROOT


def test_port_without_a_server_is_given_to_neither_this_process_nor_another(monkeypatch):
    taken, other = ports.free_port(), ports.free_port()
    candidates = iter([taken, other, *range(10_000, 20_000)])
    monkeypatch.setattr(ports.secrets, "choice", lambda _ports: next(candidates))
    assert ports.free_port() not in (taken, other)

    program = f"from tests.support import ports; ports._PORTS = [{taken}]; ports.free_port()"
    child = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert "found no free port" in child.stderr


def test_blocked_port_takes_neither_servers_nor_clients_although_a_connection_has_just_closed():
    port = ports.free_port()
    with socket.create_server(("127.0.0.1", port)) as server, socket.create_connection(("127.0.0.1", port)):
        server.accept()[0].close()  # The side that closes first keeps the port for a minute.
    with ports.block_ports([port]):
        assert check_port("127.0.0.1", port)
        assert check_port("0.0.0.0", port)
        assert not ports.listens("127.0.0.1", port)
    assert not check_port("127.0.0.1", port)


def test_blocking_leaves_a_running_server_alone():
    port = ports.free_port()
    with socket.create_server(("127.0.0.1", port)), ports.block_ports([port]):
        assert ports.listens("127.0.0.1", port)
