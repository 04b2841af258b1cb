"""Limit the memory of a benchmark's own processes with a control group (Linux only).

The group is created below the one that this process is in, so every limit that already applies stays in force. No other
group is changed. The limit covers the group's page cache, but not pages that another process read first, such as those
of shared libraries (see `evict_cached_files()`).
"""

import contextlib
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support.wait import until

_ROOT = Path("/sys/fs/cgroup")


@dataclass(frozen=True, slots=True)
class MemoryGroup:
    """A control group, and the name of the file in which it counts the processes killed for lack of memory."""

    path: Path
    events: str

    def wrap(self, command: Sequence[str]) -> list[str]:
        """Return a command line that joins the group and then becomes `command`."""
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.path / "cgroup.procs"), *command]

    def count_kills(self) -> int:
        """Return how many processes the kernel has killed to keep the limit."""
        return int(dict(line.split() for line in (self.path / self.events).read_text().splitlines())["oom_kill"])

    def read_memory_mb(self) -> tuple[float, float]:
        """Return the group's anonymous memory, which the kernel cannot reclaim, and its mapped files."""
        counters = dict(line.split() for line in (self.path / "memory.stat").read_text().splitlines())
        anonymous, mapped = ("anon", "file_mapped") if "anon" in counters else ("rss", "mapped_file")
        return int(counters[anonymous]) / 1e6, int(counters[mapped]) / 1e6


def evict_cached_files(folder: Path) -> None:
    """Drop the files from the page cache, unless they are mapped, so that they count for the group that reads them."""
    for path in folder.rglob("*"):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                os.fdatasync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextlib.contextmanager
def limit_memory(limit_bytes: int) -> Iterator[MemoryGroup]:
    """Create a group with this limit and no swap, and remove it afterwards. Raise OSError if that is not permitted."""
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    name = f"edgewater-bench-{os.getpid()}"
    if "memory" in own:
        group = MemoryGroup(_ROOT / "memory" / own["memory"].lstrip("/") / name, "memory.oom_control")
        limit = "memory.limit_in_bytes"
        no_swap = "memory.swappiness"
    else:
        group = MemoryGroup(_ROOT / own.get("", "").lstrip("/") / name, "memory.events")
        limit = "memory.max"
        no_swap = "memory.swap.max"
    group.path.mkdir()
    try:
        if not (group.path / limit).exists():
            raise OSError(f"{group.path.parent} does not offer the memory controller to groups below it")
        (group.path / limit).write_text(str(limit_bytes))
        if (group.path / no_swap).exists():
            (group.path / no_swap).write_text("0")
        yield group
    finally:
        if (members := group.path / "cgroup.procs").exists():
            until(lambda: not members.read_text(), what="the processes in the control group to end")
        group.path.rmdir()
