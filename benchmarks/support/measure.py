"""Shared benchmark helpers: CPU time and memory from /proc (Linux only), percentiles and table formatting."""

import contextlib
import math
import os
import re
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

_TICKS = os.sysconf("SC_CLK_TCK")
_REPORT_USAGE = """
import os, sys
_, status, usage = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ), 0)
print(usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6)
sys.exit(os.waitstatus_to_exitcode(status))
"""
"""A process inherits its parent's peak memory, so a measured command is started by this small program."""


@dataclass(frozen=True, slots=True)
class Usage:
    """User and system seconds since the process started, its largest resident memory, and its present proportional
    share (PSS), both in MB (10^6 bytes)."""

    cpu_s: float
    peak_mb: float
    pss_mb: float = 0.0


def usage(pid: int) -> Usage:
    """Return the usage of one process without its children, or zeros if it has ended."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
        status = Path(f"/proc/{pid}/status").read_text()
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_text()
    except FileNotFoundError, ProcessLookupError:
        return Usage(0.0, 0.0)
    fields = stat.rpartition(")")[2].split()
    sizes = re.findall(r"^(\w+):\s+(\d+) kB", status + rollup, re.MULTILINE)
    mb = defaultdict(float, {name: int(kib) * 1024 / 1e6 for name, kib in sizes})
    # Forked processes share anonymous pages, which a sum of resident sizes would count for each of them.
    peak_mb = mb["VmHWM"] - mb["Anonymous"] + mb["Pss_Anon"]
    return Usage((int(fields[11]) + int(fields[12])) / _TICKS, peak_mb, mb["Pss"])


def descendants(pid: int) -> list[int]:
    """The ids of all processes below `pid`."""
    found: list[int] = []
    for task in Path(f"/proc/{pid}/task").glob("*/children"):
        try:
            children = [int(child) for child in task.read_text().split()]
        except FileNotFoundError, ProcessLookupError:
            continue
        for child in children:
            found += [child, *descendants(child)]
    return found


def group_usage(pid: int) -> Usage:
    """Return the summed usage of a process and all its descendants."""
    each = [usage(one) for one in (pid, *descendants(pid))]
    return Usage(*(sum(values) for values in zip(*((u.cpu_s, u.peak_mb, u.pss_mb) for u in each), strict=True)))


@dataclass(frozen=True, slots=True)
class Cost:
    """A service's CPU seconds, peak memory and growth in PSS, from the meter's start to `stop()`. Sizes are in MB."""

    cpu_s: float
    peak_mb: float
    pss_mb: float
    grown_mb: float


class Meter:
    """CPU and memory of named parts over a time. `pids` names the head of each part's processes."""

    def __init__(self, pids: Mapping[str, int], read: Callable[[int], Usage] = group_usage) -> None:
        self._pids = dict(pids)
        self._read = read
        self._before = {part: read(pid) for part, pid in self._pids.items()}

    def stop(self) -> dict[str, Cost]:
        """What each part took since the start."""
        found = {}
        for part, pid in self._pids.items():
            before, now = self._before[part], self._read(pid)
            found[part] = Cost(now.cpu_s - before.cpu_s, now.peak_mb, now.pss_mb, now.pss_mb - before.pss_mb)
        return found


class TreeMeter:
    """Measures a process and all below it, including the CPU time of those that end in the meantime."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._before_s = 0.0

    def restart(self) -> None:
        """Count from now on, and not from the start of the process."""
        self._before_s += self.read().cpu_s
        for pid in (self._pid, *descendants(self._pid)):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                Path(f"/proc/{pid}/clear_refs").write_text("5")  # This resets the peak to the present memory.

    def read(self) -> Usage:
        """Return the CPU time of all processes, and the peak of the largest that still runs."""
        pids = [self._pid, *descendants(self._pid)]
        ticks = 0
        for pid in pids:
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                ticks += sum(map(int, fields[11:15]))  # These are its user and system time, and its ended children's.
        return Usage(ticks / _TICKS - self._before_s, max(usage(pid).peak_mb for pid in pids))


def run_measured(
    command: Sequence[str], cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> tuple[list[str], Usage]:
    """Run a command that must succeed. Return the lines of its output, and its CPU time and peak memory."""
    launcher = [sys.executable, "-c", _REPORT_USAGE, *command]
    done = subprocess.run(launcher, cwd=cwd, env=env, stdout=subprocess.PIPE, text=True, check=False)
    *lines, figures = done.stdout.splitlines()
    if done.returncode:
        raise RuntimeError(f"{command} ended with status {done.returncode}: {lines}")

    cpu_s, peak_mb = map(float, figures.split())
    return lines, Usage(cpu_s, peak_mb)


def percentile(values: Sequence[float], share: float) -> float:
    """The smallest value that at least this share (0 to 1) of all do not exceed; NaN of none."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)] if ordered else math.nan


def median(values: Iterable[float | None]) -> float:
    """Return the median of the values that are not None, or NaN if there are none."""
    found = [value for value in values if value is not None]
    return statistics.median(found) if found else math.nan


def row(*cells: object) -> str:
    """A row of a Markdown table: numbers with three significant digits, or whole from 1,000 on."""
    return "| " + " | ".join(_cell(cell) for cell in cells) + " |"


def print_table(header: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Print a Markdown table, and an empty line after it."""
    print(row(*header), row(*["---"] * len(header)), *(row(*cells) for cells in rows), "", sep="\n")


def _cell(value: object) -> str:
    if isinstance(value, float):
        if math.isnan(value):
            return "-"
        if abs(value) >= 1000:
            return f"{value:,.0f}"
        digits = 2 - math.floor(math.log10(abs(value))) if value else 2
        return f"{value:.{max(0, digits)}f}"
    return f"{value:,}" if isinstance(value, int) else str(value)
