"""Keep the files of releases on a device: download, unpack and repair them, and delete those that are not needed.

    blobs/DIGEST       manifests, files and wheels as they were downloaded, so that later releases can reuse them
    releases/DIGEST/   the function file and its included files, by the digest of the manifest
    packages/KEY/      a set of wheels, unpacked and byte-compiled; releases with the same wheels share it
    unfinished/        a folder that is being filled or deleted

Guarantees: a folder in `releases` or `packages` is complete and synced, at whatever moment the power fails. Installing
a release changes no other release. It starts only if FREE_BYTES_MIN would remain for the spool. A repair
replaces single files atomically, and leaves the files that functions have created alone.

Limits: one thread uses a store at a time. The limits of a release are in `edgewater/protocol/releases.py`.
"""

from __future__ import annotations

import enum
import hashlib
import logging
import os
import shutil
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
from edgewater.system.files.atomic_files import Sync, open_replacement
from edgewater.system.files.durable_folders import make_folder, sync_folder
from edgewater.text.plurals import count_of
from edgewater.text.units import format_size

from . import bytecode
from .downloads import PARTIAL_SUFFIX, Downloader, has_content

FREE_BYTES_MIN = 32 * MIB
QUICK_CHECK_BYTES = 2 * MIB
CHANGED_SUFFIX = ".changed"
_TIME_FILE = "__pycache__/edgewater-installed"
"""The files of a release get the modification time of this file, which shows later whether they were written to."""
_BYTECODE_FACTOR = 1.5
"""Bytecode is assumed to add this much to the size of unpacked wheels. It adds 40 % to numpy."""

log = logging.getLogger("edgewater.deployments")


@dataclass(frozen=True, slots=True)
class InstalledRelease:
    """The function file of a release, and the folder of its packages if it has any."""

    path: Path
    packages: Path | None


class Condition(enum.Enum):
    """The condition of a release after everything has been repaired that needs no download."""

    INTACT = enum.auto()
    BLOBS_DAMAGED = enum.auto()
    """The release may run, but a blob with which it is verified or repaired must be downloaded again."""
    DAMAGED = enum.auto()
    """The release must not run until it is installed again."""


