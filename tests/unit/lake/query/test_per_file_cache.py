"""What is kept of each file: never an answer that the files of now would not give."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

import lake
from lake.query import per_file_cache
from lake.query.engine import Limits, run_own
from tests.kit.lake_rows import readings

LIMITS = Limits(30.0, 500_000_000)


@pytest.fixture
def here(tmp_path: Path) -> Iterator[lake.Lake]:
    """A lake of three files, before anything is kept."""
    per_file_cache._kept.clear()
    with lake.open(tmp_path / "la[k]e", create=True) as opened:
        for seq, device in enumerate(("pi4", "pi5", "pi4")):
            opened.commit({"readings": readings(10, seq=seq, device=device)})
        yield opened


@pytest.fixture
def read(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many files each question reads."""
    found: list[int] = []

    def running(relation: lake.query.engine.Relation, *rest: object) -> object:
        found.append(len(relation.files or ()))
        return run_own(relation, *rest)  # type: ignore[arg-type]

    monkeypatch.setattr(per_file_cache, "run_own", running)
    return found


def counted(snapshot: lake.Snapshot, device: str = "pi4") -> list[int]:
    """The rows of `device` in each file that has some."""
    relation, live = snapshot.relation("readings"), snapshot.files("readings")
    found: pa.Table = per_file_cache.by_file(relation, live, "count(*) AS rows", "device = ?", [device], LIMITS)
    return [count for count in found["rows"].to_pylist() if count]


def test_only_new_files_are_read(here: lake.Lake, read: list[int]) -> None:
    """Once for each question; what an older snapshot has not is not in its answer."""
    old = here.snapshot()
    assert [counted(old), counted(old), counted(old, "pi5")] == [[10, 10], [10, 10], [10]]
    assert read == [3, 3]
    here.commit({"readings": readings(5, seq=7)})
    assert sorted(counted(here.snapshot())) == [5, 10, 10]
    assert counted(old) == [10, 10]
    assert read == [3, 3, 1]


def test_removed_files_are_forgotten(here: lake.Lake, read: list[int]) -> None:
    """Their rows are in others, which are read."""
    counted(here.snapshot())
    with here.transaction() as change:
        change.delete("readings", where="value < 5")
    files = here.snapshot().files("readings")
    assert sum(counted(here.snapshot())) == 10
    assert read == [3, len(files)]
    assert [{*known} for _, known in per_file_cache._kept.values()] == [{*files}]


def test_what_is_kept_has_a_bound(here: lake.Lake, read: list[int], monkeypatch: pytest.MonkeyPatch) -> None:
    """The question that was asked longest ago goes; one that takes half of the room is not kept."""
    monkeypatch.setattr(per_file_cache, "KEPT_BYTES", 13_000)
    for device in ("pi4", "pi5", "pi4", "pi6", "pi4", "pi5"):
        counted(here.snapshot(), device)
    assert read == [3, 3, 3, 3]
    monkeypatch.setattr(per_file_cache, "KEPT_BYTES", 12_000)
    counted(here.snapshot(), "pi7")
    counted(here.snapshot(), "pi7")
    assert read == [3] * 6
