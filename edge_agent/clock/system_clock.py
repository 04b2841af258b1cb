"""What a Linux machine says of its clock: kernel, time service, and the clock with a battery, where there is one.

**Delivery**: reads only; what cannot be read counts as not there. **Bounds**: some small files and one system call,
asked for at start, and then only while the clock is not set.
"""

from __future__ import annotations

import time
from pathlib import Path

from .sync_check import Evidence

__all__ = ["Machine", "boot_of"]

_SERVICES = ("run/systemd/timesync", "run/chrony", "run/ntpd.pid", "run/openntpd.sock")
"""What systemd-timesyncd, chrony, ntpd and OpenNTPD have there while they run."""
_SYNCHRONISED = "run/systemd/timesync/synchronized"
_BATTERY = "sys/class/rtc/rtc0/since_epoch"
_BOOT = "proc/sys/kernel/random/boot_id"
_BOOT_CHARACTERS = 8
_TIME_ERROR = 5
_TIMEX_BYTES = 256
"""`struct timex` has 208 bytes on 64 bits; zeros ask for nothing to be changed."""
_EXACT_NS = 100_000
_TRIES = 50


def _text(path: Path) -> str:
    try:
        return path.read_text("ascii").strip()
    except (OSError, ValueError):
        return ""


def boot_of(root: Path = Path("/")) -> str:
    """A text that differs from boot to boot of the machine."""
    return _text(root / _BOOT).replace("-", "")[:_BOOT_CHARACTERS] or "unknown"


def _kernel_synchronised() -> bool:
    """What adjtimex(2) answers: a clock that nobody keeps is TIME_ERROR; -1 where a container may not ask."""
    import ctypes  # 1 MB, for devices that need it

    answer: int = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    return answer not in (_TIME_ERROR, -1)


class Machine:
    """This machine; `root` is another folder than / in tests."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = root
        self.boot = boot_of(root)

    def time_us(self) -> int:
        """What the clock says, in microseconds since 1970 UTC."""
        return time.time_ns() // 1000

    def since_boot_us(self) -> int:
        """Microseconds since the boot, sleep included; nothing sets this one."""
        return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1000

    def offset_us(self) -> int:
        """What the clock says less the time since the boot: changes only when somebody sets the clock."""
        found = []
        for _ in range(_TRIES):
            before = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
            said = time.time_ns()
            after = time.clock_gettime_ns(time.CLOCK_BOOTTIME)
            found.append((after - before, said - (before + after) // 2))
            if after - before <= _EXACT_NS:
                break
        # Other processes ran in between: the shortest look is the most exact.
        return min(found)[1] // 1000

    def evidence(self, *, stepped: bool = False) -> Evidence:
        """What there is to judge by."""
        battery = _text(self._root / _BATTERY)
        service = any((self._root / path).exists() for path in _SERVICES)
        synchronised = service and ((self._root / _SYNCHRONISED).exists() or _kernel_synchronised())
        return Evidence(service, synchronised, int(battery) * 1_000_000 if battery.isdecimal() else None, stepped)
