"""Keep the files of releases on a device: download them, unpack them, and delete those that are no longer needed.

    blobs/DIGEST       manifests, files and wheels as they were downloaded, so that later releases can reuse them
    releases/DIGEST/   the function file and its included files, by the digest of the manifest
    packages/KEY/      a set of wheels, unpacked and byte-compiled; releases with the same wheels share it
    unfinished/        a folder that is being filled or deleted

Guarantees: a folder in `releases` or `packages` is complete and synced, at whatever moment the power fails. Installing
a release changes no other release. It starts only if FREE_BYTES_MIN would remain for the spool.

Limits: one thread uses a store at a time. The limits of a release are in `edgewater/protocol/releases.py`.
"""

from __future__ import annotations

import hashlib
import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from edgewater.errors import DecodeError, LimitError, RejectError, RetryError
from edgewater.limits import MIB
from edgewater.protocol.releases import (
    MANIFEST_BYTES_MAX,
    Blob,
    Manifest,
    Platform,
    ReleaseFile,
    decode_manifest,
    describe_blob,
    select_wheels,
)
from edgewater.system.durable_folders import make_folder, sync_folder
from edgewater.text.units import format_size

from .downloads import PARTIAL_SUFFIX, Downloader, has_content

__all__ = ["InstalledRelease", "ReleaseStore"]

FREE_BYTES_MIN = 32 * MIB
COMPILE_TIMEOUT_S = 1800.0
_BYTECODE_FACTOR = 1.5
"""Bytecode is assumed to add this much to the size of unpacked wheels. It adds 40 % to numpy."""

log = logging.getLogger("edgewater.deployments")


@dataclass(frozen=True, slots=True)
class InstalledRelease:
    """The function file of a release, and the folder of its packages if it has any."""

    path: Path
    packages: Path | None


