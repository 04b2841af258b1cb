"""Run containers with Podman, isolated from the machine's own containers, networks and firewall.

Each `Podman` has its own storage and its own mount and network namespaces. Names, subnets and published ports therefore
never collide, and no container can reach anything outside the test. The images of `container_images.py` are visible in
all of them. This needs root.
"""

import contextlib
import ctypes
import json
import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

from edgewater_server.brokers.kafka.jars import cache_dir
from tests.support.wait import DEADLINE_S, until

SERVER_PYTHON = "3.14"
"""The version in the server's containers, which docs/operate.md installs too."""
_PACKAGES = "podman runc netavark aardvark-dns iptables catatonit mmdebstrap iproute2"
_PROGRAMS = ("podman", "runc", "iptables", "catatonit", "mmdebstrap", "ip", "unshare", "nsenter")
_PATH = f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin"
_UNSHARE = ("unshare", "--mount", "--net", "--propagation", "private")
# Podman keeps the state of its networks in /run, whatever its configuration says.
_HOLD_NAMESPACES = "mount -t tmpfs tmpfs /run && mount --make-rshared / && ip link set lo up && echo ready && exec cat"
_CONTAINERS_CONF = """\
[containers]
# Podman's defaults can exceed the hard limits.
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
http_proxy = false
[engine]
# crun refuses hybrid cgroups.
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
_STORAGE_CONF = """\
[storage]
driver = "overlay"
runroot = "/run/containers/storage"
graphroot = {storage}
[storage.options]
additionalimagestores = {image_stores}
"""


def containers_cache() -> Path:
    """Return the folder with the cached images and wheels. It may be deleted while no test runs."""
    return cache_dir().absolute() / "containers"


def server_python_folder() -> Path:
    """Return the folder into which `.ci/install all` puts conda-forge's build of SERVER_PYTHON."""
    return cache_dir() / f"python{SERVER_PYTHON}"


def missing_podman() -> str:
    """Return why containers cannot run here and what to do, or an empty string."""
    if absent := [name for name in _PROGRAMS if shutil.which(name, path=_PATH) is None]:
        return f"{', '.join(absent)} not found (apt-get install {_PACKAGES})"
    if not server_python_folder().is_dir():
        return f"Python {SERVER_PYTHON} for the server's containers is missing (.ci/install all)"
    if os.geteuid() != 0:
        return "the container tests need root"
    tried = subprocess.run([*_UNSHARE, "true"], capture_output=True, text=True, check=False)
    return "" if tried.returncode == 0 else f"namespaces are not permitted here: {tried.stderr.strip()}"


