"""Download an agent's bundle, and turn it into a virtual environment that the launcher can start.

    download/   a `ReleaseStore` with the bundle
    staging/    the environment while it is built and checked
    VERSION/    a complete environment, named after the version of its release

Guarantees: an environment gets its name only when it is synced and has passed `check_agent`.

Limits: one thread uses a store at a time. An installation starts only if ENVIRONMENT_BYTES are free besides the spool's
reserve.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Collection
from pathlib import Path

from edge_agent.spool_file import VERSION as SPOOL_FORMAT
from edgewater.errors import RejectError, RetryError, StopError
from edgewater.limits import MIB
from edgewater.protocol.releases import Blob, Platform, release_version
from edgewater.system.files.durable_folders import sync_folder
from edgewater.text.units import format_size

from .downloads import Downloader
from .state import STATE_FORMAT
from .store import FREE_BYTES_MIN, ReleaseStore

ENVIRONMENT_BYTES = 32 * MIB
CHECK_TIMEOUT_S = 120.0
_DOWNLOAD = "download"
# Every version runs this code in older and newer versions, so these modules must never move.
_PRINT_FORMATS = """
import edge_agent.agent, edge_agent.deployments.agent_upgrades
from edge_agent.deployments.state import STATE_FORMAT
from edge_agent.spool_file import VERSION
print([VERSION, STATE_FORMAT])
"""
_LOCAL_UPGRADE = "install it on the device with `edgewater agent upgrade`"


class AgentStore:
    """The downloaded agents in one folder. The methods raise OSError if the disk fails."""

    def __init__(self, folder: Path, platform: Platform) -> None:
        self.releases = ReleaseStore(folder / _DOWNLOAD, platform)
        self._folder = folder

    def install(self, release: Blob, downloader: Downloader, names_to_keep: Collection[str]) -> None:
        """Install the bundle of `release`, after deleting the environments that are not named.

        Raises:
            RejectError: This device cannot run the bundle, or could not fall back from it.
            RetryError: The disk is too full, or the download has failed.
        """
        target = self._folder / release_version(release.digest)
        staging = self._folder / "staging"
        for path in self._folder.iterdir():
            if path.is_dir() and path.name not in (*names_to_keep, _DOWNLOAD):
                shutil.rmtree(path)
        self.releases.collect_garbage([release])
        bundle = self.releases.install(release, downloader).path
        self._require_space()
        try:
            environment = _build_environment(bundle, staging)
            check_agent(environment)
            if target.exists():
                target.rename(staging / "replaced")
            environment.rename(target)
            sync_folder(self._folder)
        except RejectError:
            self._require_space()  # A disk that has filled up meanwhile is no verdict on the bundle.
            raise
        finally:
            shutil.rmtree(staging, ignore_errors=True)

    def _require_space(self) -> None:
        free = shutil.disk_usage(self._folder).free
        if free < ENVIRONMENT_BYTES + FREE_BYTES_MIN:
            needed = format_size(ENVIRONMENT_BYTES + FREE_BYTES_MIN)
            raise RetryError(f"the disk is too full: an upgrade needs {needed}, but {format_size(free)} are free")


def _build_environment(bundle: Path, staging: Path) -> Path:
    # These modules cost memory that an agent need not pay until it is about to restart.
    from edge_agent.install.open_bundle import BundleError, unpack_bundle
    from edge_agent.install.program_files import THIS_PYTHON, install_version, unpacked_program

    unpacked = staging / "unpacked"
    unpacked.mkdir(parents=True)
    # The launcher starts the agent through a link to the Python of the installation.
    python = Path(sys.executable).readlink()
    try:
        unpack_bundle(bundle, unpacked, THIS_PYTHON)
        return install_version(unpacked_program(unpacked), staging / "built", python)
    except (BundleError, StopError) as error:
        raise RejectError(str(error)) from None


def check_agent(environment: Path) -> None:
    """Raise RejectError unless the agent in `environment` loads, takes upgrades, and stores nothing in a new format."""
    name = f"version {environment.name}"
    if not any(environment.glob("lib/python*/site-packages/edge_agent/deployments/agent_upgrades.py")):
        raise RejectError(f"{name} is too old to accept upgrades, so it could not be replaced; {_LOCAL_UPGRADE}")
    command = [str(environment / "bin" / "python3"), "-I", "-c", _PRINT_FORMATS]
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=CHECK_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise RejectError(f"{name} did not load within {CHECK_TIMEOUT_S:g} s") from None
    try:
        spool_format, state_format = json.loads(result.stdout)
    except ValueError:
        last_error_line = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise RejectError(f"{name} does not load here: {last_error_line}") from None
    for what, new, known in (("spool", spool_format, SPOOL_FORMAT), ("deployments", state_format, STATE_FORMAT)):
        if new > known:
            raise RejectError(
                f"{name} stores the {what} in format {new}, so the device could not fall back to an agent that knows "
                f"only {known}; {_LOCAL_UPGRADE}"
            )
