"""Build and keep the bundles that the install line downloads, one for each processor and Python version.

    DIR/edgewater-VERSION-PLATFORM.pyz      a bundle that the user has supplied, which takes precedence
    DIR/built/PROGRAM/PLATFORM-PYTHON-DIGEST.pyz

PROGRAM is a digest of the agent's files on the server, so an upgraded server builds new bundles. The folder `built`
can be deleted at any time.

Guarantees: a bundle is built only when it is requested, in the background, and one at a time. A built bundle that has
been damaged is built again.

Limits: a build that has failed is not repeated for FAILURE_KEPT_S.
"""

import functools
import hashlib
import json
import logging
import re
import shutil
import subprocess
import tempfile
import threading
import time
import zipfile
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

import msgspec

import edgewater
from edgewater.errors import RejectError, StopError, quote_value
from edgewater.system.files.git_ignore import ignore_in_git
from edgewater.system.processes.own_command import edgewater_command

BUNDLES = "bundles"
"""The cache's folder, inside that of the CA."""
FAILURE_KEPT_S = 10.0
"""Long enough for every waiting device to learn of the failure."""
_BUILD_TIMEOUT_S = 660.0
_AGENT_PACKAGES = ("edge_agent", "edgewater")
_AGENT_DISTRIBUTIONS = ("edgewater", "msgspec", "paho-mqtt")
_PLATFORMS = {
    ("aarch64", 64): "aarch64",
    ("aarch64", 32): "armv7",  # The 32-bit Raspberry Pi OS has a 64-bit kernel on newer boards.
    ("armv8l", 32): "armv7",
    ("armv7l", 32): "armv7",
    ("x86_64", 64): "x86_64",
}
_NEXT_PYTHONS = {"3.11": "3.13"}
_PYTHON_VERSION = re.compile(r"3\.(1[1-9]|2[0-9])")

log = logging.getLogger("edgewater.ca")


class BundleRequest(msgspec.Struct):
    """The bootstrap's request. `machine` is what `uname` reports, and `bits` is the size of Python's pointers."""

    secret: bytes
    machine: str
    bits: int
    python: str


class Bundle(NamedTuple):
    """A bundle's content, and its SHA-256 in hexadecimal."""

    data: bytes
    digest: str


class _Target(NamedTuple):
    platform: str
    python: str


class _Failure(NamedTuple):
    message: str
    until_s: float


