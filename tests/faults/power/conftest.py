"""Provide a directory for simulated disks, on an in-memory file system if there is one."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

_MEMORY = Path("/dev/shm")  # noqa: S108 - a file system in memory, and a folder of the test's own in it


@pytest.fixture
def disks(tmp_path: Path) -> Iterator[Path]:
    """Yield an empty folder in which syncs are fast. The simulated disk decides what counts as synced."""
    if not os.access(_MEMORY, os.W_OK):
        yield tmp_path
        return
    folder = Path(tempfile.mkdtemp(prefix="edgewater-disks-", dir=_MEMORY))
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
