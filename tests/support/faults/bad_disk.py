"""Damage files as a bad disk does."""

import os
from pathlib import Path


def flip(path: Path, position: int | None = None, bit: int = 0) -> None:
    """Flip one bit, by default in the middle. The modification time stays, because no program has written."""
    status = path.stat()
    data = bytearray(path.read_bytes())
    if data:
        data[len(data) // 2 if position is None else position] ^= 1 << bit
    path.write_bytes(data)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def truncate(path: Path) -> None:
    os.truncate(path, path.stat().st_size // 2)


def delete(path: Path) -> None:
    path.unlink()


DAMAGES = (flip, truncate, delete)
