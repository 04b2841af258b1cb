"""Fail the Nth disk call, for N = 1, 2, 3 and so on, until a run makes fewer than N calls.

Each N is tried with a single I/O error and with a disk that stays full. The error must say what failed and where. No
acknowledged data may be lost, whether the process dies or continues, and work must resume when the disk recovers.
"""

import errno
import itertools
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path

import pytest
from pyarrow import parquet

import lake
from edgewater.errors import EdgewaterError, RetryError
from edgewater_server.brokers.log_server.catalog import TopicCatalog
from edgewater_server.brokers.log_server.error_codes import ProtocolError
from tests.support.data.lake_rows import readings
from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.failing_run import FailureCounts, check_error_message, fail_each_call, format_for_user
from tests.support.faults.power_run import Violation

from .failing_storage import OPERATIONS, FailingStorage
from .lake_workload import LakeWorkload
from .log_workload import LogWorkload
from .spool_workload import SpoolWorkload

DISK_FAULTS = [
    pytest.param(errno.EIO, True, id="EIO once"),
    pytest.param(errno.ENOSPC, False, id="ENOSPC from then on"),
]
LAKE_ERRORS_WITHOUT_ADVICE = r"^\w+ing .* failed: |^cannot make a lake in "
"""These disk errors of the lake do not name a next step yet."""
TABLES = ("readings", "alarms")
RETRIES_MAX = 4


def _check_counts(component: str, counts: FailureCounts) -> None:
    """Print the counts, and assert that enough calls failed and that most failures were reported."""
    outcomes = f"{counts.reported} reported, {counts.harmless} harmless"
    print(f"figure: {component}: {counts.runs} calls failed, {outcomes}; nothing lost")

    assert counts.runs > 50
    assert counts.reported > counts.harmless


@pytest.mark.extended
@pytest.mark.parametrize(("error_number", "once"), DISK_FAULTS)
def test_spool_loses_nothing_when_any_disk_call_fails(disks: Path, error_number: int, *, once: bool) -> None:
    counts = fail_each_call(
        SpoolWorkload, seed=1, directory=disks, error_number=error_number, once=once, steps=12, errors=(EdgewaterError,)
    )
    _check_counts("spool", counts)


@pytest.mark.extended
@pytest.mark.parametrize(("error_number", "once"), DISK_FAULTS)
def test_kafka_log_loses_nothing_when_any_disk_call_fails(disks: Path, error_number: int, *, once: bool) -> None:
    """The log's callers translate OSError, so this test sees the raw errors."""
    errors = (EdgewaterError, ProtocolError, OSError)
    counts = fail_each_call(
        LogWorkload, seed=36, directory=disks, error_number=error_number, once=once, steps=16, errors=errors
    )
    _check_counts("log", counts)


@pytest.mark.extended
@pytest.mark.parametrize(("error_number", "once"), DISK_FAULTS)
def test_lake_loses_nothing_when_any_disk_call_fails(disks: Path, error_number: int, *, once: bool) -> None:
    counts = fail_each_call(
        LakeWorkload,
        seed=1,
        directory=disks,
        error_number=error_number,
        once=once,
        steps=3,
        errors=(EdgewaterError,),
        no_advice=LAKE_ERRORS_WITHOUT_ADVICE,
    )
    _check_counts("lake", counts)


def _retry[T](operation: Callable[..., T], *arguments: object) -> T:
    for _ in range(RETRIES_MAX):
        with suppress(RetryError):
            return operation(*arguments)
    return operation(*arguments)


def _commit_with_one_failure(directory: Path, nth: int, *, answer_lost: bool) -> str:
    """Commit seqs 0 to 2 to a new lake whose `nth` store operation fails.

    Return that operation and its path, or an empty string if there were fewer than `nth` operations.
    """
    # Creating the lake gets no fault, because a user would repeat that by hand.
    lake.open(directory, create=True).close()
    stores: list[FailingStorage] = []

    def create_store(root: Path) -> FailingStorage:
        # If opening the lake fails, the retry gets a store that works.
        stores.append(FailingStorage(root, -1 if stores else nth, answer_lost=answer_lost))
        return stores[-1]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("lake.transaction_log.identity.DirectoryStorage", create_store)
        data_lake = _retry(lake.open, directory)
        for seq in range(3):
            rows = {table: readings(2, seq=seq) for table in TABLES}
            prepared = _retry(data_lake._commits.prepare, rows)
            _retry(data_lake._commits.commit, prepared)
            _retry(data_lake._commits.publish)

    return stores[0].failed


def _read_sorted_seqs(snapshot: lake.Snapshot, table: str) -> list[int]:
    seqs = []
    for path in snapshot.files(table):
        seqs += parquet.ParquetFile(path).read(["seq"]).column(0).to_pylist()
    return sorted(seqs)


@pytest.mark.extended
@pytest.mark.parametrize("answer_lost", [False, True], ids=["not done", "done, answer lost"])
def test_lake_commits_each_transaction_once_when_any_store_operation_fails(disks: Path, *, answer_lost: bool) -> None:
    failed_operations = []
    for nth in itertools.count(1):
        directory = disks / str(nth)
        failure = _commit_with_one_failure(directory, nth, answer_lost=answer_lost)

        snapshot = lake.open(directory).snapshot()
        for table in TABLES:
            assert _read_sorted_seqs(snapshot, table) == [0, 0, 1, 1, 2, 2], f"{table} after {failure} failed"

        if not failure:
            break
        operation, _, _path = failure.partition(" ")
        failed_operations.append(operation)

    print(f"figure: store: {len(failed_operations)} operations failed, each transaction committed once")
    assert set(failed_operations) >= set(OPERATIONS) - {"delete", "size"}


def test_error_clarity_check_requires_what_failed_and_a_next_step(tmp_path: Path) -> None:
    failed_paths = [f"{tmp_path}/log/a-0/0.log", f"{tmp_path}/log/catalog.sqlite-journal"]
    disk_full = OSError(errno.ENOSPC, "No space left on device", failed_paths[0])

    clear_messages = [
        format_for_user(disk_full),
        "append to a-0 failed; check the disk",
        "catalog.sqlite is full: free some space",
    ]
    for message in clear_messages:
        check_error_message(message, failed_paths, tmp_path)

    unclear_messages = [
        ("something went wrong in /var/log/messages; check the disk", "say where"),
        (str(disk_full), "without a next step"),
        ("append to a-0 failed; it is tried again", "without a next step"),
    ]
    for message, reason in unclear_messages:
        with pytest.raises(Violation, match=reason):
            check_error_message(message, failed_paths, tmp_path)


def _fail_writes(call: Call) -> bool:
    if call.operation == "write":
        raise OSError(errno.ENOSPC, "No space left on device")
    return True


def test_database_failure_message_names_the_file(disks: Path) -> None:
    # Create the database first. Only connections that are opened during the watch get the fault.
    TopicCatalog(disks).close()

    with watch_files(disks, _fail_writes), closing(TopicCatalog(disks)) as catalog:
        with pytest.raises(sqlite3.OperationalError):
            catalog.create_topic("t", 1, {})

        assert "catalog.sqlite cannot be written" in catalog.write_error
