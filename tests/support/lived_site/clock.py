"""Give a group of processes their own clocks and file times. The machine's clock is never changed."""

import mmap
import time
from pathlib import Path

from tests.support.compilers import build_c_library
from tests.support.wait import until

DAY_S = 86_400
_FILE_BYTES = 65_536
_CLOCK_REALTIME_COARSE = 5
_SHIFT, _COUNT, _STEPS = range(3)
"""The positions of the members of `struct history` in stepped_clock.c."""


class SteppedClock:
    """The clock of all processes that are started with `environment`. It runs at the real speed between steps."""

    def __init__(self, folder: Path) -> None:
        library = build_c_library(Path(__file__).with_name("stepped_clock.c"), folder)

        history = folder / "stepped_clock.bin"
        with history.open("x+b") as file:
            file.truncate(_FILE_BYTES)
            self._words = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self.environment = {"LD_PRELOAD": str(library), "STEPPED_CLOCK_FILE": str(history)}

    def time(self) -> float:
        """Return what `time.time()` returns in those processes."""
        return time.time() + self._words[_SHIFT] / 1e9

    def step(self, seconds: float) -> None:
        """Move the wall clock and the monotonic clock forward."""
        real_ns = time.time_ns()
        shift_ns = self._words[_SHIFT] + round(seconds * 1e9)
        position = _STEPS + 2 * self._words[_COUNT]
        self._words[position] = real_ns
        self._words[position + 1] = shift_ns
        self._words[_COUNT] += 1

        # Files get their times from a coarse clock, and one that is written after the step must not look old.
        until(lambda: time.clock_gettime_ns(_CLOCK_REALTIME_COARSE) >= real_ns, poll_s=0.001)
        self._words[_SHIFT] = shift_ns
