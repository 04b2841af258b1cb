"""The built-in function `host`, which reads system metrics from /proc and /sys five times a second.

The parsers are pure functions of a file's text. A missing file produces no rows. The formats are described in proc(5)
and in the kernel's Documentation/admin-guide/iostats.rst and thermal/sysfs-api.rst.

Limits: macOS has neither folder, so it reports only its load and its disk space.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from edgewater.system.operating_system import IS_MACOS

from .api import every

FILE_BYTES_MAX = 256 * 1024
DEVICES_MAX = 64
_SECTOR_BYTES = 512
"""The unit of /proc/diskstats, regardless of the disk's own sector size."""
_IGNORED_BLOCK_DEVICES = ("loop", "ram", "zram", "sr", "fd", "dm-", "md")
"""Prefixes of block devices that are backed by memory or whose traffic is already counted on the underlying disks."""

Values = dict[str, float]


def parse_numbers(fields: Sequence[str]) -> list[float]:
    """Return the fields as floats, or an empty list if any is not a number, which means that the file is malformed."""
    try:
        return [float(field) for field in fields]
    except ValueError:
        return []


def parse_cpu_times(text: str) -> dict[str, tuple[float, float]]:
    """Parse /proc/stat into (busy, total) ticks since boot for `cpu`, `cpu0` and so on. I/O wait counts as idle."""
    times = {}
    for line in text.splitlines():
        name, _, rest = line.partition(" ")
        # The fields are user, nice, system, idle, iowait, irq, softirq and steal. Guest time is included in user.
        ticks = parse_numbers(rest.split()[:8])
        if not name.startswith("cpu") or len(ticks) < 4:
            continue
        idle = sum(ticks[3:5])
        times[name] = (sum(ticks) - idle, sum(ticks))
        if len(times) > DEVICES_MAX:
            break
    return times


def compute_cpu_percent(before: dict[str, tuple[float, float]], now: dict[str, tuple[float, float]]) -> Values:
    """Return each processor's utilization between two samples, omitting processors whose ticks did not advance."""
    values = {}
    for name, (busy, total) in now.items():
        busy_before, total_before = before.get(name, (busy, total))
        if total > total_before:
            share = (busy - busy_before) / (total - total_before)
            values[f"{name}_percent"] = round(100 * min(1.0, max(0.0, share)), 2)
    return values


def parse_loadavg(text: str) -> Values:
    """Parse /proc/loadavg, for example `0.31 0.25 0.20 2/345 6789`."""
    fields = text.replace("/", " ").split()
    values = parse_numbers(fields[:5])
    if len(values) < 5:
        return {}
    return {"load_1m": values[0], "load_5m": values[1], "load_15m": values[2], "threads": values[4]}


def parse_meminfo(text: str) -> Values:
    """Parse /proc/meminfo, whose numbers are in KiB although they are labeled kB."""
    sizes = {}
    for line in text.splitlines():
        name, _, rest = line.partition(":")
        fields = rest.split()
        if fields and fields[0].isdigit():
            sizes[name] = float(fields[0]) * 1024

    values = {}
    if "MemTotal" in sizes and "MemAvailable" in sizes:
        values["memory_available_bytes"] = sizes["MemAvailable"]
        values["memory_used_bytes"] = sizes["MemTotal"] - sizes["MemAvailable"]
    if sizes.get("SwapTotal"):
        values["swap_used_bytes"] = sizes["SwapTotal"] - sizes.get("SwapFree", 0.0)
    return values


def parse_diskstats(text: str, disks: set[str]) -> dict[str, float]:
    """Parse /proc/diskstats into the bytes read and written since boot by each of `disks` (not their partitions)."""
    totals: dict[str, float] = {}
    for line in text.splitlines():
        fields = line.split()
        counts = parse_numbers(fields[3:10])
        if len(counts) == 7 and fields[2] in disks and len(totals) < 2 * DEVICES_MAX:
            totals[f"disk_{fields[2]}_read_bytes_per_s"] = counts[2] * _SECTOR_BYTES
            totals[f"disk_{fields[2]}_written_bytes_per_s"] = counts[6] * _SECTOR_BYTES
    return totals


def parse_net_dev(text: str) -> dict[str, float]:
    """Parse /proc/net/dev into the bytes received and sent since boot by each interface except loopback."""
    totals: dict[str, float] = {}
    for line in text.splitlines()[2:]:
        name, _, rest = line.partition(":")
        counts = parse_numbers(rest.split()[:9])
        if len(counts) == 9 and name.strip() != "lo" and len(totals) < 2 * DEVICES_MAX:
            totals[f"network_{name.strip()}_received_bytes_per_s"] = counts[0]
            totals[f"network_{name.strip()}_sent_bytes_per_s"] = counts[8]
    return totals


