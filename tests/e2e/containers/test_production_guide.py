"""Follow docs/operate.md from top to bottom on a new Debian with systemd, with a second one as the device.

The machines have only a loopback network. Debian's packages are therefore installed already, pip reads downloaded
wheels, uv downloads conda-forge's Python from a file, and a mock stands in for the outside services. Run with `-s`
to see each command's output.
"""

import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.support.pages import blocks_of
from tests.support.processes import ROOT
from tests.support.services.container_images import BUILD_TIMEOUT_S, context_files, offline_pip_mounts
from tests.support.services.containers import Podman, server_python_folder
from tests.support.services.systemd_machine import SystemdMachine
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

PACKAGES = ("sudo", "curl", "cron")
PASSWORD = "a-long-test-password"  # noqa: S105 - only for this test's console
NEXT_VERSION = "99.0.0"
CRON_FILE = "/etc/cron.d/edgewater"
MOCK_URL = "http://127.0.0.1:18080"
MOCK = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(204)
        self.end_headers()

HTTPServer(("127.0.0.1", 18080), Handler).serve_forever()
"""


class Reader:
    """An administrator who follows the guide, and fills in its placeholders."""

    def __init__(self, server: SystemdMachine, device: SystemdMachine) -> None:
        self.server = server
        self.device = device
        sections = (ROOT / "docs" / "operate.md").read_text("utf-8").split("\n## ")
        self.unread_sections = [section for section in sections if blocks_of(section)]
        self.placeholders = {
            "https://hc-ping.com": MOCK_URL,
            "https://hooks.example": MOCK_URL,
            "YOUR-PASSWORD": PASSWORD,
        }

    def follow(self, heading: str) -> None:
        """Write the files and type the commands of the next section, which must have this heading."""
        section = self.unread_sections.pop(0).partition("\n### ")[0]  # A subsection is an alternative.
        assert section.splitlines()[0] == heading
        for placeholder, value in self.placeholders.items():
            section = section.replace(placeholder, value)

        for block in blocks_of(section):
            if block.title:
                self.server.exec("tee", "--append", block.title, stdin=block.text)
            else:
                for command in block.text.splitlines():
                    self._type(command)

    def _type(self, command: str) -> None:
        if command == "sudo edgewater status":
            until(lambda: self._attempt(command)[0] == 0, 3 * DEADLINE_S, "a status without problems", poll_s=2)
            return

        status, output = self._attempt(command)
        assert status == 0, f"{command}\n{output}"
        if command == "sudo edgewater enroll":
            (install_line,) = re.findall(r"^echo .*", output, re.MULTILINE)
            print(self.device.exec("bash", stdin=install_line))

    def _attempt(self, command: str) -> tuple[int, str]:
        shell = ("exec", "--interactive", "--user=reader", "--workdir=/clone", self.server.id, "bash", "-c")
        answer = f"{PASSWORD}\n" if "console password" in command else ""
        result = self.server.podman.attempt(*shell, command, stdin=answer, timeout_s=BUILD_TIMEOUT_S)
        output = result.stdout + result.stderr
        print(f"$ {command}\n{output}")
        return result.returncode, output


def offline_uv_mounts(folder: Path) -> list[str]:
    """Return the options of Podman with which `uv python install` finds one build of Python without a network."""
    folder.mkdir()
    with tarfile.open(folder / "python.tar.gz", "w:gz", compresslevel=0) as archive:
        archive.add(server_python_folder(), "python")

    version = subprocess.check_output([server_python_folder() / "bin" / "python3", "--version"], text=True).split()[1]
    major, minor, patch = map(int, version.split("."))
    machine = os.uname().machine
    download = {
        "name": "cpython",
        "arch": {"family": machine},
        "os": "linux",
        "libc": "gnu",
        "major": major,
        "minor": minor,
        "patch": patch,
        "url": "file:///etc/uv/python.tar.gz",
    }
    (folder / "downloads.json").write_text(json.dumps({f"cpython-{version}-linux-{machine}-gnu": download}))
    (folder / "uv.toml").write_text('python-downloads-json-url = "/etc/uv/downloads.json"\n')
    return [f"--volume={folder}:/etc/uv:ro"]


@pytest.fixture
def server(podman: Podman, tmp_path: Path) -> SystemdMachine:
    """A machine with what the guide asks for: an account with sudo, a clone and a backup disk. It runs the mock."""
    clone = tmp_path / "clone"
    shutil.copytree(ROOT / "deploy", clone / "deploy")
    for file in context_files():
        copy = clone / file.relative_to(ROOT)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, copy)

    mounts = [f"--volume={clone}:/clone", "--tmpfs=/mnt/backup:mode=755", *offline_pip_mounts()]
    mounts += offline_uv_mounts(tmp_path / "uv")
    machine = SystemdMachine(podman, [*mounts, "--hostname=hub", "--add-host=hub:127.0.0.1"], packages=PACKAGES)
    machine.exec("useradd", "--create-home", "reader")
    machine.write("/etc/sudoers.d/reader", "reader ALL=(ALL) NOPASSWD: ALL\n", "440")
    machine.exec("sh", "-c", "rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*")
    machine.exec("systemd-run", "--unit=outside", "python3", "-c", MOCK)
    return machine


def read_times(server: SystemdMachine) -> list[int]:
    """Return the times of the device's temperatures in microseconds, in order."""
    sql = "SELECT epoch_us(ts) AS us FROM readings WHERE device = 'pump-7' AND name = 'temperature' ORDER BY ts"
    lines = server.exec("edgewater", "query", sql, "--format", "json").splitlines()
    return [json.loads(line)["us"] for line in lines]


