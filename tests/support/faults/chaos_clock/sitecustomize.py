"""Let a test shift a process's wall clock, and record the crash point at which the process kills itself.

Python imports this module automatically when its folder is in PYTHONPATH. `time.time` and `time.time_ns` are then
offset by the nanoseconds in the file CHAOS_CLOCK (8 bytes, little-endian). The test may change the file at any time to
imitate NTP or a flat battery. Monotonic clocks and `datetime.now` are not affected.

A process that kills itself at a crash point leaves an empty file with the point's name in the folder CHAOS_KILLS.
`tools/run_suites.py` collects these files over all suites.
"""

import mmap
import os
import signal
import sys
import time

if path := os.environ.get("CHAOS_CLOCK"):
    with open(path, "rb") as file:
        _offset = mmap.mmap(file.fileno(), 8, prot=mmap.PROT_READ)
    _true_ns = time.time_ns

    def _time_ns() -> int:
        return _true_ns() + int.from_bytes(_offset[:8], "little", signed=True)

    def _time() -> float:
        return _time_ns() / 1e9

    time.time_ns = _time_ns
    time.time = _time

if _folder := os.environ.get("CHAOS_KILLS", ""):
    _kill = os.kill

    def _noted_kill(pid: int, number: int) -> None:
        caller = sys._getframe(1)
        if pid == os.getpid() and number == signal.SIGKILL and caller.f_code.co_name == "crash_point":
            with open(os.path.join(_folder, caller.f_locals["name"]), "wb"):
                pass
        _kill(pid, number)

    os.kill = _noted_kill
