"""Tests for measuring how old rows are when they become queryable."""

import pyarrow as pa

from stream_jobs.worker.reporting.freshness import WINDOW_S, FreshnessTracker

_TIMESTAMP = pa.timestamp("us", tz="UTC")


def column(*values: int) -> pa.ChunkedArray:
    """Build a timestamp column from microseconds."""
    return pa.chunked_array([pa.array(values, pa.int64()).cast(_TIMESTAMP)])


def test_quantiles_cover_only_recent_transactions() -> None:
    freshness = FreshnessTracker()
    assert freshness.compute_quantiles(0)["p50_s"] is None
    freshness.record_publication(10_000_000, 0.0, [(column(*range(9_000_000, 9_000_101)), column(*[9_500_000] * 101))])
    found = freshness.compute_quantiles(1.0)
    assert found["p50_s"] == 0.99995
    assert found["p99_s"] == 0.999999
    assert found["since_log_p50_s"] == 0.5
    freshness.record_publication(20_000_000, WINDOW_S, [(column(18_000_000), column(19_000_000))])
    assert freshness.compute_quantiles(WINDOW_S + 1)["p50_s"] == 2.0


def test_extreme_or_null_device_times_do_not_raise() -> None:
    freshness = FreshnessTracker()
    freshness.record_publication(1, 0.0, [(column(-(2**63), 2**63 - 1), column(1, 1)), (column(), column())])
    assert freshness.compute_quantiles(0.0)["since_log_p50_s"] == 0.0


def test_rows_from_an_unset_clock_give_no_latency_and_no_error() -> None:
    freshness = FreshnessTracker()
    freshness.record_publication(2_000_000, 0.0, [(pa.chunked_array([], _TIMESTAMP), column(1_000_000))])
    assert freshness.compute_quantiles(0.0) == {
        "p50_s": None,
        "p99_s": None,
        "since_log_p50_s": 1.0,
        "since_log_p99_s": 1.0,
    }
