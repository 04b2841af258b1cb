"""Run deploy/compose with podman-compose, and with stand-ins for the public images.

A stand-in has the program where the public image has it, and runs as the same kind of user. The Compose file replaces
their entry points, so it needs nothing else from them.

Limits: this needs Debian 12's Podman 4.3, with which podman-compose does not wait for health checks. A newer one would
wait forever, because only systemd runs them.
"""

import base64
import contextlib
import http.client
import json
import re
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path
from typing import Any

from edgewater_server.brokers.kafka.jars import fetch_jars
from tests.support.processes import ROOT
from tests.support.services.container_images import agent_image, base_image, build_image, server_image
from tests.support.services.containers import Container, Podman, containers_cache
from tests.support.services.minio_server import minio_binary
from tests.support.services.old_clients import fetch_once
from tests.support.services.seaweedfs_server import seaweedfs_binary
from tests.support.wait import DEADLINE_S, until

COMPOSE_FOLDER = ROOT / "deploy" / "compose"
_PODMAN_COMPOSE = ("podman-compose==1.6.0", "python-dotenv==1.2.4")
_KAFKA_DOCKERFILE = """\
FROM {base}
COPY . /opt/kafka/libs
RUN chmod -R a+rX /opt/kafka && useradd --uid 1000 appuser && install -d -o appuser /var/lib/kafka/data
USER appuser
"""
_SEAWEEDFS_DOCKERFILE = """\
FROM {base}
COPY weed /usr/bin/
RUN install -d -o 1000 -g 1000 /data /data/filerldb2
WORKDIR /data
"""


def _build_images() -> dict[str, str]:
    """Return the variables that replace the images of the Compose file."""
    base = base_image("mosquitto", "openjdk-17-jre-headless")
    minio = Path(minio_binary() or "")
    weed = Path(seaweedfs_binary() or "")
    return {
        "EDGEWATER_IMAGE": server_image(),
        "EDGEWATER_AGENT_IMAGE": agent_image(),
        "MOSQUITTO_IMAGE": base,
        "KAFKA_IMAGE": build_image("kafka", _KAFKA_DOCKERFILE.format(base=base), fetch_jars()),
        "MINIO_IMAGE": build_image("minio", f"FROM {base}\nCOPY minio /usr/bin/\n", _link_alone(minio)),
        "SEAWEEDFS_IMAGE": build_image("seaweedfs", _SEAWEEDFS_DOCKERFILE.format(base=base), _link_alone(weed)),
    }


def _link_alone(program: Path) -> Path:
    """Return a folder that holds only a copy of `program`, as the context of a build."""
    folder = containers_cache() / f"{program.name}-{program.stat().st_size}"
    return fetch_once(folder, lambda output_dir: ["install", "-D", "-t", output_dir, program])


def _install_podman_compose() -> Path:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", *_PODMAN_COMPOSE]
    return fetch_once(containers_cache() / "+".join(_PODMAN_COMPOSE), lambda output_dir: [*pip, "--target", output_dir])


@contextlib.contextmanager
def run_compose_project(folder: Path, more_settings: str = "", *, start: bool = True) -> Iterator[ComposeProject]:
    """Start a copy of deploy/compose in `folder`, whose settings file ends with `more_settings`.

    At the end, the output of each container is saved in `folder/logs`.
    """
    shutil.copytree(COMPOSE_FOLDER, folder, ignore=shutil.ignore_patterns(".env"))
    with (folder / "config" / "edgewater.toml").open("a") as file:
        file.write(more_settings)
    variables = _build_images() | {"DEVICE_LEDGER": "true", "PYTHONPATH": str(_install_podman_compose())}
    with Podman() as podman:
        project = ComposeProject(podman, folder, variables)
        try:
            if start:
                done = project.compose("up", "--detach", "--no-build")
                assert done.returncode == 0, done.stderr
            yield project
        finally:
            (folder / "logs").mkdir()
            for service in project.list_services():
                (folder / "logs" / service).write_text(project[service].logs())


