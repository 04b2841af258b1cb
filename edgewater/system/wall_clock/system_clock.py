"""Read the state of a Linux machine's clock from the kernel, the time service and the battery-backed clock (RTC).

This module only reads, and treats anything unreadable as absent. A check costs a few small files and one system call.
It runs at startup, and after that only while the clock is not set.
"""

from __future__ import annotations

import time
from pathlib import Path
from typing import Protocol

from edgewater.system.clock import SystemClock
from edgewater.system.operating_system import IS_MACOS, read_time_since_boot_ns

from .sync_check import ClockEvidence, is_clock_reliable

_TIME_SERVICE_PATHS = ("run/systemd/timesync", "run/chrony", "run/ntpd.pid", "run/openntpd.sock")
"""The paths that exist while systemd-timesyncd, chrony, ntpd or OpenNTPD is running."""
_SYNCHRONISED = "run/systemd/timesync/synchronized"
_RTC_PATH = "sys/class/rtc/rtc0/since_epoch"
_BOOT_ID_PATH = "proc/sys/kernel/random/boot_id"
_BOOT_CHARACTERS = 8
_EXACT_NS = 100_000
_SAMPLES_MAX = 50


def _read_or_empty(path: Path) -> str:
    try:
        return path.read_text("ascii").strip()
    except (OSError, ValueError):
        return ""


def read_boot_id(root: Path = Path("/")) -> str:
    """Return a short string that is different for each boot of the machine."""
    if IS_MACOS:
        from edgewater.system.macos import read_boot_uuid

        uuid = read_boot_uuid()
    else:
        uuid = _read_or_empty(root / _BOOT_ID_PATH)
    return uuid.replace("-", "")[:_BOOT_CHARACTERS] or "unknown"


class DeviceClocks(Protocol):
    """The interface of `LinuxClocks`, which tests replace with a fake."""

    boot: str

    def time_us(self) -> int:
        """Return the wall-clock time."""
        ...

    def since_boot_us(self) -> int:
        """Return the time since boot."""
        ...

    def offset_us(self) -> int:
        """Return the wall-clock time minus the time since boot."""
        ...

    def evidence(self, *, stepped: bool = False) -> ClockEvidence:
        """Return the evidence on whether the clock is set."""
        ...

    def is_synchronized(self) -> bool:
        """Return True if the kernel reports a synchronized clock."""
        ...

    def use_offset(self, offset_us: int | None) -> None:
        """Date epochs and health reports from this boot time on, or by the wall clock if it is None."""
        ...


def is_time_sure(clocks: DeviceClocks) -> bool:
    """Return True if a battery or a time service vouches for the wall clock. That may be a container's host's."""
    return IS_MACOS or is_clock_reliable(clocks.evidence(), clocks.time_us()) or clocks.is_synchronized()


class CorrectedClock(SystemClock):
    """The machine's clocks, with the CA's time instead of the wall clock's while rows are corrected by it."""

    offset_us: int | None = None
    """The CA's time minus the time since boot, or None to use the wall clock."""

    def time_us(self) -> int:
        offset_us = self.offset_us
        if offset_us is None:
            return super().time_us()
        return offset_us + read_time_since_boot_ns() // 1000


class LinuxClocks:
    """The clocks of this machine. Tests pass a `root` other than /."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self.boot = read_boot_id(root)
        self.corrected = CorrectedClock()

    def use_offset(self, offset_us: int | None) -> None:
        """Make `corrected` count from this boot time, or follow the wall clock. The machine's clock is not changed."""
        self.corrected.offset_us = offset_us

    def is_synchronized(self) -> bool:
        """Return True if the kernel reports a synchronized clock."""
        return self.corrected.is_synchronized()

    def time_us(self) -> int:
        """Return the wall-clock time in microseconds since 1970 UTC."""
        return time.time_ns() // 1000

    def since_boot_us(self) -> int:
        """Return the microseconds since boot, including suspend. This clock cannot be set."""
        return read_time_since_boot_ns() // 1000

    def offset_us(self) -> int:
        """Return the wall-clock time minus the time since boot. It changes only when the clock is set."""
        samples = []
        for _ in range(_SAMPLES_MAX):
            before = read_time_since_boot_ns()
            wall_ns = time.time_ns()
            after = read_time_since_boot_ns()
            samples.append((after - before, wall_ns - (before + after) // 2))
            if after - before <= _EXACT_NS:
                break
        # The process may be preempted between the reads, so the quickest sample is the most accurate.
        return min(samples)[1] // 1000

    def evidence(self, *, stepped: bool = False) -> ClockEvidence:
        """Return the evidence on whether the clock is set."""
        battery = _read_or_empty(self._root / _RTC_PATH)
        service = any((self._root / path).exists() for path in _TIME_SERVICE_PATHS)
        synchronised = service and ((self._root / _SYNCHRONISED).exists() or self.is_synchronized())
        return ClockEvidence(service, synchronised, int(battery) * 1_000_000 if battery.isdecimal() else None, stepped)
