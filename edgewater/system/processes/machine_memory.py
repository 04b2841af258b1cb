"""Find out how much memory this process may use: the machine's, or less in a container or a limited systemd unit."""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import cache
from pathlib import Path, PurePosixPath

_WINDOWS_BYTES = 8 * 1024**3
"""The memory that a laptop with Windows is assumed to have, because the standard library cannot tell."""


@cache
def read_memory_bytes(root: Path = Path("/")) -> int:
    """Return the smallest of the physical memory and the limits of this process's control groups."""
    return min([read_physical_memory(), *(limit for _, limit in _list_group_limits(root))])


def read_free_memory(root: Path = Path("/")) -> int:
    """Return how much more memory this process can take now. Cached files count as free, and swap does not."""
    available_kib = _read_counters(root / "proc/meminfo").get("MemAvailable:")
    amounts = [read_memory_bytes(root) if available_kib is None else available_kib * 1024]

    for group, limit in _list_group_limits(root):
        counters = _read_counters(group / "memory.stat")
        # Version 1 has the first two names, and version 2 the others.
        names = ("total_rss", "total_shmem") if "total_rss" in counters else ("anon", "shmem")
        amounts.append(limit - sum(counters.get(name, 0) for name in names))
    return max(0, min(amounts))


def has_free_swap(root: Path = Path("/")) -> bool:
    """Return True if the machine has free swap, and this process's control groups may use more of it."""
    if _read_counters(root / "proc/meminfo").get("SwapFree:", 0) == 0:
        return False

    groups = [limit_file.parent for limit_file in _list_limit_files(root, "self")]
    return all(_may_swap(group) for group in groups)


def read_physical_memory() -> int:
    """Return the machine's memory in bytes."""
    if not hasattr(os, "sysconf"):
        return _WINDOWS_BYTES
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def read_memory_limit(root: Path = Path("/"), pid: int | str = "self") -> int | None:
    """Return the smallest limit of a process's control groups, or None if none is within the physical memory."""
    texts = [_read_or_empty(path).strip() for path in _list_limit_files(root, pid)]
    limits = [int(text) for text in texts if text.isdecimal()]  # A group without a limit says "max".
    if limits and min(limits) <= read_physical_memory():
        return min(limits)
    return None


def has_memory_controller(root: Path = Path("/")) -> bool:
    """Return True if control groups can limit memory. Raspberry Pi OS switches that off."""
    controllers = _read_or_empty(root / "sys/fs/cgroup/cgroup.controllers").split()
    return "memory" in controllers or (root / "sys/fs/cgroup/memory").is_dir()


def count_oom_kills(root: Path = Path("/")) -> int:
    """Return the kernel's count of kills for lack of memory, in this control group or else on the whole machine."""
    paths = []
    for limit_file in _list_limit_files(root, "self"):
        paths += [limit_file.with_name("memory.events"), limit_file.with_name("memory.oom_control")]

    for path in (*paths, root / "proc/vmstat"):
        if (kills := _read_counters(path).get("oom_kill")) is not None:
            return kills
    return 0


def _list_group_limits(root: Path) -> Iterator[tuple[Path, int]]:
    """Yield each limit that applies to this process, after the folder of its group."""
    for limit_file in _list_limit_files(root, "self"):
        group = limit_file.parent
        # Above memory.high, which is systemd's MemoryHigh, the kernel all but stops a group that cannot swap.
        for path in (limit_file, group / "memory.high"):
            if (limit := _read_number(path)) is not None:
                yield group, limit

        # Version 1 also tells a container the limit of the ancestors that it cannot see.
        if inherited := _read_counters(group / "memory.stat").get("hierarchical_memory_limit"):
            yield group, inherited


def _may_swap(group: Path) -> bool:
    """Return False if a control group forbids swap, or has used up its share."""
    for name in ("memory.swap.max", "memory.swap.high"):
        limit = _read_number(group / name)
        if limit is not None and limit <= (_read_number(group / "memory.swap.current") or 0):
            return False

    # Version 1 limits the sum of memory and swap, and shows a huge number where there is no limit.
    counters = _read_counters(group / "memory.stat")
    memory_limit = counters.get("hierarchical_memory_limit")
    if memory_limit is None or memory_limit > read_physical_memory():
        return True
    if _read_number(group / "memory.swappiness") == 0:
        return False

    sum_limit = counters.get("hierarchical_memsw_limit")
    return sum_limit is None or sum_limit > memory_limit + counters.get("total_swap", 0)


def _read_number(path: Path) -> int | None:
    """Return the number in a file, or None if the file is missing or says "max"."""
    text = _read_or_empty(path).strip()
    return int(text) if text.isdecimal() else None


def _read_counters(path: Path) -> dict[str, int]:
    """Return the numbers of a file whose lines begin with a name and a number."""
    lines = [line.split() for line in _read_or_empty(path).splitlines()]
    return {words[0]: int(words[1]) for words in lines if len(words) > 1 and words[1].isdecimal()}


def _list_limit_files(root: Path, pid: int | str) -> Iterator[Path]:
    """Yield the limit files of the process's groups and their ancestors, in both versions of control groups."""
    for line in _read_or_empty(root / f"proc/{pid}/cgroup").splitlines():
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
