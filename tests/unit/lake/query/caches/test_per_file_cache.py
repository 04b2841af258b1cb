"""Tests that the per-file cache reads only new files and never returns stale results."""

from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.query.caches import per_file_cache
from lake.query.engine import QueryLimits, run_internal_query
from lake.snapshot import unwrap_snapshot
from tests.support.data.lake_rows import readings

LIMITS = QueryLimits(30.0, 500_000_000)


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    """A lake with three files and an empty cache."""
    per_file_cache._cache.clear()
    with lake.open(tmp_path / "la[k]e", create=True) as opened:
        for seq, device in enumerate(("pi4", "pi5", "pi4")):
            opened.commit({"readings": readings(10, seq=seq, device=device)})
        yield opened


@pytest.fixture
def read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Record how many files each query reads."""
    found: list[int] = []

    def running(relation: lake.query.engine.Relation, *rest: object) -> object:
        found.append(len(relation.files or ()))
        return run_internal_query(relation, *rest)  # type: ignore[arg-type]

    monkeypatch.setattr("lake.query.caches.per_file_cache.run_internal_query", running)
    return found


def counted(snapshot: lake.Snapshot, device: str = "pi4") -> list[int]:
    """Return the number of rows of `device` in each file that has any."""
    relation, live = unwrap_snapshot(snapshot).relation("readings"), snapshot.files("readings")
    found: pa.Table = per_file_cache.query_per_file(relation, live, "count(*) AS rows", "device = ?", [device], LIMITS)
    return [count for count in found["rows"].to_pylist() if count]


def test_repeated_query_reads_only_new_files(here: lake.Lake, read: list[int]) -> None:
    old = here.snapshot()
    assert [counted(old), counted(old), counted(old, "pi5")] == [[10, 10], [10, 10], [10]]
    assert read == [3, 3]
    here.commit({"readings": readings(5, seq=7)})
    assert sorted(counted(here.snapshot())) == [5, 10, 10]
    assert counted(old) == [10, 10]
    assert read == [3, 3, 1]


def test_removed_files_are_dropped_from_the_cache(here: lake.Lake, read: list[int]) -> None:
    counted(here.snapshot())
    with here.transaction() as change:
        change.delete("readings", where="value < 5")
    files = here.snapshot().files("readings")
    assert sum(counted(here.snapshot())) == 10
    assert read == [3, len(files)]
    assert [{*known} for _, known in per_file_cache._cache.values()] == [{*files}]


def test_removed_files_are_also_dropped_from_queries_that_are_not_repeated(here: lake.Lake) -> None:
    before = {*here.snapshot().files("readings")}
    counted(here.snapshot(), "pi4")
    with here.transaction() as change:
        change.delete("readings", where="device = 'pi5' AND value < 5")
    after = {*here.snapshot().files("readings")}
    assert counted(here.snapshot(), "pi5") == [5]
    (size, earlier), _ = per_file_cache._cache.values()
    assert {*earlier} == before & after != before
    assert size == per_file_cache._estimate_size(earlier.values())
    assert counted(here.snapshot(), "pi4") == [10, 10]


def test_cache_evicts_the_oldest_query_and_skips_oversized_results(
    here: lake.Lake, read: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lake.query.caches.per_file_cache.CACHE_BYTES_MAX", 13_000)
    for device in ("pi4", "pi5", "pi4", "pi6", "pi4", "pi5"):
        counted(here.snapshot(), device)
    assert read == [3, 3, 3, 3]
    monkeypatch.setattr("lake.query.caches.per_file_cache.CACHE_BYTES_MAX", 12_000)
    counted(here.snapshot(), "pi7")
    counted(here.snapshot(), "pi7")
    assert read == [3] * 6
