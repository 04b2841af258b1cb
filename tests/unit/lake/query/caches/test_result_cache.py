"""When a cached result is used again, and the cache's limits."""

from __future__ import annotations

import pyarrow as pa
import pytest

from lake.query.caches import result_cache


def is_queried(key: object, files: list[str]) -> bool:
    rows = pa.table({"value": range(100)})
    return result_cache.query_if_changed(key, files, lambda: rows) is rows


def test_query_runs_again_when_a_file_is_added_or_removed() -> None:
    key = object()
    assert [is_queried(key, files) for files in (["a"], ["a"], ["a", "b"], ["b"])] == [True, False, True, True]


@pytest.mark.parametrize(("limit", "value"), [("RESULTS_MAX", 2), ("BYTES_MAX", 2000)])
def test_full_cache_drops_the_result_that_was_used_longest_ago(limit: str, value: int, monkeypatch) -> None:
    monkeypatch.setattr(result_cache, limit, value)
    assert [name for name in "abacab" if is_queried((limit, name), ["file"])] == list("abcb")
