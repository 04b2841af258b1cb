"""No two tests get the same port, even before a server listens on it."""

import subprocess
import sys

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
