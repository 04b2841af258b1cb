"""Start the README's project and the production guide's server, and look for what is usable without a login.

Each site also has an HTTP function and a raised alarm. Ports on loopback are trusted (see docs/users.md). `pytest -s`
prints all ports, files and log lines.
"""

import http.client
import ipaddress
import os
import re
import secrets
import shlex
import ssl
import stat
import subprocess

import psutil
import pytest

from edgewater_server.operations.doctor.mqtt_probe import probe_broker
from tests.support.pages import blocks_of
from tests.support.processes import ROOT, edgewater
from tests.support.required import requires
from tests.support.services.cluster_network import enter_network
from tests.support.services.two_machines import two_machines
from tests.support.wait import DEADLINE_S, until

JOIN_TOKEN = re.compile(r":\d+#[\w-]{20,}")
LOGIN_UMASK = 0o022
VALVE = """\
from flask import Flask

app = Flask(__name__)


@app.post("/open")
def open_valve():
    return "open"
"""
MQTT_PORT = 8883
HTTPS_REQUESTS = {
    8088: ["GET /", "GET /metrics", "GET /api/status"],
    8443: ["POST /enrol", "POST /renew", "POST /bundle", "POST /host/join", "POST /host/sync"],
    8444: ["GET /v1/deployments"],
}
"""Requests that need a login, for the console, the CA and the controller. Any other open port is a leak."""
REFUSALS = (303, 401, 403)
"""The console redirects a browser to its sign-in page."""


class Site:
    """A project from `edgewater init`, on a machine where every user can enter the folders around it."""

    def __init__(self, root, machine):
        self.root = root
        self.machine = machine
        self.project = root / "project"
        self.secrets = ["PRIVATE KEY"]
        self.logs = []
        self.process = None
        for name in ("project", "home", "tmp", "backup"):
            (root / name).mkdir()
            (root / name).chmod(0o755)

        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("EDGEWATER_", "XDG_"))}
        self.environment = inherited | {"HOME": str(root / "home"), "TMPDIR": str(root / "tmp")}
        self.environment |= {"PYTHONPATH": str(ROOT), "PYTHONUNBUFFERED": "1"}

        self.run("init")
        (self.project / "valve.py").write_text(VALVE)
        self.edit("edgewater.toml", "files = [", 'files = ["valve.py", ')
        self.edit("boiler.py", "21.5", "95.0")
        self.sources = set(self.project.iterdir())

    def edit(self, name, old, new):
        text = (self.project / name).read_text()
        assert old in text
        (self.project / name).write_text(text.replace(old, new))

    def run(self, *arguments, typed=""):
        result = subprocess.run(
            [*self.machine.inside, *edgewater(*arguments)], cwd=self.project, env=self.environment, umask=LOGIN_UMASK,
            input=typed, capture_output=True, text=True, timeout=DEADLINE_S, check=False,
        )  # fmt: skip
        assert result.returncode == 0, result.stderr
        return result.stdout + result.stderr

    def start(self, arguments, output, umask):
        with output.open("wb") as file:
            self.process = subprocess.Popen(
                [*self.machine.inside, *edgewater(*arguments)], cwd=self.project, env=self.environment, umask=umask,
                stdin=subprocess.DEVNULL, stdout=file, stderr=file,
            )  # fmt: skip

        def is_running():
            assert self.process.poll() is None, output.read_text()
            return re.search(r"HTTP +http://", output.read_text())

        until(is_running, 2 * DEADLINE_S, "the HTTP function in the banner")
        alarms = self.project / "alarms.jsonl"
        until(lambda: alarms.exists() and "too hot" in alarms.read_text(), 2 * DEADLINE_S, "the alarm")

    def stop(self):
        if self.process is not None:
            self.process.terminate()
            self.process.wait(2 * DEADLINE_S)


def start_readme_project(site, output):
    command = re.search(r"^\$ edgewater (up .*)", (ROOT / "README.md").read_text(), re.MULTILINE)[1]
    site.start(shlex.split(command), output, LOGIN_UMASK)

    # This output is a person's terminal, and no log.
    assert JOIN_TOKEN.search(output.read_text())


def start_production_server(site, output):
    blocks = blocks_of((ROOT / "docs" / "operate.md").read_text())
    settings = [block.text for block in blocks if block.title.endswith("/edgewater.toml")]
    with (site.project / "edgewater.toml").open("a") as file:
        file.writelines(f"\n{text}" for text in settings if "retention" not in text)

    password, hook = secrets.token_hex(10), secrets.token_hex(10)
    site.secrets += [password, hook]
    site.environment["ADMIN_URL"] = f"http://127.0.0.1:9/{hook}"
    site.run("console", "password", "anna", typed=f"{password}\n")

    unit = (ROOT / "deploy" / "systemd" / "edgewater.service").read_text()
    options = dict(re.findall(r"^(\w+)=(.*)", unit, re.MULTILINE))
    site.start(shlex.split(options["ExecStart"])[1:], output, int(options["UMask"], 8))
    assert JOIN_TOKEN.search(site.run("enroll"))

    backup_output = output.with_name("backup-output")
    backup_output.write_text(site.run("backup", site.root / "backup", "--keep", "7"))
    site.logs += [output, backup_output]  # Both go to the journal.


