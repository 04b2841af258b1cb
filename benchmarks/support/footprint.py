"""Measure the memory, CPU time and wake-ups of a group of processes, as if they were alone on the machine (Linux only).

The kernel's PSS divides a library's pages among all processes that map it, so it falls when anything else runs from the
same installation. Here a page of a file is divided only among the processes of the group.
"""

import contextlib
import mmap
import re
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

_PRESENT_FILE_PAGE = 0b1010_0000
"""Bits 63 and 61 of an entry of /proc/PID/pagemap, which are in its last byte."""


def _list_file_pages(pid: int) -> set[tuple[str, str, int]]:
    """Return the device, inode and page number of each resident page that the process shares with a file."""
    pages = set()
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, _, offset, device, inode = line.split()[:5]
            if inode != "0":
                start, end = (int(address, 16) // mmap.PAGESIZE for address in addresses.split("-"))
                pagemap.seek(start * 8)
                for number, flags in enumerate(pagemap.read((end - start) * 8)[7::8], int(offset, 16) // mmap.PAGESIZE):
                    if flags & _PRESENT_FILE_PAGE == _PRESENT_FILE_PAGE:
                        pages.add((device, inode, number))
    return pages


def measure_memory_mb(pids: Iterable[int]) -> dict[int, tuple[float, float]]:
    """Return each process's anonymous memory, and its share of the mapped files."""
    pages = {pid: _list_file_pages(pid) for pid in pids}
    users = Counter(page for own in pages.values() for page in own)
    memory = {}
    for pid, own in pages.items():
        (anonymous_kib,) = re.findall(
            r"^Pss_Anon:\s+(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text(), re.MULTILINE
        )
        memory[pid] = int(anonymous_kib) * 1024 / 1e6, sum(1 / users[page] for page in own) * mmap.PAGESIZE / 1e6
    return memory


def read_cpu_s(pid: int) -> float:
    """Return the process's user and system time. Unlike /proc/PID/stat, this is not rounded to 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)  # The id that clock_getcpuclockid(3) returns.


def read_dirtied_bytes(pid: int) -> int:
    """Return the size of the pages that the process has dirtied, less those that it deleted in time."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"]) - int(counters["cancelled_write_bytes"])


def count_wakeups(pid: int) -> Counter[str]:
    """Return how often each thread of the process has gone to sleep, by thread id."""
    counts: Counter[str] = Counter()
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            (sleeps,) = re.findall(r"^voluntary_ctxt_switches:\s+(\d+)", (task / "status").read_text(), re.MULTILINE)
            counts[task.name] = int(sleeps)
    return counts
