"""Build and cache the images of the container tests, without a registry.

A Debian system from mmdebstrap stands in for the public Python image. For the server, it also gets conda-forge's
Python, because Debian's is too old. pip installs from wheels that were downloaded before the build. Each image's name
has a digest of its inputs, so checkouts can share the cache. After a change to the source, only the last layers are
built again.
"""

import fcntl
import functools
import hashlib
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from packaging.markers import Marker

from tests.support.processes import ROOT
from tests.support.services.containers import SERVER_PYTHON, Podman, containers_cache, server_python_folder
from tests.support.services.old_clients import fetch_once
from tests.support.wait import DEADLINE_S

DOCKERFILE = ROOT / "deploy" / "Dockerfile"
BUILD_TIMEOUT_S = 15 * DEADLINE_S
IMAGE_PYTHON = "3.11"
"""Debian's version, on which devices and the agent's image run."""
_SERVER_BASE_DOCKERFILE = """\
FROM {base}
COPY . /opt/python
# This program would hide Debian's.
RUN rm /opt/python/bin/openssl
ENV PATH=/opt/python/bin:$PATH
"""
_BASE_PACKAGES = ("ca-certificates", "openssl", "python3", "python3-venv")
_APT_SOURCES = Path("/etc/apt/sources.list.d/debian.sources")
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def base_image(*packages: str) -> str:
    """Return an image of Debian 12 with Python, openssl and the Debian `packages`. A new one takes about a minute."""
    included = ",".join(sorted({*_BASE_PACKAGES, *packages}))

    def build(podman: Podman, name: str) -> None:
        with tempfile.TemporaryDirectory(prefix="base-", dir=containers_cache()) as folder:
            archive = Path(folder, "base.tar")
            sources = [_APT_SOURCES] if _APT_SOURCES.exists() else []
            done = subprocess.run(
                ["mmdebstrap", "--variant=apt", f"--include={included}", "bookworm", archive, *sources],
                env=podman.environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=BUILD_TIMEOUT_S,
                check=False,
            )
            assert done.returncode == 0, f"mmdebstrap failed:\n{done.stderr}"
            podman.run("import", "--change", f"ENV PATH={_PATH}", archive, name, timeout_s=BUILD_TIMEOUT_S)

    return _ensure_image("base", _digest([included]), build)


def systemd_image(*packages: str) -> str:
    """Return an image with systemd and `packages`. Run `/sbin/init` with `--systemd always --cap-add SYS_ADMIN`."""
    return base_image("systemd", "systemd-sysv", "dbus", *packages)


@functools.cache
def server_image() -> str:
    """Return the server's image, built from this checkout."""
    base = build_image("python", _SERVER_BASE_DOCKERFILE.format(base=base_image()), server_python_folder())
    return _build_target("server", base)


@functools.cache
def agent_image() -> str:
    """Return the agent's image, built from this checkout."""
    return _build_target("agent", base_image())


def server_environment_mounts(podman: Podman) -> list[str]:
    """Return the options that give a machine /opt/edgewater, the environment of the server's image, and its Python."""
    root = podman.run("mount", podman.run("create", server_image()).strip()).strip()
    return [f"--volume={root}{folder}:{folder}:ro" for folder in ("/opt/edgewater", "/opt/python")]


def build_image(name: str, dockerfile: str, context: Path | None = None) -> str:
    """Return an image that is built from the text `dockerfile`, without a network, and from the files in `context`."""
    files = [] if context is None else sorted(path for path in context.rglob("*") if path.is_file())

    def build(podman: Podman, tag: str) -> None:
        with tempfile.TemporaryDirectory(prefix="context-", dir=containers_cache()) as folder:
            Path(folder, "Dockerfile").write_text(dockerfile)
            _build(podman, tag, ["--file", Path(folder, "Dockerfile"), context or folder])

    return _ensure_image(name, _digest([dockerfile, *_read_files(context, files)]), build)