def wait_for_new_rows(server: SystemdMachine) -> None:
    now_us = int(server.exec("date", "+%s%6N"))
    until(lambda: max(read_times(server), default=0) > now_us, 3 * DEADLINE_S, "new rows of the device", poll_s=2)


def wait_for_request(server: SystemdMachine, path: str) -> None:
    until(lambda: f"POST {path} " in server.journal("outside"), 60 + 2 * DEADLINE_S, f"a request to {path}", poll_s=2)


def fetch_console_status(server: SystemdMachine, *options: str) -> str:
    authorities = "/srv/edgewater/edgewater-data/console/authorities.pem"
    curl = ("curl", "-sS", "-o", "/dev/null", "-w", "%{http_code}", "--cacert", authorities)
    return server.exec(*curl, *options, "https://127.0.0.1:8088/metrics")


def test_guide_leads_from_a_new_debian_to_an_upgraded_and_restored_server(
    podman: Podman, server: SystemdMachine
) -> None:
    with server, SystemdMachine(podman, ["--hostname=pump-7"]) as device:
        reader = Reader(server, device)
        reader.follow("Install Python")
        reader.follow("Install the environment")
        reader.follow("Run it as a service")

        reader.follow("Add HTTPS and a user")
        assert fetch_console_status(server) == "401"
        assert fetch_console_status(server, "--user", f"anna:{PASSWORD}") == "200"

        reader.follow("Connect the first device")
        wait_for_new_rows(server)
        first_times = read_times(server)

        reader.follow("Limit disk space")
        until(lambda: re.search(r"readings\b.*\b30 ?d", server.journal("edgewater")), what="the retention period")

        reader.follow("Back up every night")
        reader.follow("Send problems and a heartbeat")
        # Cron runs the nightly line at the next minute, and then no more.
        server.exec("sed", "-i", r"s/^0 4 /* * /", CRON_FILE)
        for path in ("/YOUR-HOOK", "/HEARTBEAT-ID", "/BACKUP-ID"):
            wait_for_request(server, path)
        server.exec("sed", "-i", "/BACKUP-ID/d", CRON_FILE)
        _manual_backup, nightly_backup, *_ = server.exec("ls", "/mnt/backup").split()

        server.exec("sed", "-i", f's/^version = .*/version = "{NEXT_VERSION}"/', "/clone/pyproject.toml")
        reader.follow("Upgrade the server")
        assert NEXT_VERSION in server.exec("edgewater", "--version")
        wait_for_new_rows(server)

        reader.follow("Move to a newer Python")
        wait_for_new_rows(server)

        reader.placeholders["edgewater-20260301T040000Z"] = nightly_backup
        reader.follow("Restore a backup")
        wait_for_new_rows(server)
        times = read_times(server)
        assert times[: len(first_times)] == first_times
        assert len(set(times)) == len(times)
        assert fetch_console_status(server, "--user", f"anna:{PASSWORD}") == "200"
        assert reader.unread_sections == []
