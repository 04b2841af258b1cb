"""Paste the printed install line on a fresh Debian with systemd, which has neither pip nor curl nor the internet."""

import json
import re

import pytest

from tests.support.services.container_images import offline_pip_mounts, server_image
from tests.support.services.containers import Container, Podman
from tests.support.services.systemd_machine import SystemdMachine
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

UNIT = "edgewater-agent.service"
BOILER = """
from edgewater import every

@every(0.5)
def boiler():
    return {"temperature": 71.5}
"""
FIND_BOOTSTRAP = "from edgewater_server.fleet.ca import bootstrap; print(bootstrap.__file__)"
SUPPLY_CHANGED_BUNDLE = """
import os, pathlib
from importlib.metadata import version

folder = pathlib.Path("edgewater-data/ca/bundles")
data = bytearray(next(folder.glob("built/*/*.pyz")).read_bytes())
data[len(data) // 2] ^= 1
path = folder / f"edgewater-{version('edgewater')}-{os.uname().machine}.pyz"
path.write_bytes(data)
print(path)
"""
LIST_FILES = """
find /etc /opt /usr/local /var/lib /root /tmp -path /var/lib/systemd -prune -o -path '/tmp/systemd-*' -prune \
    -o -type f -exec sha256sum {} + -o -printf '%p %u %m %l\\n' | sort
"""


def start_server(podman: Podman) -> Container:
    # The device has another Python than the server, which therefore asks pip for its libraries.
    options = ["--network", "host", *offline_pip_mounts()]
    server = podman.start(server_image(), "up", "--host", "0.0.0.0", options=options)
    until(lambda: "Ctrl-C ends" in server.logs(), 3 * DEADLINE_S, "the server's start", poll_s=1)
    return server


def find_line(output: str) -> str:
    (line,) = re.findall(r"^echo .*", output, re.MULTILINE)
    return line


def enroll(server: Container, *options: str) -> str:
    return find_line(server.attempt("edgewater", "enroll", *options).stderr)


def check_refusal(machine: SystemdMachine, line: str, reason: str) -> None:
    before = machine.exec("sh", "-c", LIST_FILES)
    result = machine.attempt("bash", stdin=line)

    assert (result.returncode, reason in result.stderr) == (1, True), result.stdout + result.stderr
    assert "Traceback" not in result.stderr
    assert machine.exec("sh", "-c", LIST_FILES) == before


def check_bad_lines(machine: SystemdMachine, server: Container) -> None:
    """Paste a line whose token has expired, and one whose download has changed."""
    expired = enroll(server, "--life", "1s")
    line = enroll(server)

    bootstrap = server.exec("python", "-c", FIND_BOOTSTRAP).strip()
    as_root = ("exec", "--user", "0", server.id)
    server.podman.run(*as_root, "sed", "-i", "$ a print('changed')", bootstrap)
    check_refusal(machine, line, "the download was changed, so nothing was run")
    server.podman.run(*as_root, "sed", "-i", "$ d", bootstrap)

    check_refusal(machine, expired, "this token expired on")


def read_readings(server: Container) -> list[dict[str, object]]:
    sql = "SELECT DISTINCT device, name, value FROM readings WHERE device = 'pump-7'"
    return list(map(json.loads, server.attempt("edgewater", "query", sql, "--format", "json").stdout.splitlines()))


def test_printed_line_leads_to_the_rows_of_a_deployed_function_and_bad_lines_change_nothing(podman: Podman) -> None:
    # The later server has the same address as this one, but another CA.
    former_server = start_server(podman)
    line_of_former_server = enroll(former_server)
    former_server.stop()

    server = start_server(podman)
    with SystemdMachine(podman) as machine:
        assert machine.attempt("bash", "-c", "command -v pip curl wget").stdout == ""
        check_bad_lines(machine, server)
        check_refusal(machine, line_of_former_server, "is not the one that made this token")

        output = machine.exec("bash", stdin=f"{enroll(server)} --device pump-7")
        print(output)
        assert "the server has heard from pump-7" in output

        server.exec("sh", "-c", "cat > boiler.py", stdin=BOILER)
        server.exec("edgewater", "deploy", "boiler.py", "--to", "pump-7", "--now")
        readings = until(lambda: read_readings(server), 2 * DEADLINE_S, "the function's rows", poll_s=1)
        assert readings == [{"device": "pump-7", "name": "temperature", "value": 71.5}]

        # A running agent would change its spool by itself.
        machine.exec("systemctl", "stop", UNIT)
        files = machine.exec("sh", "-c", LIST_FILES)
        assert ("key.pem" in files, "spool" in files) == (True, True)
        check_bad_lines(machine, server)
        check_refusal(machine, line_of_former_server, "is not the one that made this token")

        changed_bundle = server.exec("python", "-c", SUPPLY_CHANGED_BUNDLE).strip()
        check_refusal(machine, enroll(server), "is damaged")
        server.exec("rm", changed_bundle)

        # The line also repairs an installation, which keeps its name and key.
        (key,) = re.findall(r".*/key\.pem", files)
        assert "the server has heard from pump-7" in machine.exec("bash", stdin=enroll(server))
        assert key in machine.exec("sh", "-c", LIST_FILES)
