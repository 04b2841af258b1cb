"""Measure how long rows take until a query sees them, without queries that would compete with the services."""

import contextlib
import threading
import time
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import lake

from .stored_rows import count_readings

POLL_S = 0.02


class RowCount(NamedTuple):
    """The number of rows in a snapshot, and the Unix time at which a reader had that snapshot."""

    rows: int
    seen_s: float


@contextlib.contextmanager
def watch_row_count(directory: Path, poll_s: float = POLL_S) -> Iterator[list[RowCount]]:
    """Yield a list to which a thread adds the lake's row count every `poll_s`, and once more at the end."""
    counts: list[RowCount] = []
    stopping = threading.Event()

    def poll() -> None:
        with lake.open(directory) as opened:
            is_last = False
            while not is_last:
                is_last = stopping.wait(poll_s)
                counts.append(RowCount(count_readings(opened), time.time()))

    with ThreadPoolExecutor(1) as executor:
        polling = executor.submit(poll)
        try:
            yield counts
        finally:
            stopping.set()
        polling.result()


def compute_delays_s(
    created_s: Iterable[float], counts: Sequence[RowCount], start_s: float, end_s: float
) -> list[float]:
    """Return the delay of each row that was created from `start_s` to before `end_s`.

    `created_s` has the creation times of all rows of the lake. The nth oldest row counts as visible once the lake has
    n rows. A row that overtakes another therefore leaves the mean unchanged, but does not show in the percentiles.
    """
    row_counts = [count.rows for count in counts]
    delays_s = []
    for older_rows, time_s in enumerate(sorted(created_s)):
        if start_s <= time_s < end_s:
            delays_s.append(counts[bisect_right(row_counts, older_rows)].seen_s - time_s)
    return delays_s
