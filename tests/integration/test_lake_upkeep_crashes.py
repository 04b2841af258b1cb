"""kill -9 at every named step of compaction, retention and vacuum, beside a reader; and two who both do upkeep."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from lake.stores import paths
from lake.transaction_log.log_state import LogState
from tests.kit.lake_keeper import EVENTS_KEPT, ROWS, ClockAhead, append, in_need, keep, keeper
from tests.kit.lake_kills import Counts, Forks, forks, killed, read_while

pytestmark = pytest.mark.long

BATCHES = 16
HOURS = 2.0

KILLS = [
    # In this order each is still passed after those before it.
    [
        "lake.vacuum.before_abort",
        "lake.abort.before_link",
        "lake.abort.after_link",
        "lake.vacuum.before_delete",
        "lake.vacuum.between:5",
        "lake.expire.before_decide",
        "lake.expire.before_write",
    ],
    ["lake.compact.before_write", "lake.compact.after_write", "lake.compact.after_decide"],
    ["lake.abort.after_sync", "lake.compact.after_apply:2", "lake.decide.after_link:2"],
]

COUNTS = Counts()


@pytest.fixture(scope="module")
def server() -> Iterator[Forks]:
    """Starts keepers."""
    with forks() as server:
        yield server
    print(f"figure: {COUNTS.figure('lake upkeep')}")


@pytest.fixture(scope="module")
def worn(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A lake in need of upkeep."""
    directory = tmp_path_factory.mktemp("worn") / "lake"
    in_need(directory)
    return directory


def _check(here: lake.Lake, batches: int = BATCHES) -> None:
    """A reader sees each row once, and aggregates that agree with the raw rows of the same snapshot."""
    (row,) = here.snapshot().query(
        "SELECT count(*) AS rows, count(DISTINCT (seq, row)) AS identities, sum(value) AS total, "
        "(SELECT sum(count)::BIGINT FROM readings_1m) AS counted, (SELECT sum(sum) FROM readings_1m) AS summed, "
        "(SELECT count(*) FROM events) AS events FROM readings"
    ).arrow().to_pylist()  # fmt: skip
    assert row["rows"] == row["identities"] == row["counted"] == batches * ROWS, row
    assert row["total"] == row["summed"], row
    assert EVENTS_KEPT <= row["events"] <= 30, row


def _on_disk(directory: Path) -> set[str]:
    files = [*directory.glob("tables/*/*.parquet"), *directory.glob("states/*")]
    return {path.relative_to(directory).as_posix() for path in files}


def _needed(log_state: LogState) -> set[str]:
    found = {f"{paths.table_folder(name)}/{path}" for name, table in log_state.tables.items() for path in table.files}
    found |= {f"{paths.table_folder(name)}/{path}" for name, paths in log_state.removed.items() for path in paths}
    return found | {chain.state.base.path for chain in log_state.chains.values() if chain.state.base}


def _finish(directory: Path) -> None:
    """Whoever comes next finishes: each row is there once, and in the end no file that nobody needs."""
    with lake.open(directory, clock=ClockAhead(HOURS)) as here:
        here._commits.publish()
        _check(here)
        keep(keeper(here))
        _check(here)
        assert here.snapshot().query("SELECT count(*) AS n FROM events").arrow()["n"].to_pylist() == [EVENTS_KEPT]
        assert len(here.snapshot().files("readings")) < 8
    # Later what the killed ones had staged goes too.
    with lake.open(directory, clock=ClockAhead(HOURS + 1.5)) as here:
        keep(keeper(here))
        _check(here)
        assert _on_disk(directory) == here._commits._coordinator.view(_needed)


@pytest.mark.parametrize("points", KILLS, ids=lambda points: points[0])
def test_kills_at(points: list[str], worn: Path, tmp_path: Path, server: Forks) -> None:
    """A reader never sees half of it, before and after each kill; another process goes on where it was."""
    directory = tmp_path / "lake"
    shutil.copytree(worn, directory)
    for point in points:
        killed(server.start(point, "keeper", str(directory), HOURS, False), str(directory), _check, COUNTS, point)
    _finish(directory)


def test_two_who_believe_they_hold_the_lease(worn: Path, tmp_path: Path, server: Forks) -> None:
    """Both merge, expire and delete at the same time, while a third appends: no row is there twice, none is gone."""
    directory = tmp_path / "lake"
    shutil.copytree(worn, directory)
    processes = [server.start("", "keeper", str(directory), HOURS, True) for _ in range(2)]
    for process in processes:
        assert read_while(process, str(directory), _check, COUNTS) == 0
    with lake.open(directory, clock=ClockAhead(HOURS)) as here:
        append(here, 1)
        _check(here, BATCHES + 1)


def test_a_zombie_in_the_middle_of_a_merge(worn: Path, tmp_path: Path) -> None:
    """While one merges, another does the same merge and deletes; the first is void, and its file goes."""
    directory = tmp_path / "lake"
    shutil.copytree(worn, directory)
    first, second = (lake.open(directory, clock=ClockAhead(0)) for _ in range(2))
    upkeep = first._commits.maintenance()
    others: list[str] = []
    before = len(list(directory.glob("tables/*/*.parquet")))

    def meanwhile() -> None:
        if not others and len(list(directory.glob("tables/*/*.parquet"))) > before:
            first.close()
            others.extend(keep(second._commits.maintenance()))

    while upkeep.step(meanwhile) is not None:
        pass
    assert any("merged into" in text for text in others)
    second._commits.publish()
    _check(first)
    assert upkeep.report.given_up == 1
    aborted = first._commits._coordinator.view(lambda log_state: set(log_state.aborted))
    assert aborted
    assert not {paths.staging_of(path) for path in _on_disk(directory)} & aborted
