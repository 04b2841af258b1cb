"""Measure end-to-end latency: the time from a row's `ts`, and from the log's append time, until it can be queried.

The measurements are not persisted.

Limits: about 1,000 evenly spaced rows of each transaction are sampled. The window covers at most WINDOW_TRANSACTIONS
transactions and WINDOW_S seconds.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.status.jobs import FreshnessEntry

WINDOW_TRANSACTIONS = 64
WINDOW_S = 30.0


class FreshnessTracker:
    """Computes latency quantiles over a sliding window of transactions."""

    def __init__(self) -> None:
        self._window: deque[tuple[float, list[Any], list[Any]]] = deque(maxlen=WINDOW_TRANSACTIONS)

    def record_publication(self, at_us: int, now_s: float, samples: Sequence[tuple[Any, Any]]) -> None:
        """Record that rows became visible at `at_us`. `samples` has the (ts, received_at) columns of some of them."""
        visible_us = pa.scalar(at_us, pa.int64())
        for ts, received_at in samples:
            self._window.append((now_s, _compute_ages(visible_us, ts), _compute_ages(visible_us, received_at)))

    def compute_quantiles(self, now_s: float) -> FreshnessEntry:
        """Return p50 and p99 in seconds, measured from `ts` and from the append time. They are None without samples."""
        # Iterate over a copy, because another thread appends concurrently.
        recent = [entry for entry in tuple(self._window) if entry[0] >= now_s - WINDOW_S]
        p50, p99 = _compute_age_quantiles([chunk for _, ages, _ in recent for chunk in ages])
        log_p50, log_p99 = _compute_age_quantiles([chunk for _, _, ages in recent for chunk in ages])
        return {"p50_s": p50, "p99_s": p99, "since_log_p50_s": log_p50, "since_log_p99_s": log_p99}


def _compute_ages(visible_us: Any, times: Any) -> list[Any]:
    """Return the ages in microseconds, as Arrow arrays. There may be none: rows from an unset clock have no age."""
    # A device's clock can have any value. Unchecked arithmetic wraps around instead of raising.
    return list(pc.subtract(visible_us, times.cast(pa.int64())).chunks)


def _compute_age_quantiles(chunks: Sequence[Any]) -> tuple[float | None, float | None]:
    if not chunks:
        return None, None
    ages = pa.chunked_array(chunks, type=pa.int64())
    quantiles = pc.quantile(ages, q=[0.5, 0.99]).to_pylist()
    p50, p99 = (None if value is None else round(value / 1_000_000, 6) for value in quantiles)
    return p50, p99
