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

__all__ = ["measure_wheels", "unpack_wheels"]

_BLOCK_BYTES = 4096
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
