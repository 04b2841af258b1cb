"""Unpack wheels (PEP 427) into one folder that can be put on `sys.path`.

The folders `purelib` and `platlib` of a wheel's `.data` folder are merged into the target. Its scripts, entry points
and data files go to PREFIX_FOLDER, where `functions/runner/release_packages.py` lets them be found. C headers are left
out.

Guarantees: nothing is written outside the target, no link is created, and the limits are checked before the first file
is written.

Limits: the wheels have at most RELEASE_BYTES_MAX and RELEASE_FILES_MAX files in total.
"""

from __future__ import annotations

import io
import shutil
import zipfile
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple

from edge_agent.functions.runner.release_packages import PREFIX_FOLDER
from edgewater.errors import LimitError, RejectError
from edgewater.protocol.releases import RELEASE_BYTES_MAX, RELEASE_FILES_MAX, check_relative_path
from edgewater.system.files.atomic_files import Sync, open_replacement

from .wheel_scripts import LAUNCHER, LAUNCHER_NAME, SCHEME_FOLDERS, fix_record, fix_shebang, generate_scripts

_BLOCK_BYTES = 4096
_READ_BYTES = 65536
_EXECUTABLE = 0o111 << 16
_ENCRYPTED = 0x1
_TEXT_BYTES_MAX = 4 * 1024 * 1024
"""Larger files are never rewritten, because that happens in memory."""
_SCRIPTS = SCHEME_FOLDERS["scripts"]


class _File(NamedTuple):
    """A file to unpack. Its content is a member of the archive, or generated."""

    path: str
    content: zipfile.ZipInfo | bytes
    is_executable: bool

    @property
    def size(self) -> int:
        return len(self.content) if isinstance(self.content, bytes) else self.content.file_size

    @property
    def checksum(self) -> int:
        return zlib.crc32(self.content) if isinstance(self.content, bytes) else self.content.CRC

    def open(self, archive: zipfile.ZipFile) -> IO[bytes]:
        # zipfile stops at the size that the member declares, so the measured total holds.
        return io.BytesIO(self.content) if isinstance(self.content, bytes) else archive.open(self.content)


def measure_wheels(wheels: Sequence[Path]) -> int:
    """Return the disk space that unpacking needs. Raise RejectError if a wheel is invalid or a limit is exceeded."""
    files = size = 0
    for wheel in wheels:
        with _open_wheel(wheel) as archive:
            for file in _list_files(archive):
                files += 1
                size += file.size
    if files > RELEASE_FILES_MAX:
        raise LimitError("the wheels' number of files", files, RELEASE_FILES_MAX, "use smaller packages")
    if size > RELEASE_BYTES_MAX:
        raise LimitError("the wheels' unpacked size in bytes", size, RELEASE_BYTES_MAX, "use smaller packages")
    return size + files * _BLOCK_BYTES


def unpack_wheels(wheels: Sequence[Path], folder: Path) -> None:
    """Unpack wheels into `folder`, which must not contain links. Nothing is synced.

    Raises:
        RejectError: A wheel is invalid or a limit is exceeded.
        OSError: A file cannot be read or written.
    """
    measure_wheels(wheels)
    for wheel in wheels:
        with _open_wheel(wheel) as archive:
            for file in _list_files(archive):
                target = folder / file.path
                target.parent.mkdir(parents=True, exist_ok=True)
                with file.open(archive) as source, target.open("wb") as copy:
                    shutil.copyfileobj(source, copy)
                target.chmod(0o755 if file.is_executable else 0o644)


