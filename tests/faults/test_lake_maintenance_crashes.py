"""Kill lake maintenance at each crash point of compaction, retention and vacuum, and run it twice concurrently."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from lake.maintenance.scheduler import Maintenance
from lake.stores import paths
from lake.transaction_log.log_state import LogState
from tests.support.data.data_files import list_data_files
from tests.support.faults.lake_keeper import (
    EVENTS_KEPT,
    ROWS,
    ClockAhead,
    append,
    create_maintenance,
    create_unmaintained_lake,
    run_maintenance,
)
from tests.support.faults.lake_kills import Counts, Forks, forks, read_until_killed, read_while

pytestmark = pytest.mark.extended

BATCHES = 16
HOURS = 2.0

KILLS = [
    # In this order, each point is still reached after the kills before it.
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
    """Yield a fork server that starts maintenance processes."""
    with forks() as server:
        yield server
    print(f"figure: {COUNTS.figure('lake maintain')}")


@pytest.fixture(scope="module")
def unmaintained_lake(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a lake that needs maintenance."""
    directory = tmp_path_factory.mktemp("worn") / "lake"
    create_unmaintained_lake(directory)
    return directory


def _check(data_lake: lake.Lake, batches: int = BATCHES) -> None:
    """Assert that one snapshot has each row once, and that its aggregates agree with its raw rows."""
    result = data_lake.snapshot().query(
        "SELECT count(*) AS rows, count(DISTINCT (seq, row)) AS identities, sum(value) AS total, "
        "(SELECT sum(count)::BIGINT FROM readings_1m) AS counted, (SELECT sum(sum) FROM readings_1m) AS summed, "
        "(SELECT count(*) FROM events) AS events FROM readings"
    )
    (row,) = result.arrow().to_pylist()
    assert row["rows"] == row["identities"] == row["counted"] == batches * ROWS, row
    assert row["total"] == row["summed"], row
    assert EVENTS_KEPT <= row["events"] <= 30, row


def _on_disk(directory: Path) -> set[str]:
    files = [*list_data_files(directory), *directory.glob("states/*")]
    return {path.relative_to(directory).as_posix() for path in files}


def _list_referenced_files(log_state: LogState) -> set[str]:
    data_files = {
        f"{paths.table_folder(name)}/{path}" for name, table in log_state.tables.items() for path in table.files
    }
    data_files |= {f"{paths.table_folder(name)}/{path}" for name, paths in log_state.removed.items() for path in paths}
    states = [chain.state.base for chain in log_state.chains.values()]
    return data_files | {state.path for state in states if state and state.inline is None}


def _finish(directory: Path) -> None:
    """Complete the maintenance. Assert that each row exists once and that no unreferenced file remains."""
    with lake.open(directory, clock=ClockAhead(HOURS)) as data_lake:
        data_lake._commits.publish()
        _check(data_lake)
        run_maintenance(create_maintenance(data_lake))
        _check(data_lake)
        assert data_lake.snapshot().query("SELECT count(*) AS n FROM events").arrow()["n"].to_pylist() == [EVENTS_KEPT]
        assert len(data_lake.snapshot().files("readings")) < 8
    # The files that the killed processes had staged are deleted later.
    with lake.open(directory, clock=ClockAhead(HOURS + 1.5)) as data_lake:
        run_maintenance(create_maintenance(data_lake))
        _check(data_lake)
        assert _on_disk(directory) == data_lake._commits.coordinator.read_state(_list_referenced_files)


@pytest.mark.parametrize("points", KILLS, ids=lambda points: points[0])
def test_maintenance_killed_at_crash_points_keeps_snapshots_consistent_and_resumes(
    points: list[str], unmaintained_lake: Path, tmp_path: Path, server: Forks
) -> None:
    directory = tmp_path / "lake"
    shutil.copytree(unmaintained_lake, directory)
    for point in points:
        read_until_killed(
            server.start(point, "keeper", str(directory), HOURS, False), str(directory), _check, COUNTS, point
        )
    _finish(directory)


def test_two_concurrent_maintenance_processes_neither_lose_nor_duplicate_rows(
    unmaintained_lake: Path, tmp_path: Path, server: Forks
) -> None:
    directory = tmp_path / "lake"
    shutil.copytree(unmaintained_lake, directory)
    processes = [server.start("", "keeper", str(directory), HOURS, True) for _ in range(2)]
    for process in processes:
        assert read_while(process, str(directory), _check, COUNTS) == 0
    with lake.open(directory, clock=ClockAhead(HOURS)) as data_lake:
        append(data_lake, 1)
        _check(data_lake, BATCHES + 1)


def test_compaction_overtaken_by_another_is_aborted_and_its_file_deleted(
    unmaintained_lake: Path, tmp_path: Path
) -> None:
    directory = tmp_path / "lake"
    shutil.copytree(unmaintained_lake, directory)
    first, second = (lake.open(directory, clock=ClockAhead(0)) for _ in range(2))
    maintenance = Maintenance(first._commits)
    others: list[str] = []
    before = len(list_data_files(directory))

    def meanwhile() -> None:
        if not others and len(list_data_files(directory)) > before:
            first.close()
            others.extend(run_maintenance(Maintenance(second._commits)))

    while maintenance.step(meanwhile) is not None:
        pass
    assert any("merged into" in text for text in others)
    second._commits.publish()
    _check(first)
    assert maintenance.report.given_up == 1
    aborted = first._commits.coordinator.read_state(lambda log_state: set(log_state.aborted))
    assert aborted
    assert not {paths.parse_staging_id(path) for path in _on_disk(directory)} & aborted