class ReleaseStore:
    """The releases in one folder. The methods raise OSError if the disk fails."""

    def __init__(self, folder: Path, platform: Platform) -> None:
        self.progress = (0, 0)
        """The bytes downloaded and the bytes to download in the running `install()`. Any thread may read this."""
        self._platform = platform
        self._blobs = folder / "blobs"
        self._releases = folder / "releases"
        self._packages = folder / "packages"
        self._unfinished = folder / "unfinished"

    def find(self, release: Blob) -> InstalledRelease | None:
        """Return the release if it is installed for this platform. Otherwise `install()` finds out why not."""
        try:
            manifest = self._read_manifest(release)
            installed = self._locate(release, manifest, select_wheels(manifest, self._platform))
        except (OSError, RejectError):
            return None
        complete = installed.path.is_file() and (installed.packages is None or installed.packages.is_dir())
        return installed if complete else None

    def _read_manifest(self, release: Blob) -> Manifest:
        data = (self._blobs / release.digest).read_bytes()
        if describe_blob(data) != release:
            raise DecodeError(f"the manifest {release.digest[:16]} is damaged")
        return decode_manifest(data)

    def _locate(self, release: Blob, manifest: Manifest, wheels: Sequence[ReleaseFile]) -> InstalledRelease:
        key = hashlib.sha256(" ".join([self._platform.python, *sorted(wheel.digest for wheel in wheels)]).encode())
        packages = self._packages / key.hexdigest() if wheels else None
        return InstalledRelease(self._releases / release.digest / manifest.main, packages)

    # -- installing --------------------------------------------------------------------------------------------

    def install(self, release: Blob, downloader: Downloader) -> InstalledRelease:
        """Download and unpack whatever is missing of a release.

        Raises:
            RejectError: The release is invalid, or has no wheels for this platform.
            RetryError: The disk is too full, or a download has failed.
        """
        if release.size > MANIFEST_BYTES_MAX:
            raise LimitError("the manifest's size in bytes", release.size, MANIFEST_BYTES_MAX, "include fewer files")
        for folder in (self._blobs, self._releases, self._packages):
            make_folder(folder)
        self._download([release], downloader)
        manifest = self._read_manifest(release)
        wheels = select_wheels(manifest, self._platform)
        installed = self._locate(release, manifest, wheels)
        missing_packages = installed.packages if installed.packages and not installed.packages.is_dir() else None
        needed = manifest.files + (wheels if missing_packages else ())
        self._download([file.blob for file in needed], downloader)
        if missing_packages:
            self._unpack_packages(wheels, missing_packages)
        if not installed.path.is_file():
            self._copy_files(manifest, self._releases / release.digest)
        # An earlier process may have been killed between a rename and its sync.
        for folder in (self._blobs, self._releases, self._packages):
            sync_folder(folder)
        return installed

    def _download(self, blobs: Sequence[Blob], downloader: Downloader) -> None:
        missing = [blob for blob in dict.fromkeys(blobs) if not has_content(self._blobs / blob.digest, blob)]
        if not missing:
            return
        total = sum(blob.size for blob in missing)
        partials = [self._blobs / (blob.digest + PARTIAL_SUFFIX) for blob in missing]
        self._require_space(total - sum(path.stat().st_size for path in partials if path.exists()))
        done = 0

        def on_progress(offset: int) -> None:
            self.progress = (done + offset, total)

        for blob in missing:
            downloader.download(blob, self._blobs / blob.digest, on_progress)
            done += blob.size
            on_progress(0)

    def _require_space(self, size: float) -> None:
        free = shutil.disk_usage(self._blobs).free
        if free < size + FREE_BYTES_MIN:
            raise RetryError(
                f"the disk is too full: the release needs {format_size(size)} more, and {format_size(FREE_BYTES_MIN)} "
                f"must stay free, but {self._blobs.parent} has {format_size(free)}"
            )

    def _unpack_packages(self, wheels: Sequence[ReleaseFile], target: Path) -> None:
        # zipfile costs memory that a device without packages need not pay.
        from .wheels import measure_wheels, unpack_wheels

        paths = [self._blobs / wheel.digest for wheel in wheels]
        try:
            self._require_space(measure_wheels(paths) * _BYTECODE_FACTOR)
            with self._build_folder(target) as folder:
                unpack_wheels(paths, folder)
                _compile_modules(folder)
        except RejectError as error:
            message = str(error)
            for wheel in wheels:
                message = message.replace(wheel.digest, wheel.path)
            raise RejectError(message) from None

    def _copy_files(self, manifest: Manifest, target: Path) -> None:
        self._require_space(sum(file.size for file in manifest.files))
        with self._build_folder(target) as folder:
            for file in manifest.files:
                (folder / file.path).parent.mkdir(parents=True, exist_ok=True)
                with (self._blobs / file.digest).open("rb") as source, (folder / file.path).open("wb") as copy:
                    shutil.copyfileobj(source, copy)
            if any(file.path.endswith(".py") and file.path != manifest.main for file in manifest.files):
                _compile_modules(folder)

    @contextmanager
    def _build_folder(self, target: Path) -> Iterator[Path]:
        """Yield an empty folder that is synced and renamed to `target` if the block succeeds."""
        self._delete_folder(target)
        self._unfinished.mkdir()
        try:
            yield self._unfinished
            _sync_tree(self._unfinished)
            self._unfinished.rename(target)
        except BaseException:
            # This frees the space at once. If it fails, the next attempt deletes the folder.
            shutil.rmtree(self._unfinished, ignore_errors=True)
            raise
        sync_folder(self._unfinished.parent)

    # -- deleting ----------------------------------------------------------------------------------------------

    def collect_garbage(self, releases: Collection[Blob]) -> None:
        """Delete everything that none of `releases` needs, including partial downloads."""
        keep = {release.digest for release in releases}
        for release in releases:
            # A release that is not downloaded yet, or is invalid, needs nothing but its manifest.
            with suppress(FileNotFoundError, RejectError):
                manifest = self._read_manifest(release)
                keep.update(file.digest for file in manifest.files)
                wheels = select_wheels(manifest, self._platform)
                keep.update(wheel.digest for wheel in wheels)
                if packages := self._locate(release, manifest, wheels).packages:
                    keep.add(packages.name)
        self._delete_unfinished()
        deletions: dict[Path, Callable[[Path], None]] = {
            self._releases: self._delete_folder,
            self._packages: self._delete_folder,
            self._blobs: Path.unlink,
        }
        for folder, delete in deletions.items():
            for path in sorted(folder.glob("*")):
                if path.name.removesuffix(PARTIAL_SUFFIX) not in keep:
                    delete(path)

    def delete_written_files(self, releases: Collection[Blob]) -> None:
        """Delete the files that functions have created in the folders of `releases`. The releases stay complete."""
        written: set[Path] = set()
        for release in releases:
            if self.find(release) is not None:
                folder = self._releases / release.digest
                found = {Path(parent, name) for parent, _, names in os.walk(folder) for name in names}
                written |= found - {folder / file.path for file in self._read_manifest(release).files}
        for path in written:
            path.unlink(missing_ok=True)

    def _delete_folder(self, folder: Path) -> None:
        """Delete a folder, if it exists, so that no part of it remains under its name after a power cut."""
        self._delete_unfinished()
        if folder.exists():
            folder.rename(self._unfinished)
            sync_folder(folder.parent)
            self._delete_unfinished()

    def _delete_unfinished(self) -> None:
        if self._unfinished.exists():
            shutil.rmtree(self._unfinished)


def _compile_modules(folder: Path) -> None:
    """Write bytecode now, so that it is synced and no function pays for it. A child process keeps the agent small.

    A failure is not an error. Packages contain files that are never imported and do not compile.
    """
    command = [sys.executable, "-I", "-S", "-m", "compileall", "-qq", str(folder)]
    try:
        subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=COMPILE_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired:
        log.warning("byte-compiling took over %g s; the rest is compiled when it is imported", COMPILE_TIMEOUT_S)


def _sync_tree(folder: Path) -> None:
    for parent, _, names in os.walk(folder):
        for name in names:
            with open(os.path.join(parent, name), "rb") as file:
                os.fsync(file.fileno())
        sync_folder(Path(parent))