def compute_rates(before: dict[str, float], now: dict[str, float], seconds: float) -> Values:
    """Return the per-second rate of each counter in both samples. Omit a counter that decreased (a replaced device)."""
    if seconds <= 0:
        return {}

    rates = {}
    for name, count in now.items():
        if name in before and count >= before[name]:
            rates[name] = round((count - before[name]) / seconds, 1)
    return rates


def parse_temperature(text: str) -> float | None:
    """Convert a thermal zone's `temp` from millidegrees to degrees Celsius. Return None if it is implausible."""
    try:
        degrees = int(text) / 1000
    except ValueError:
        return None
    return degrees if -100 < degrees < 300 else None


def read_text(path: Path) -> str:
    """Return the start of a file, or an empty string if it is missing or its driver fails, as sensor drivers may."""
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX).decode("ascii", "replace")
    except OSError:
        return ""


def list_folder(path: Path) -> list[str]:
    """Return the sorted names in a folder, or an empty list if it is missing."""
    try:
        return sorted(os.listdir(path))
    except OSError:
        return []


class HostSampler:
    """Samples the system metrics below `root`, and keeps the previous counters to compute rates."""

    def __init__(self, root: Path, monotonic_s: Callable[[], float]) -> None:
        self._root = root
        self._proc = root / "proc"
        self._sys = root / "sys"
        self._monotonic_s = monotonic_s
        self._cpu: dict[str, tuple[float, float]] = {}
        self._counters: dict[str, float] = {}
        self._read_at_s = 0.0

    def sample(self) -> Values:
        """Return all available metrics. Rates and CPU percentages appear from the second sample on."""
        cpu = parse_cpu_times(read_text(self._proc / "stat"))
        disks = {name for name in list_folder(self._sys / "block") if not name.startswith(_IGNORED_BLOCK_DEVICES)}
        counters = parse_diskstats(read_text(self._proc / "diskstats"), disks)
        counters |= parse_net_dev(read_text(self._proc / "net/dev"))

        now_s = self._monotonic_s()
        values = compute_cpu_percent(self._cpu, cpu) | compute_rates(self._counters, counters, now_s - self._read_at_s)
        self._cpu = cpu
        self._counters = counters
        self._read_at_s = now_s

        values |= self._read_load()
        values |= parse_meminfo(read_text(self._proc / "meminfo"))
        values |= dict(self._read_temperatures())
        values |= self._read_disk_usage()

        uptime = parse_numbers(read_text(self._proc / "uptime").split())
        if uptime:
            values["uptime_s"] = uptime[0]
        processes = sum(name.isdigit() for name in list_folder(self._proc))
        if processes:
            values["processes"] = processes
        return values

    def _read_load(self) -> Values:
        if IS_MACOS:
            return dict(zip(("load_1m", "load_5m", "load_15m"), os.getloadavg(), strict=True))
        return parse_loadavg(read_text(self._proc / "loadavg"))

    def _read_temperatures(self) -> Iterator[tuple[str, float]]:
        folder = self._sys / "class/thermal"
        zones = [name for name in list_folder(folder) if name.startswith("thermal_zone")]
        for zone in zones[:DEVICES_MAX]:
            degrees = parse_temperature(read_text(folder / zone / "temp"))
            if degrees is not None:
                kind = read_text(folder / zone / "type").strip() or "unknown"
                yield f"temperature_{zone.removeprefix('thermal_zone')}_{kind}_celsius", degrees

    def _read_disk_usage(self) -> Values:
        try:
            stats = os.statvfs(self._root)
        except OSError:
            return {}

        total = stats.f_blocks * stats.f_frsize
        free = stats.f_bavail * stats.f_frsize
        if not total:
            return {}
        used = total - stats.f_bfree * stats.f_frsize
        # As in df(1), the percentage excludes the blocks that are reserved for root.
        return {
            "disk_free_bytes": free,
            "disk_used_bytes": used,
            "disk_used_percent": round(100 * used / (used + free), 2),
        }


_HOST = HostSampler(Path("/"), time.monotonic)


@every(0.2)
def host() -> Values:
    """Return the system metrics of the machine that the agent runs on."""
    return _HOST.sample()