def context_files() -> list[Path]:
    """Return the files that .dockerignore lets into a build. It excludes everything, and then names what is needed."""
    lines = (ROOT / ".dockerignore").read_text().splitlines()
    allowed = [ROOT / line.removeprefix("!") for line in lines if line.startswith("!")]
    candidates = (file for path in allowed for file in (path, *path.rglob("*")))
    return sorted(file for file in candidates if file.is_file() and "__pycache__" not in file.parts)


def offline_pip_mounts() -> list[str]:
    """Return the options of Podman with which pip finds the pinned wheels without a network."""
    pythons = {"build": IMAGE_PYTHON, "agent": IMAGE_PYTHON, "server": SERVER_PYTHON}
    folders = [_download_wheels(ROOT / "requirements" / f"{stem}.txt", python) for stem, python in pythons.items()]
    links = " ".join(f"/wheels/{folder.name}" for folder in folders)
    pip_conf = containers_cache() / "pip.conf"
    pip_conf.write_text(f"[global]\nno-index = true\nfind-links = {links}\n")
    return [f"--volume={containers_cache() / 'wheels'}:/wheels:ro", f"--volume={pip_conf}:/etc/pip.conf:ro"]


def _build_target(target: str, base: str) -> str:
    def build(podman: Podman, name: str) -> None:
        mounts = offline_pip_mounts()
        _build(podman, name, [*mounts, f"--build-arg=BASE={base}", f"--target={target}", f"--file={DOCKERFILE}", ROOT])

    return _ensure_image(target, _digest([base, *_read_files(ROOT, [DOCKERFILE, *context_files()])]), build)


def _download_wheels(requirements: Path, python: str) -> Path:
    def command(output_dir: Path) -> list[str | Path]:
        # pip would evaluate the markers for its own Python, which need not be the image's.
        selected = output_dir.with_name("requirements.txt")
        selected.write_text("\n".join(_select_for_python(requirements.read_text(), python)))
        options = ["--quiet", "--no-deps", "--require-hashes", "--only-binary=:all:", "--python-version", python]
        return [sys.executable, "-m", "pip", "download", *options, "--dest", output_dir, "--requirement", selected]

    name = f"{requirements.stem}-{python}-{_digest([requirements.read_bytes()])}"
    return fetch_once(containers_cache() / "wheels" / name, command)


def _select_for_python(requirements: str, python: str) -> Iterable[str]:
    """Yield the requirements that apply to this version of Python, without their markers."""
    lines = re.findall(r"^(\S+==\S+) +(?:; (.+?) +)?(--hash.+)$", requirements.replace("\\\n", ""), re.MULTILINE)
    environment = {"python_version": python, "python_full_version": f"{python}.2"}
    for pin, marker, hashes in lines:
        if not marker or Marker(marker).evaluate(environment):
            yield f"{pin} {hashes}"


def _build(podman: Podman, name: str, arguments: Sequence[str | Path]) -> None:
    # Podman's default format has no health check.
    options = ["--format=docker", "--layers", "--pull-never", "--network=none", f"--tag={name}"]
    podman.run("build", *options, *arguments, timeout_s=BUILD_TIMEOUT_S)


def _ensure_image(kind: str, digest: str, build: Callable[[Podman, str], None]) -> str:
    """Return the image's name, after building it if the cache lacks it. Only one process builds at a time."""
    name = f"localhost/edgewater-test-{kind}:{digest}"
    marker = containers_cache() / "images" / f"built-{kind}-{digest}"
    if not marker.exists():
        containers_cache().mkdir(parents=True, exist_ok=True)
        with (containers_cache() / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not marker.exists():
                with Podman(writes_images=True) as podman:
                    build(podman, name)
                marker.touch()
    return name


def _read_files(root: Path | None, files: Iterable[Path]) -> Iterable[str | bytes]:
    for file in files:
        yield str(file.relative_to(root))
        yield file.read_bytes()


def _digest(parts: Iterable[str | bytes]) -> str:
    digest = hashlib.sha256()
    for part in parts:
        digest.update((part.encode() if isinstance(part, str) else part) + b"\0")
    return digest.hexdigest()[:12]