def repair_wheels(wheels: Sequence[Path], folder: Path) -> list[str]:
    """Unpack the files again that are missing from `folder` or differ, and return the paths of those that were damaged.

    A folder of an older agent gets its scripts and data files in the same way, but that is no damage.
    """
    had_prefix = (folder / PREFIX_FOLDER).is_dir()
    damaged = []
    seen = set()
    # If several files have one path, the last one was unpacked last.
    for wheel in reversed(wheels):
        with _open_wheel(wheel) as archive:
            for file in reversed(list(_list_files(archive))):
                target = folder / file.path
                is_bytecode = target.parent.name == "__pycache__"
                if file.path not in seen and not is_bytecode and not _is_intact(file, target):
                    _replace_file(file, archive, target)
                    if had_prefix or not (file.path.startswith(PREFIX_FOLDER) or isinstance(file.content, bytes)):
                        damaged.append(file.path)
                seen.add(file.path)
    return damaged


def _is_intact(file: _File, target: Path) -> bool:
    if _compute_checksum(target) != file.checksum:
        return False
    return not file.is_executable or bool(target.stat().st_mode & 0o111)


def _replace_file(file: _File, archive: zipfile.ZipFile, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    mode = 0o755 if file.is_executable else 0o644
    with file.open(archive) as source, open_replacement(target, Sync.FILE, mode=mode) as copy:
        shutil.copyfileobj(source, copy)


def _compute_checksum(path: Path) -> int | None:
    """Return the CRC-32 of a file, or None if it cannot be read."""
    checksum = 0
    try:
        with path.open("rb") as file:
            while block := file.read(_READ_BYTES):
                checksum = zlib.crc32(block, checksum)
    except OSError:
        return None
    return checksum


@contextmanager
def _open_wheel(wheel: Path) -> Iterator[zipfile.ZipFile]:
    try:
        with zipfile.ZipFile(wheel) as archive:
            # zipfile would report such an offset as an error of the disk.
            size = wheel.stat().st_size
            if not all(0 <= member.header_offset < size for member in archive.infolist()):
                raise RejectError("a member lies outside the archive")
            yield archive
    except (zipfile.BadZipFile, zlib.error, EOFError, ValueError, NotImplementedError, RejectError) as error:
        raise RejectError(f"{wheel.name} is not a valid wheel: {error}") from None
    except (FileExistsError, NotADirectoryError, IsADirectoryError):
        raise RejectError(f"{wheel.name} is not a valid wheel: it uses one path for a file and a folder") from None


def _list_files(archive: zipfile.ZipFile) -> Iterator[_File]:
    """Yield the files that pip would install."""
    needs_launcher = False
    for member, path in _list_members(archive):
        content: zipfile.ZipInfo | bytes = member
        is_script = path.startswith(_SCRIPTS)
        if member.file_size <= _TEXT_BYTES_MAX:
            if is_script and (script := archive.read(member)).startswith(b"#!python"):
                content = fix_shebang(script)
                needs_launcher = True
            elif _is_metadata(path, "RECORD"):
                content = fix_record(archive.read(member))
            elif _is_metadata(path, "entry_points.txt"):
                for name, script in generate_scripts(archive.read(member)):
                    needs_launcher = True
                    yield _File(_SCRIPTS + name, script, True)
        yield _File(path, content, is_script or bool(member.external_attr & _EXECUTABLE))
    if needs_launcher:
        yield _File(_SCRIPTS + LAUNCHER_NAME, LAUNCHER, True)


def _is_metadata(path: str, name: str) -> bool:
    top, _, rest = path.partition("/")
    return top.endswith(".dist-info") and rest == name


def _list_members(archive: zipfile.ZipFile) -> Iterator[tuple[zipfile.ZipInfo, str]]:
    """Yield the members to unpack, each with its path in the target."""
    for member in archive.infolist():
        if member.filename.endswith("/"):
            continue
        path = check_relative_path(member.filename)
        # zipfile bounds the memory of decompression only for these two methods.
        if member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) or member.flag_bits & _ENCRYPTED:
            raise RejectError(f"{path} is encrypted, or compressed with a method other than deflate")
        top, _, rest = path.partition("/")
        if top.endswith(".data") and rest:
            scheme, _, path = rest.partition("/")
            if scheme not in SCHEME_FOLDERS or not path:
                continue
            path = SCHEME_FOLDERS[scheme] + path
        yield member, path
