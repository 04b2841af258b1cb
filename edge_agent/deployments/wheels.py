"""Unpack wheels (PEP 427) into one folder that can be put on `sys.path`.

The folders `purelib` and `platlib` of a wheel's `.data` folder are merged into the target. Its scripts, headers and
other data are left out, because nothing would find them there.

Guarantees: nothing is written outside the target, no link is created, and the limits are checked before the first file
is written.

Limits: the wheels have at most RELEASE_BYTES_MAX and RELEASE_FILES_MAX files in total.
"""

from __future__ import annotations

import shutil
import zipfile
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from edgewater.errors import LimitError, RejectError
from edgewater.protocol.releases import RELEASE_BYTES_MAX, RELEASE_FILES_MAX, check_relative_path
from edgewater.system.atomic_files import Sync, open_replacement

__all__ = ["measure_wheels", "repair_wheels", "unpack_wheels"]

_BLOCK_BYTES = 4096
_READ_BYTES = 65536
_EXECUTABLE = 0o111 << 16
_ENCRYPTED = 0x1


def measure_wheels(wheels: Sequence[Path]) -> int:
    """Return the disk space that unpacking needs. Raise RejectError if a wheel is invalid or a limit is exceeded."""
    files = size = 0
    for wheel in wheels:
        with _open_wheel(wheel) as archive:
            for member, _ in _list_members(archive):
                files += 1
                size += member.file_size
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
            for member, path in _list_members(archive):
                target = folder / path
                target.parent.mkdir(parents=True, exist_ok=True)
                # zipfile stops at the size that the member declares, so the measured total holds.
                with archive.open(member) as source, target.open("wb") as file:
                    shutil.copyfileobj(source, file)
                if member.external_attr & _EXECUTABLE:
                    target.chmod(0o755)


def repair_wheels(wheels: Sequence[Path], folder: Path) -> list[str]:
    """Unpack the files again that are missing from `folder` or differ, and return their paths. They are synced."""
    repaired = []
    seen = set()
    # If several members have one path, the last one was unpacked last.
    for wheel in reversed(wheels):
        with _open_wheel(wheel) as archive:
            for member, path in reversed(list(_list_members(archive))):
                target = folder / path
                is_bytecode = target.parent.name == "__pycache__"
                if path not in seen and not is_bytecode and _compute_checksum(target) != member.CRC:
                    target.parent.mkdir(parents=True, exist_ok=True)
                    mode = 0o777 if member.external_attr & _EXECUTABLE else 0o666
                    with archive.open(member) as source, open_replacement(target, Sync.FILE, mode=mode) as file:
                        shutil.copyfileobj(source, file)
                    repaired.append(path)
                seen.add(path)
    return repaired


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


def _list_members(archive: zipfile.ZipFile) -> Iterator[tuple[zipfile.ZipInfo, str]]:
    """Yield the files to unpack, each with its path in the target."""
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
            if scheme not in ("purelib", "platlib") or not path:
                continue
        yield member, path