class ComposeProject:
    """A running Compose project. `project["bridge-1"]` is the container of a service."""

    def __init__(self, podman: Podman, folder: Path, variables: dict[str, str]) -> None:
        self.podman = podman
        self.folder = folder
        self._environment = podman.environment | variables

    def __getitem__(self, service: str) -> Container:
        return Container(self.podman, f"edgewater_{service}_1")

    def list_services(self) -> list[str]:
        """Return the services that have a container, also a stopped one."""
        names = self.podman.run("ps", "--all", "--format", "{{.Names}}")
        return sorted(re.findall(r"^edgewater_(.+)_1$", names, re.MULTILINE))

    def wait_until_healthy(self, service: str) -> None:
        """Wait for the health check of a service, which may exit and be restarted until the others are there."""

        def is_healthy() -> bool:
            try:
                return self.podman.attempt("healthcheck", "run", self[service].id, timeout_s=DEADLINE_S).returncode == 0
            except subprocess.TimeoutExpired:
                return False  # Podman can hang far beyond the check's timeout, which means one failed attempt.

        until(is_healthy, 3 * DEADLINE_S, f"the health check of {service}; see {self.folder}/logs", poll_s=1)

    def compose(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `podman-compose ARGUMENTS` and return the result, whatever its exit status."""
        return subprocess.run(
            self.podman.command(sys.executable, "-m", "podman_compose", *arguments, cwd=self.folder),
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=5 * DEADLINE_S,
            check=False,
        )

    def run(self, *arguments: str) -> str:
        """Run `edgewater ARGUMENTS` in the service `cli`, and return its output. Raise AssertionError if it fails."""
        return self["cli"].exec("edgewater", *arguments)

    def get_volume(self, name: str) -> Path:
        """Return the folder of a named volume."""
        return Path(self.podman.run("volume", "inspect", "--format", "{{.Mountpoint}}", f"edgewater_{name}").strip())

    @cached_property
    def password(self) -> str:
        """The password that the console generated at its first start."""
        console = self["console"]
        until(lambda: "created the console's user admin" in console.logs(), what="the first user")
        return console.exec("cat", "edgewater-data/console-first-password").strip()

    @cached_property
    def _console_tls(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.get_volume("console") / "edgewater-data/console/authorities.pem")

    @cached_property
    def _session(self) -> dict[str, str]:
        response, text = self._send("/api/session", {"name": "admin", "password": self.password}, {})
        assert response.status == 200, text
        return {"Cookie": response.headers["Set-Cookie"].partition(";")[0]}

    def _send(
        self, path: str, body: dict | bytes | None, headers: dict[str, str]
    ) -> tuple[http.client.HTTPResponse, str]:
        kind = "application/octet-stream" if isinstance(body, bytes) else "application/json"
        content = json.dumps(body) if isinstance(body, dict) else body
        with contextlib.closing(http.client.HTTPConnection("localhost", 8088)) as connection:
            plain = self.podman.connect("127.0.0.1", 8088)
            connection.sock = self._console_tls.wrap_socket(plain, server_hostname="localhost")
            connection.request("GET" if body is None else "POST", path, content, {"Content-Type": kind, **headers})
            with connection.getresponse() as response:
                return response, response.read().decode()

    def request(self, path: str, body: dict | bytes | None = None) -> tuple[int, str]:
        """Send a GET, or with `body` a POST, to the console's published port. Return the status and the response."""
        response, text = self._send(path, body, self._session)
        return response.status, text

    def scrape(self, password: str) -> tuple[int, str]:
        """Request /metrics with basic authentication, as Prometheus does. Return the status and the response."""
        login = base64.b64encode(f"admin:{password}".encode()).decode()
        response, text = self._send("/metrics", None, {"Authorization": f"Basic {login}"})
        return response.status, text

    def call(self, path: str, body: dict | bytes | None = None) -> Any:
        """Return the console's JSON response. Raise AssertionError if it is an error."""
        status, text = self.request(path, body)
        assert status == 200, f"{path}: {status} {text}"
        return json.loads(text)