class Podman:
    """A Podman installation for one `with` block, which removes its containers, networks and volumes at the end.

    With `writes_images`, it works on the cached images themselves; the caller must hold their lock.
    """

    def __init__(self, *, writes_images: bool = False) -> None:
        self._writes_images = writes_images
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        images = containers_cache() / "images"
        for part in ("overlay", "overlay-images", "overlay-layers"):
            (images / part).mkdir(parents=True, exist_ok=True)
        with self._cleanup as cleanup:
            # Not in TMPDIR, which may be in memory and forbid running programs.
            folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="run-", dir=containers_cache())))
            storage, image_stores = (images, []) if self._writes_images else (folder / "storage", [str(images)])
            (folder / "containers.conf").write_text(_CONTAINERS_CONF)
            (folder / "storage.conf").write_text(
                _STORAGE_CONF.format(storage=json.dumps(str(storage)), image_stores=json.dumps(image_stores))
            )
            self.environment = {
                **os.environ,
                "PATH": _PATH,
                "TMPDIR": str(folder),
                "CONTAINERS_CONF": str(folder / "containers.conf"),
                "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
            }
            self._holder = cleanup.enter_context(
                subprocess.Popen(
                    [*_UNSHARE, "sh", "-c", _HOLD_NAMESPACES],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    env=self.environment,
                )
            )
            assert self._holder.stdout.readline() == b"ready\n", "the namespaces could not be set up"
            cleanup.callback(self._remove_containers)
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def _remove_containers(self) -> None:
        # Podman skips a container, and reports success, if one that depends on it is removed at the same moment.
        def is_empty() -> bool:
            if ids := self.run("ps", "--all", "--quiet").split():
                self.run("rm", "--force", "--ignore", "--depend", "--time", "0", *ids)
            return not ids

        until(is_empty, 3 * DEADLINE_S, "the removal of all containers")

    def command(self, *command: str | Path, cwd: Path = Path("/")) -> list[str]:
        """Return a command line that runs a program, such as podman-compose, here. Run it with `environment`."""
        return ["nsenter", "--target", str(self._holder.pid), "--mount", "--net", f"--wdns={cwd}", *map(str, command)]

    def attempt(
        self, *arguments: str | Path, stdin: str = "", timeout_s: float = 2 * DEADLINE_S
    ) -> subprocess.CompletedProcess[str]:
        """Run `podman ARGUMENTS` and return the result, whatever its exit status."""
        return subprocess.run(
            self.command("podman", *arguments),
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )

    def run(self, *arguments: str | Path, stdin: str = "", timeout_s: float = 2 * DEADLINE_S) -> str:
        """Run `podman ARGUMENTS` and return its standard output. Raise AssertionError if it fails."""
        done = self.attempt(*arguments, stdin=stdin, timeout_s=timeout_s)
        assert done.returncode == 0, (
            f"podman {' '.join(map(str, arguments))} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        )
        return done.stdout

    def start(self, image: str, *arguments: str | Path, options: Sequence[str | Path] = ()) -> Container:
        """Start a container in the background, as `podman run OPTIONS IMAGE ARGUMENTS` does."""
        return Container(self, self.run("run", "--detach", "--pull", "never", *options, image, *arguments).strip())

    def connect(self, host: str, port: int) -> socket.socket:
        """Open a TCP connection to a published port (on 127.0.0.1) or to a container's address."""

        def connect_in_namespace() -> socket.socket:
            with open(f"/proc/{self._holder.pid}/ns/net") as namespace:
                if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
                    raise RuntimeError(f"cannot enter the network namespace: {os.strerror(ctypes.get_errno())}")
            return socket.create_connection((host, port), DEADLINE_S)

        # `setns` moves only the calling thread, and the socket stays in the namespace in which it was created.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(connect_in_namespace).result()


class Container:
    """A container of `podman`, given by its id or name."""

    def __init__(self, podman: Podman, id_or_name: str) -> None:
        self.podman = podman
        self.id = id_or_name

    def exec(self, *command: str | Path, stdin: str = "") -> str:
        """Run a command in the container and return its standard output. Raise AssertionError if it fails."""
        return self.podman.run("exec", "--interactive", self.id, *command, stdin=stdin)

    def attempt(self, *command: str | Path, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a command in the container and return the result, whatever its exit status."""
        return self.podman.attempt("exec", "--interactive", self.id, *command, stdin=stdin)

    def logs(self) -> str:
        """Return the container's standard output, followed by its standard error."""
        done = self.podman.attempt("logs", self.id)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    def inspect(self) -> dict:
        """Return what `podman inspect` knows about the container."""
        return json.loads(self.podman.run("container", "inspect", self.id))[0]

    def is_healthy(self) -> bool:
        """Run the image's health check once. Without systemd, Podman never runs it by itself."""
        done = self.podman.attempt("healthcheck", "run", self.id)
        assert done.returncode in (0, 1), f"{done.stderr}\n{self.logs()}"
        return done.returncode == 0

    def stop(self) -> int:
        """Send the stop signal, wait for the container to exit, and return its exit status."""
        self.podman.run("stop", "--time", str(int(DEADLINE_S)), self.id)
        return self.wait()

    def kill(self) -> None:
        """Kill every process of the container with SIGKILL, and wait until they are gone."""
        self.podman.run("kill", self.id)
        self.wait()

    def wait(self) -> int:
        """Wait for the container to exit, and return its exit status."""
        return int(self.podman.run("wait", self.id))

    def remove(self) -> None:
        """Remove the container, even if it runs. Named volumes stay."""
        self.podman.run("rm", "--force", "--time", "0", self.id)
