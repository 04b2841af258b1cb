"""A device's clock that a test moves: with this folder in PYTHONPATH, `time.time` and `time.time_ns` are off by the
nanoseconds in the file CHAOS_CLOCK (8 bytes, little-endian), which may change at any moment, as NTP or a flat battery
does it. Python imports a module of this name by itself.

And which crash points were passed by processes that killed themselves there: each leaves an empty file of that name in
the folder CHAOS_KILLS, whoever has started it (`tools/run_suites.py` collects them over all suites).

**Delivery**: the files are the tests'. **Bounds**: monotonic clocks and `datetime.now` are as they were.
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
