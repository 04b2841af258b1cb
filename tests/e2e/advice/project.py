"""A project folder under `edgewater up`, with the senders, the receiving server and the terminal of its user."""

import json
import re
import shlex
import threading
from collections import defaultdict
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import paho.mqtt.publish

import edgewater
from tests.support import forked, processes
from tests.support.ports import free_port
from tests.support.services.http import call
from tests.support.wait import until

DEVICE = "meter"
"""All senders are one device, so that one heartbeat keeps `status` from reporting any of them as silent."""


@dataclass(frozen=True)
class StatusText:
    """What `edgewater status` has printed."""

    text: str

    @property
    def is_all_well(self):
        return "all is well" in self.text

    def find_lines(self, name, levels=("problem", "warning")):
        """Return the lines about a mapping, job or receiver, or about its input."""
        subject = re.compile(rf"\b{name}(_input)?\b")
        return [line for line in self.text.splitlines() if line.startswith(levels) and subject.search(line)]

    def find_command(self, name, *, dismisses=False):
        """Return the command that repairs, or dismisses, what is reported about `name`. Return None without one."""
        for line in self.find_lines(name):
            for command in re.findall(r"`(edgewater [^`]+)`", line):
                if re.search("replay|resend|discard", command) and ("discard" in command) == dismisses:
                    return command
        return None


class Erp(ThreadingHTTPServer):
    """Accepts orders at /orders/NAME that have a `number` and a `kwh` of at least 0, and records them by that name."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _ErpHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.orders = defaultdict(list)

    def take_order(self, path, order):
        """Return the status of the response."""
        if not path.startswith("/orders/"):
            return 404
        if "number" not in order:
            return 400
        if "kwh" not in order or float(order["kwh"]) < 0:
            return 422

        self.orders[path.removeprefix("/orders/")].append((int(order["number"]), float(order["kwh"])))
        return 200


class _ErpHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response_only(self.server.take_order(self.path, order))
        self.send_header("Content-Length", "0")
        self.end_headers()


class Project:
    """Each of `parts` adds its settings and files to the project."""

    def __init__(self, folder, parts, erp):
        self.folder = folder
        self.parts = parts
        self.erp = erp
        self.mqtt_port = free_port()
        self.http_port = free_port()
        self._revision = 0

    def write(self):
        """Write the files that have changed."""
        self._revision += 1
        files = {}
        for part in self.parts:
            files |= part.make_files(self)

        jobs = [name for name, text in files.items() if "Job(" in text]
        sections = [
            f"[project]\nfiles = {json.dumps(jobs)}",
            f"[mapping]\nhttp_port = {self.http_port}",
            *(part.make_settings(self) for part in self.parts),
            f'[[mappings]]\nname = "heartbeat"\ntopic = "heartbeat"\ndevice = "{DEVICE}"',
            f'reading = "revision{self._revision}"',
        ]
        files["edgewater.toml"] = "\n".join(sections) + "\n"

        for name, text in files.items():
            path = self.folder / name
            if not path.exists() or path.read_text() != text:
                draft = self.folder / ".draft"
                draft.write_text(text)
                draft.replace(path)

    def wait_for_mappings(self):
        """Wait until the mappings run as they were last written. The name of the heartbeat's reading shows that."""

        def has_revision():
            self.publish("heartbeat", "1")
            return self.query(f"SELECT 1 FROM readings WHERE name = 'revision{self._revision}'")

        until(has_revision, what="the saved mappings", poll_s=0.3)

    def save(self):
        self.write()
        self.wait_for_mappings()

    def publish(self, topic, *payloads):
        messages = [(topic, payload, 1, False) for payload in payloads]
        paho.mqtt.publish.multiple(messages, hostname="127.0.0.1", port=self.mqtt_port)

    def post(self, token, path, body):
        """Return the status of the response."""
        return call(self.http_port, "POST", path, body=body.encode(), Authorization=f"Bearer {token}").status

    def query(self, sql):
        """Return the rows as tuples, or none while the query cannot run, as before its table exists."""
        with edgewater.open(self.folder / "edgewater-data") as lake:
            try:
                return [tuple(row.values()) for row in lake.query(sql).dicts()]
            except edgewater.EdgewaterError:
                return []

    def run(self, command):
        """Run a command line in the project's folder. Return its exit status and all of its output."""
        program, *arguments = shlex.split(command)
        assert program == "edgewater", command
        done = forked.run(processes.edgewater(*arguments), cwd=self.folder)
        return done.returncode, done.stdout + done.stderr

    def read_status(self):
        self.publish("heartbeat", "1")
        return StatusText(self.run("edgewater status")[1])


def _read_output(up):
    return up.stderr_path.read_text() if up.stderr_path.exists() else ""


@contextmanager
def run_project(folder, parts):
    """Write the project, and yield it once `up` runs it."""
    with Erp() as erp:
        threading.Thread(target=erp.serve_forever, daemon=True).start()
        project = Project(folder, parts, erp)
        project.write()

        command = processes.edgewater("up", "--mqtt-port", str(project.mqtt_port), "--http-port", "0")
        try:
            with processes.Product(folder, "up", command) as up:
                until(lambda: "Ctrl-C ends" in _read_output(up) or not up.alive, what="the start of `up`")
                assert up.alive, up.tail()
                project.wait_for_mappings()
                yield project
        finally:
            erp.shutdown()