class ReleaseStore:
    """The releases in one folder. The methods raise OSError if the disk fails."""

    def __init__(self, folder: Path, platform: Platform) -> None:
        self.progress = (0, 0)
        """The bytes downloaded and the bytes to download in the running `install()`. Any thread may read this."""
        self.repaired_folders: set[Path] = set()
        """The folders in which files were repaired. The caller removes those that it has dealt with."""
        self._platform = platform
        self._blobs = folder / "blobs"
        self._releases = folder / "releases"
        self._packages = folder / "packages"
        self._unfinished = folder / "unfinished"

    def find(self, release: Blob) -> InstalledRelease | None:
        """Return the release if it is installed for this platform. Otherwise `install()` finds out why not.

        This is quick, because it verifies only the first QUICK_CHECK_BYTES of the release's own code.
        """
        try:
            manifest = self._read_manifest(release)
            installed = self._locate(release, manifest, select_wheels(manifest, self._platform))
        except (OSError, RejectError):
            return None
        remaining_bytes = QUICK_CHECK_BYTES
        for file in sorted(filter(_is_code, manifest.files), key=lambda file: file.path != manifest.main):
            remaining_bytes -= file.size
            if remaining_bytes >= 0 and not has_content(self._releases / release.digest / file.path, file.blob):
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
        """Download, unpack and repair whatever is missing or damaged of a release.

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
        self._download([file.blob for file in manifest.files + wheels], downloader)
        if installed.packages is not None and installed.packages.is_dir():
            self._repair_packages(wheels, installed.packages, has_failed=False)
        elif installed.packages is not None:
            self._unpack_packages(wheels, installed.packages)
        folder = self._releases / release.digest
        if folder.is_dir():
            self._repair_files(manifest.files, folder, has_failed=False)
        else:
            self._copy_files(manifest, folder)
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
            if not all(map(_is_code, manifest.files)):
                (folder / _TIME_FILE).parent.mkdir()
                (folder / _TIME_FILE).write_bytes(b"")
            for file in manifest.files:
                self._copy_file(file, folder, Sync.NOTHING)
            if any(file.path.endswith(".py") and file.path != manifest.main for file in manifest.files):
                _compile_modules(folder)

    def _copy_file(self, file: ReleaseFile, folder: Path, sync: Sync) -> None:
        target = folder / file.path
        target.parent.mkdir(parents=True, exist_ok=True)
        mode = 0o777 if file.executable else 0o666
        with (self._blobs / file.digest).open("rb") as source, open_replacement(target, sync, mode=mode) as copy:
            shutil.copyfileobj(source, copy)
        if (installed_ns := _read_install_time_ns(folder)) is not None:
            os.utime(target, ns=(installed_ns, installed_ns))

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

    # -- repairing ---------------------------------------------------------------------------------------------

    def verify(self, release: Blob, *, has_failed: bool) -> tuple[Condition, InstalledRelease | None]:
        """Read all files of a release, and repair them from the blobs that are intact.

        Return its condition, and the release unless it is DAMAGED. If the release `has_failed`, the data files that its
        functions seem to have rewritten are restored too.
        """
        try:
            manifest = self._read_manifest(release)
            wheels = select_wheels(manifest, self._platform)
        except (OSError, RejectError):
            return Condition.DAMAGED, None
        installed = self._locate(release, manifest, wheels)
        folder = self._releases / release.digest
        if not folder.is_dir() or (installed.packages is not None and not installed.packages.is_dir()):
            return Condition.DAMAGED, None
        lost = {file for file in manifest.files + wheels if not has_content(self._blobs / file.digest, file.blob)}
        if any(_is_damaged(file, folder, has_failed) for file in manifest.files if file in lost):
            return Condition.DAMAGED, None
        self._repair_files([file for file in manifest.files if file not in lost], folder, has_failed)
        if installed.packages is not None:
            self._repair_packages([wheel for wheel in wheels if wheel not in lost], installed.packages, has_failed)
        return Condition.BLOBS_DAMAGED if lost else Condition.INTACT, installed

    def _repair_files(self, files: Sequence[ReleaseFile], folder: Path, has_failed: bool) -> None:
        damaged = [file for file in files if _is_damaged(file, folder, has_failed)]
        for file in damaged:
            if _was_rewritten(file, folder):
                (folder / file.path).replace(folder / (file.path + CHANGED_SUFFIX))
            self._copy_file(file, folder, Sync.FILE_AND_FOLDER)
        self._finish_repair(folder, [file.path for file in damaged], has_failed)

    def _repair_packages(self, wheels: Sequence[ReleaseFile], folder: Path, has_failed: bool) -> None:
        from .wheels import repair_wheels

        repaired = repair_wheels([self._blobs / wheel.digest for wheel in wheels], folder)
        self._finish_repair(folder, repaired, has_failed)

    def _finish_repair(self, folder: Path, repaired: list[str], has_failed: bool) -> None:
        """Renew the bytecode that may be wrong, and record the repair."""
        repaired = repaired + bytecode.find_damaged_bytecode(folder)
        if repaired:
            self.repaired_folders.add(folder)
            count = count_of(len(repaired), "damaged file")
            log.warning("repaired %s in %s, such as %s; check the disk", count, folder, repaired[0])
        if (repaired or has_failed) and bytecode.delete_unknown_bytecode(folder):
            _compile_modules(folder)
            _sync_tree(folder)

    # -- deleting ----------------------------------------------------------------------------------------------

    def collect_garbage(self, releases: Collection[Blob], needed: Collection[Blob] = ()) -> None:
        """Delete everything that none of `releases` needs, including partial downloads.

        While the manifest of a `needed` release is damaged, any blob and any packages may be its own, so they stay.
        """
        keep = {release.digest for release in releases}
        for release in releases:
            # A release that is not downloaded yet, or is invalid, needs nothing but its manifest.
            with suppress(OSError, RejectError):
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
        if any(map(self._has_lost_manifest, needed)):
            deletions = {self._releases: self._delete_folder}
        for folder, delete in deletions.items():
            for path in sorted(folder.glob("*")):
                if path.name.removesuffix(PARTIAL_SUFFIX) not in keep:
                    delete(path)

    def _has_lost_manifest(self, release: Blob) -> bool:
        return (self._releases / release.digest).is_dir() and not has_content(self._blobs / release.digest, release)

    def delete_written_files(self, releases: Collection[Blob]) -> None:
        """Delete the files that functions have created in the folders of `releases`. The releases stay complete."""
        written: set[Path] = set()
        for release in releases:
            if self.find(release) is not None:
                folder = self._releases / release.digest
                found = {Path(parent, name) for parent, _, names in os.walk(folder) for name in names}
                written |= found - {folder / file.path for file in self._read_manifest(release).files}
                written.discard(folder / _TIME_FILE)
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
    bytecode.compile_modules(folder)
    bytecode.record_checksums(folder)


def _is_code(file: ReleaseFile) -> bool:
    return file.executable or file.path.endswith((".py", ".so"))


def _is_damaged(file: ReleaseFile, folder: Path, has_failed: bool) -> bool:
    if has_content(folder / file.path, file.blob):
        return file.executable and not (folder / file.path).stat().st_mode & 0o111
    return has_failed or not _was_rewritten(file, folder)


def _was_rewritten(file: ReleaseFile, folder: Path) -> bool:
    """Return True if a program has written to an included data file. A worn disk does not change a file's time."""
    try:
        copy = (folder / file.path).stat()
    except OSError:
        return False
    return not _is_code(file) and copy.st_size > 0 and copy.st_mtime_ns != _read_install_time_ns(folder)


def _read_install_time_ns(folder: Path) -> int | None:
    """Return the time that the files of a release were given, or None if an older agent has installed it."""
    try:
        return (folder / _TIME_FILE).stat().st_mtime_ns
    except OSError:
        return None


def _sync_tree(folder: Path) -> None:
    for parent, _, names in os.walk(folder):
        for name in names:
            with open(os.path.join(parent, name), "rb") as file:
                os.fsync(file.fileno())
        sync_folder(Path(parent))
