"""An edge function for benchmarks that produces BULK_RATE readings per second, as a random walk over 8 names.

Each call returns one batch of BULK_ROWS rows, regardless of the agent's `batch_rows`. Missed timer ticks are not made
up.
"""

import itertools
import os
import random
import time
from array import array

from edgewater import every, readings

RATE = int(os.environ.get("BULK_RATE", "100000"))
ROWS = int(os.environ.get("BULK_ROWS", "1000"))
NAMES = [f"sensor_{n}" for n in range(8)]
_random = random.Random(1)
_walk = array("d", itertools.accumulate(round(_random.uniform(-1, 1), 3) for _ in range(ROWS * 8)))
_codes = array("B", (n % 8 for n in range(ROWS)))
_turn = itertools.cycle(range(8))


@every(ROWS / RATE)
def bulk() -> object:
    """A batch: ROWS readings stamped with the present, one microsecond apart."""
    now_us = time.time_ns() // 1000
    start = next(_turn) * ROWS
    return readings(
        ts=array("q", range(now_us, now_us + ROWS)),
        names=NAMES,
        codes=_codes,
        values=_walk[start : start + ROWS],
    )