def list_ports(machine):
    """Return the protocol, address and port of each socket on the machine that waits for clients."""
    command = [*machine.inside, "ss", "--listening", "--numeric", "--tcp", "--udp", "--no-header"]
    ports = []
    for line in subprocess.check_output(command, text=True, timeout=DEADLINE_S).splitlines():
        protocol, _, _, _, local, *_ = line.split()
        host, _, port = local.rpartition(":")
        ports.append((protocol, host.partition("%")[0].strip("[]").replace("*", "::"), int(port)))
    return ports


def create_anonymous_context():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def is_served(host, port, request):
    connection = http.client.HTTPSConnection(host, port, timeout=DEADLINE_S, context=create_anonymous_context())
    try:
        connection.connect()  # A port without TLS fails the test here.
        try:
            connection.request(*request.split(), body=b"{}" if request.startswith("POST") else None)
            status = connection.getresponse().status
        except ssl.SSLError, ConnectionError:
            return False  # TLS 1.3 refuses a client without a certificate only after the handshake.
    finally:
        connection.close()
    print(f"port {port}: {request}: {status}")
    return status not in REFUSALS


def find_open_ports(server, other_machine):
    ports = list_ports(server)
    assert {MQTT_PORT, 8080, 8088, 8443} <= {port for _, _, port in ports}

    leaks = []
    with enter_network(other_machine):
        for protocol, host, port in ports:
            print(f"port {protocol} {host}:{port}")
            if ipaddress.ip_address(host).is_loopback:
                continue
            if protocol == "tcp" and port == MQTT_PORT:
                admits, _, answer = probe_broker(server.address, port, create_anonymous_context())
                if admits is not False:
                    leaks.append(f"port {port} does not refuse an anonymous client: {answer}")
            elif protocol == "tcp" and port in HTTPS_REQUESTS:
                served = [request for request in HTTPS_REQUESTS[port] if is_served(server.address, port, request)]
                leaks += [f"port {port} does not ask for a login: {request}" for request in served]
            else:
                leaks.append(f"{protocol} port {port} listens at {host}, and has no known login")
    return leaks


def find_open_files(folder, sources):
    """Return what any local user can change below `folder`, or can read apart from the user's own `sources`."""
    leaks = []
    for path in sorted(folder.iterdir()):
        try:
            mode = path.lstat().st_mode
        except FileNotFoundError:
            continue  # A service has renamed its temporary file.
        print(f"file {stat.filemode(mode)} {path}")
        if stat.S_ISLNK(mode):
            continue

        is_source = path in sources or path.parent.name == "__pycache__"
        if mode & stat.S_IWOTH:
            leaks.append(f"every user can change {path}")
        if stat.S_ISREG(mode) and mode & stat.S_IROTH and not is_source:
            leaks.append(f"every user can read {path}")
        if stat.S_ISDIR(mode) and mode & stat.S_IXOTH:
            leaks += find_open_files(path, sources)
    return leaks


def find_secrets(site, origin, lines):
    leaks = []
    for line in lines:
        print(f"{origin}: {line}")
        if JOIN_TOKEN.search(line) or any(secret in line for secret in site.secrets):
            leaks.append(f"{origin} has a secret: {line[:100]}")
    return leaks


def read_command_lines(pid):
    lines = []
    for process in psutil.Process(pid).children(recursive=True):
        try:
            lines.append(" ".join(process.cmdline()))
        except psutil.NoSuchProcess:
            continue
    return lines


@pytest.mark.parametrize("start", [start_readme_project, start_production_server], ids=["readme", "production"])
def test_documented_site_has_no_port_file_or_log_line_that_is_usable_without_a_login(tmp_path, start):
    requires("two-machines")
    (tmp_path / "disk").mkdir()
    with two_machines() as (server, other_machine):
        site = Site(tmp_path / "disk", server)
        try:
            start(site, tmp_path / "output")
            leaks = find_open_ports(server, other_machine)
            leaks += find_secrets(site, "a command line", read_command_lines(site.process.pid))
            leaks += find_open_files(site.root, site.sources)
        finally:
            site.stop()

    service_logs = sorted((site.project / "edgewater-data" / "run").glob("*.log"))
    assert {"mqtt.log", "ca.log", "alarms.log"} <= {log.name for log in service_logs}
    for log in [*site.logs, *service_logs]:
        leaks += find_secrets(site, log.name, log.read_text().splitlines())
    assert not leaks, "\n".join(leaks)