class BundleCache:
    """The bundles in `directory`. It is thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.absolute()
        self._lock = threading.Lock()
        self._is_building = False
        self._failures: dict[_Target, _Failure] = {}

    def fetch(self, request: BundleRequest) -> Bundle | None:
        """Return the bundle, or None if the caller must ask again because it is not built yet.

        Raise RejectError, with the remedy, if it cannot be built. The caller must have checked the token.
        """
        target = _choose_target(request)
        with self._lock:
            try:
                bundle = self._read_supplied(target) or self._read_built(target)
            except OSError as error:
                raise RejectError(f"it cannot read the agent's files: {error}") from None
            if bundle is not None:
                return bundle

            failure = self._failures.get(target)
            if failure is not None and time.monotonic() < failure.until_s:
                raise RejectError(failure.message)

            if not self._is_building:
                threading.Thread(target=self._build_in_background, args=(target,), name="bundle", daemon=True).start()
                self._is_building = True
            return None

    @functools.cached_property
    def _built_folder(self) -> Path:
        return self._directory / "built" / _hash_program()

    def _read_supplied(self, target: _Target) -> Bundle | None:
        path = self._directory / f"edgewater-{metadata.version('edgewater')}-{target.platform}.pyz"
        if not path.exists():
            return None

        try:
            with zipfile.ZipFile(path) as file:
                pythons = json.loads(file.read("bundle.json"))["pythons"]
        except (zipfile.BadZipFile, KeyError, ValueError) as error:
            raise RejectError(f"its file {path} is not a bundle, or is damaged ({error}); copy it again") from None
        return _read_bundle(path) if target.python in pythons else None

    def _read_built(self, target: _Target) -> Bundle | None:
        for path in self._built_folder.glob(f"{target.platform}-{target.python}-*.pyz"):
            bundle = _read_bundle(path)
            if path.stem.endswith(bundle.digest):
                return bundle
            log.warning("%s is damaged, and is built again", path)
            path.unlink()
        return None

    def _build_in_background(self, target: _Target) -> None:
        log.info("building the agent for %s and Python %s", *target)
        try:
            self._build(target)
        except (StopError, OSError, subprocess.TimeoutExpired) as error:
            # The device does not get pip's output, which may name a private index.
            log.warning("the agent for %s and Python %s cannot be built: %s", *target, error)
            failure = _Failure(self._describe_failure(target), time.monotonic() + FAILURE_KEPT_S)
            with self._lock:
                self._failures[target] = failure
        finally:
            with self._lock:
                self._is_building = False

    def _build(self, target: _Target) -> None:
        folder = self._built_folder
        folder.mkdir(parents=True, exist_ok=True)
        ignore_in_git(self._directory, ("*",))
        for other in folder.parent.iterdir():
            if other != folder:
                shutil.rmtree(other, ignore_errors=True)

        with tempfile.TemporaryDirectory(dir=folder) as scratch:
            path = Path(scratch, "agent.pyz")
            _build_with_spare_python(target, path)
            path.rename(folder / f"{target.platform}-{target.python}-{_read_bundle(path).digest}.pyz")

    def _describe_failure(self, target: _Target) -> str:
        cause = "That needs pip and a package index"
        if target.platform == "armv7":
            cause = "PyPI has no msgspec wheel for armv7, and the command below says how to get one"
        return (
            f"it cannot build the agent for {target.platform} and Python {target.python}; its log says why. {cause}. "
            f"On a machine that has Edgewater {metadata.version('edgewater')} and an index, run:\n"
            f"    edgewater agent bundle --platform {target.platform} --python {target.python}\n"
            f"Copy the file into {self._directory} on the server, and run this line again."
        )


def _build_with_spare_python(target: _Target, out: Path) -> None:
    """Build for the Python of the next Debian too, if the package index has its libraries."""
    _run_bundle_command(target.platform, target.python, out)

    if next_python := _NEXT_PYTHONS.get(target.python):
        try:
            _run_bundle_command(target.platform, f"{target.python},{next_python}", out)
        except (StopError, subprocess.TimeoutExpired) as error:
            log.info(
                "the agent for %s is built without the files for Python %s: %s", target.platform, next_python, error
            )


def _run_bundle_command(platform: str, python: str, out: Path) -> None:
    command = edgewater_command("agent", "bundle", "--platform", platform, "--python", python, "--out", out)
    result = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=_BUILD_TIMEOUT_S, check=False
    )
    if result.returncode != 0:
        raise StopError(result.stderr.strip())


def _hash_program() -> str:
    """Return a digest of the agent's code. Its version is not enough, because commits of a clone share one."""
    digest = hashlib.sha256()
    for distribution in _AGENT_DISTRIBUTIONS:
        digest.update(metadata.version(distribution).encode())

    root = Path(edgewater.__file__).parent.parent
    for package in _AGENT_PACKAGES:
        for path in sorted((root / package).rglob("*.py")):
            digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def _choose_target(request: BundleRequest) -> _Target:
    platform = _PLATFORMS.get((request.machine, request.bits))
    if platform is None:
        raise RejectError(
            f"there are bundles for aarch64, armv7 and x86_64, but not for {quote_value(request.machine)} with "
            f"{request.bits} bits; install Edgewater with pip in a virtual environment, and run its `agent install`"
        )
    if not _PYTHON_VERSION.fullmatch(request.python):
        raise RejectError(f"the agent needs Python 3.11 or newer, not {quote_value(request.python)}")
    return _Target(platform, request.python)


def _read_bundle(path: Path) -> Bundle:
    data = path.read_bytes()
    return Bundle(data, hashlib.sha256(data).hexdigest())
