"""When a cached result is used again, and the cache's limits."""

import pyarrow as pa
import pytest

from lake.query.caches import result_cache
from lake.query.caches.bounded_cache import BoundedCache


def is_queried(key: object, files: list[str]) -> bool:
    rows = pa.table({"value": range(100)})
    return result_cache.query_if_changed(key, files, lambda: rows) is rows


def test_query_runs_again_when_a_file_is_added_or_removed() -> None:
    key = object()
    assert [is_queried(key, files) for files in (["a"], ["a"], ["a", "b"], ["b"])] == [True, False, True, True]


@pytest.mark.parametrize("limits", [(2, 1_000_000), (100, 2000)], ids=["number", "bytes"])
def test_full_cache_drops_the_result_that_was_used_longest_ago(limits, monkeypatch) -> None:
    monkeypatch.setattr(result_cache, "_entries", BoundedCache(*limits))
    assert [name for name in "abacab" if is_queried(name, ["file"])] == list("abcb")


def test_value_that_is_too_large_removes_only_the_earlier_one_of_its_key() -> None:
    cache = BoundedCache(10, 100)
    cache.put("other", 1, 60)
    cache.put("key", 2, 40)
    cache.put("key", 3, 101)
    cache.put("third", 4, 40)
    assert [cache.get(key) for key in ("other", "key", "third")] == [1, None, 4]
