"""Mount a small tmpfs and fill it, so that even root cannot write to it.

    with small_disk(folder, "64m"):
        with full_disk(folder):
            ...                     # writes fail with ENOSPC

Leaving the inner block frees the space, and leaving the outer block unmounts the disk. Mounting needs root
(`requires("small-disk")`).
"""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def small_disk(folder: Path, size: str) -> Iterator[None]:
    """Create `folder` and mount a tmpfs of `size` on it."""
    folder.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder], check=True)
    try:
        yield
    finally:
        # Unmount lazily, because a process that was just killed may still have a file open.
        subprocess.run(["umount", "--lazy", folder], check=True)


@contextlib.contextmanager
def full_disk(folder: Path) -> Iterator[None]:
    """Use up all free space in `folder` with one file until the block ends."""
    ballast = folder / "ballast"
    with ballast.open("wb", buffering=0) as file:
        for size in (1 << 20, 1 << 12, 1):
            with contextlib.suppress(OSError):
                while file.write(b"\xff" * size):
                    pass
    try:
        yield
    finally:
        ballast.unlink()


@contextlib.contextmanager
def read_only_disk(folder: Path) -> Iterator[None]:
    """Mount the small disk on `folder` read-only until the block ends. No file there may be open for writing."""
    subprocess.run(["mount", "-o", "remount,ro", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["mount", "-o", "remount,rw", folder], check=True)
