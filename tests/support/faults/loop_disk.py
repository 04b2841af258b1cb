"""A real ext4 on a loop device, whose power a test can cut. A test that uses it calls `requires("loop-disk")`."""

import fcntl
import os
import shutil
import struct
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Self

from edgewater.limits import MIB

_IMAGE_BYTES = 4096 * MIB
"""The image is sparse."""
# These two are from <linux/ext4.h>. The flag discards both the cached data and the journal's open transaction.
_EXT4_IOC_SHUTDOWN = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class ForeignFileSystemError(Exception):
    """The mount point does not show the disk's own image, so it must not be shut down."""


class LoopDisk:
    """A new file system in `folder`, which is mounted at `path` during the `with` block."""

    def __init__(self, folder: Path) -> None:
        self.path = folder.resolve() / "disk"
        self._image = self.path.with_suffix(".img")
        self._is_mounted = False

    def __enter__(self) -> Self:
        self.path.mkdir()
        with self._image.open("xb") as image:
            image.truncate(_IMAGE_BYTES)
        # No blocks are reserved for root, so a test fares like the service's user.
        _run(_find_mkfs() or "mkfs.ext4", "-q", "-m", "0", "-J", "size=16", self._image)
        self._mount()
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_mounted:
            self._unmount()

    def sync(self) -> None:
        """Make everything on this file system durable."""
        _run("sync", "--file-system", self.path)

    def cut_power(self) -> None:
        """Discard whatever is only in the kernel's cache, and mount the disk again, which replays its journal."""
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            self._check_is_own(descriptor)
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(descriptor)
        self._unmount()

        # Another test's mount namespace may still hold the dead file system, which `mount` would reuse for this inode.
        copy = self._image.with_suffix(".copy")
        _run("cp", "--sparse=always", self._image, copy)
        copy.replace(self._image)
        self._mount()

    def _check_is_own(self, descriptor: int) -> None:
        """Ask the kernel about the very descriptor that gets the ioctl, which would stop any ext4 or XFS."""
        device = os.fstat(descriptor).st_dev
        backing_file = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        if not (self._is_mounted and backing_file.exists() and backing_file.read_text().strip() == str(self._image)):
            raise ForeignFileSystemError(f"{self.path} is not a mount of {self._image}")

    def _mount(self) -> None:
        # With the option `loop`, the kernel frees the loop device together with the mount.
        _run("mount", "-t", "ext4", "-o", "loop,noinit_itable", self._image, self.path)
        self._is_mounted = True

    def _unmount(self) -> None:
        _run("umount", "--lazy", self.path)  # A failed test may still have files open.
        self._is_mounted = False


def missing_loop_disk() -> str:
    """Return why this machine cannot mount an image, or an empty string if it can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "mounting a disk image needs root on Linux"
    if not _find_mkfs():
        return "mkfs.ext4 is missing (apt-get install e2fsprogs)"
    if not Path("/sys/dev/block").is_dir():
        return "/sys is not mounted, so a loop device cannot be identified"

    try:
        with tempfile.TemporaryDirectory() as folder, LoopDisk(Path(folder)):
            return ""
    except OSError as error:
        return f"a loop device cannot be mounted here: {error}"


def _find_mkfs() -> str | None:
    return shutil.which("mkfs.ext4") or shutil.which("mkfs.ext4", path="/usr/sbin:/sbin")


def _run(*command: str | Path) -> None:
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise OSError(f"{command[0]} failed: {result.stderr.strip()}")
