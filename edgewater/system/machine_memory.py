"""Find out how much memory this process may use: the machine's, or less in a container or a limited systemd unit."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePosixPath

__all__ = ["read_memory_bytes"]

_WINDOWS_BYTES = 8 * 1024**3
"""The memory that a laptop with Windows is assumed to have, because the standard library cannot tell."""


@cache
def read_memory_bytes(root: Path = Path("/")) -> int:
    """Return the smallest of the physical memory and the limits of this process's control groups."""
    texts = [_read_or_empty(path).strip() for path in _list_limit_files(root)]
    limits = [int(text) for text in texts if text.isdecimal()]  # A group without a limit says "max".
    if not hasattr(os, "sysconf"):
        return _WINDOWS_BYTES
    return min([*limits, os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")])


def _list_limit_files(root: Path) -> Iterator[Path]:
    """Yield the limit files of the process's groups and their ancestors, in both versions of control groups."""
    for line in _read_or_empty(root / "proc/self/cgroup").splitlines():
        _, controllers, group = line.split(":", 2)
        if not controllers:
            mount = "sys/fs/cgroup"
            name = "memory.max"
        elif "memory" in controllers.split(","):
            mount = "sys/fs/cgroup/memory"
            name = "memory.limit_in_bytes"
        else:
            continue
        # A container may have its own group mounted as the root, whatever path is listed.
        path = PurePosixPath(group.lstrip("/"))
        yield from (root / mount / folder / name for folder in (path, *path.parents))


def _read_or_empty(path: Path) -> str:
    try:
        return path.read_text(errors="surrogateescape")
    except OSError:
        return ""
