"""Kill a lake writer with SIGKILL at each crash point while a reader checks snapshots."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import lake
from edgewater.errors import StopError
from lake.snapshot import unwrap_snapshot
from tests.e2e.lake.test_lake_transfers import KILLED_AT
from tests.faults.test_lake_guard_crashes import GUARD_POINTS
from tests.faults.test_lake_maintenance_crashes import KILLS
from tests.faults.test_lake_summary_crashes import SUMMARY_POINTS
from tests.support.faults.lake_kills import Counts, Forks, crash_points, forks, read_until_killed
from tests.support.faults.lake_writer import GROWS_AT, ROWS, STATE_BYTES, fill
from tests.support.processes import ROOT

TRANSACTIONS = 8

POINTS = [
    "lake.create.before_link",
    "lake.create.after_link",
    "lake.create.after_sync",
    "lake.prepare.before_write",
    "lake.prepare.after_write",
    "lake.prepare.after_write:2",
    "lake.prepare.after_sync:2",
    "lake.decide.before_link",
    "lake.decide.before_link:2",
    "lake.decide.after_link",
    "lake.decide.after_link:3",
    "lake.decide.after_sync:2",
    "lake.lease.before_link",
    "lake.lease.after_link",
    "lake.lease.after_sync",
    "lake.apply.before_commit",
    "lake.apply.before_commit:4",
    "lake.apply.after_commit",  # one table has the transaction, the other has not
    "lake.apply.after_commit:2",
    "lake.apply.after_commit:5",
    "lake.version.before_link",
    "lake.version.after_link",
    "lake.version.after_sync",
    "lake.apply.before_columns",
    "lake.apply.after_columns",  # The column exists, but no transaction has values for it.
    "lake.publish.before_link",
    "lake.publish.before_link:2",
    "lake.publish.after_link:2",
    "lake.publish.after_sync:2",
    "lake.checkpoint.before_link",
    "lake.checkpoint.after_link",
    "lake.checkpoint.after_sync:2",
    "lake.clean.before_unlink",
    "lake.clean.before_unlink:3",
    "lake.delta_checkpoint.before_link",
    "lake.delta_checkpoint.before_link:4",  # No marker names the latest checkpoint at this point.
    "lake.delta_checkpoint.after_link",
    "lake.delta_checkpoint.after_sync",
    "lake.delta_checkpoint.before_sync",
    "lake.delta_checkpoint.before_sync:2",
    "lake.delta_checkpoint.before_clean",
]

CI_POINTS = {
    "lake.create.after_link",
    "lake.prepare.after_write",
    "lake.decide.after_link",
    "lake.apply.after_commit",
    "lake.publish.before_link",
    "lake.checkpoint.after_link",
}
"""One point in each phase of a transaction."""

COUNTS = Counts()


def _check_snapshot(data_lake: lake.Lake) -> int:
    """Assert that raw rows and aggregates agree in one snapshot. Return the number of visible transactions."""
    snapshot = data_lake.snapshot()
    grown = any(column.name == "unit" for column in unwrap_snapshot(snapshot).columns("readings"))
    wrong = f"count(*) FILTER ((unit IS NOT NULL) <> (seq >= {GROWS_AT}))" if grown else "0"
    result = snapshot.query(
        "SELECT count(*) AS rows, count(DISTINCT (seq, row)) AS identities, count(DISTINCT seq) AS transactions, "
        f"{wrong} AS wrong, (SELECT coalesce(sum(count), 0)::BIGINT FROM readings_1m) AS counted FROM readings"
    )
    (row,) = result.arrow().to_pylist()
    assert row["rows"] == row["identities"] == row["counted"] == row["transactions"] * ROWS, row
    assert row["wrong"] == 0, row
    return int(row["transactions"])


@pytest.fixture(scope="module")
def server() -> Iterator[Forks]:
    """Yield a fork server that starts writers."""
    with forks() as server:
        yield server
    print(f"figure: {COUNTS.figure('lake transactions')}")


def _kill_writer_at(server: Forks, directory: Path, point: str) -> None:
    process = server.start(point, "writer", str(directory), TRANSACTIONS)
    read_until_killed(process, str(directory), _check_snapshot, COUNTS, point)


@pytest.mark.parametrize(
    "point", [pytest.param(point, marks=() if point in CI_POINTS else pytest.mark.extended) for point in POINTS]
)
def test_writer_killed_at_crash_point_leaves_atomic_snapshots_and_resumes_without_duplicates(
    point: str, tmp_path: Path, server: Forks
) -> None:
    directory = tmp_path / "lake"
    _kill_writer_at(server, directory, point)
    committed = 0
    try:
        data_lake = lake.open(directory)
    except StopError:
        assert point == "lake.create.before_link"
    else:
        seen = _check_snapshot(data_lake)
        committed = data_lake._commits.read_position("readings", 0).offset
        assert seen in (committed, committed - 1)
        data_lake._commits.publish()
        assert _check_snapshot(data_lake) == committed
        data_lake.close()
    fill(str(directory), TRANSACTIONS)
    with lake.open(directory) as data_lake:
        assert _check_snapshot(data_lake) == TRANSACTIONS
        head = data_lake._commits.read_position("readings", 0)
        assert (head.offset, head.state) == (TRANSACTIONS, bytes([TRANSACTIONS - 1]) * STATE_BYTES)
        for table in ("readings", "readings_1m"):
            assert len(data_lake.snapshot().files(table)) == TRANSACTIONS


@pytest.mark.extended
def test_writer_killed_repeatedly_on_one_lake_recovers_every_transaction(tmp_path: Path, server: Forks) -> None:
    directory = tmp_path / "lake"
    for point in (
        "lake.decide.after_link",
        "lake.apply.after_commit",
        "lake.publish.before_link",
        "lake.apply.after_commit:2",
    ):
        _kill_writer_at(server, directory, point)
        _check_snapshot(lake.open(directory))
    fill(str(directory), TRANSACTIONS)
    assert _check_snapshot(lake.open(directory)) == TRANSACTIONS


def test_two_writers_of_one_partition_commit_each_transaction_once(tmp_path: Path) -> None:
    directory = tmp_path / "lake"
    lake.open(directory, create=True).close()
    command = [sys.executable, "-m", "tests.support.faults.lake_writer", str(directory), "12"]
    processes = [
        subprocess.Popen(command, cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) for _ in range(2)
    ]
    reader = lake.open(directory)
    most = 0
    while any(process.poll() is None for process in processes):
        seen = _check_snapshot(reader)
        assert seen >= most
        most = seen
    errors = [process.communicate()[1].decode() for process in processes]
    assert all(
        process.returncode == 0 or "AbortedError" in error for process, error in zip(processes, errors, strict=True)
    )
    fill(str(directory), 12)
    assert _check_snapshot(lake.open(directory)) == 12


def test_every_crash_point_in_the_lake_source_is_covered_by_a_kill_test() -> None:
    lists = (POINTS, KILLED_AT, GUARD_POINTS, SUMMARY_POINTS, *KILLS)
    covered = {point.partition(":")[0] for points in lists for point in points}
    assert covered == crash_points()
    print(f"figure: lake: {len(covered)} crash points in its source, each killed at")
