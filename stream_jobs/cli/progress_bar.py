"""Draw the progress bar of a rerun or a replay on standard error, if that is a terminal."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from edgewater.text.units import format_duration

_BAR_CHARACTERS = 30


@contextmanager
def show_progress(total: int, unit: str, done_before: int = 0) -> Iterator[Callable[[int], None]]:
    """Yield a function that takes the number of items that are done. The bar is erased afterwards."""
    started_s = time.monotonic()

    def draw(done: int) -> None:
        if sys.stderr.isatty():
            whole = max(total, done)
            left_s = (time.monotonic() - started_s) * (whole - done) / (done - done_before)
            bar = ("#" * (_BAR_CHARACTERS * done // whole)).ljust(_BAR_CHARACTERS)
            left = f"{format_duration(left_s)} left".ljust(17)  # The padding erases a longer previous text.
            print(f"\r[{bar}] {done / whole:4.0%} of {whole:,} {unit}, {left}", end="", file=sys.stderr)

    try:
        yield draw
    finally:
        if sys.stderr.isatty():
            print("\r\x1b[K", end="", file=sys.stderr)
