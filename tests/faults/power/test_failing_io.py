"""Fail the Nth disk call, for N = 1, 2, 3 and so on, until a run makes fewer than N calls.

Each N is tried with a single I/O error and with a disk that stays full. The error must say what failed and where. No
acknowledged data may be lost, whether the process dies or continues, and work must resume when the disk recovers.
"""

from __future__ import annotations

import errno
import itertools
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import pytest
from pyarrow import parquet

import lake
from edgewater.errors import EdgewaterError, RetryError
from edgewater_server.log_server.catalog import TopicCatalog
from edgewater_server.log_server.error_codes import ProtocolError
from tests.support.data.lake_rows import readings
from tests.support.faults.failing_files import Call, watch_files
from tests.support.faults.failing_run import FailureCounts, check_error_message, fail_each_call, format_for_user
from tests.support.faults.power_run import Violation

from .failing_storage import OPERATIONS, FailingStorage
from .lake_workload import LakeWorkload
from .log_workload import LogWorkload
from .spool_workload import SpoolWorkload

T = TypeVar("T")
_STEPLESS = r"^\w+ing .* failed: |^cannot make a lake in "
"""Errors of the lake's disk that do not say yet what to do."""
HOW = [pytest.param(errno.EIO, True, id="EIO once"), pytest.param(errno.ENOSPC, False, id="ENOSPC from then on")]


def _say(what: str, tally: FailureCounts) -> None:
    print(f"figure: {what}: {tally.runs} calls failed, {tally.reported} told, {tally.harmless} harmless; nothing lost")
    assert tally.runs > 50
    assert tally.reported > tally.harmless


@pytest.mark.extended
@pytest.mark.parametrize(("number", "once"), HOW)
def test_spool_loses_nothing_when_any_disk_call_fails(disks: Path, number: int, *, once: bool) -> None:
    tally = fail_each_call(SpoolWorkload, 1, disks, number=number, once=once, steps=12, errors=(EdgewaterError,))
    _say("spool", tally)


@pytest.mark.extended
@pytest.mark.parametrize(("number", "once"), HOW)
def test_kafka_log_loses_nothing_when_any_disk_call_fails(disks: Path, number: int, *, once: bool) -> None:
    """The log's callers translate OSError, so this test sees the raw errors."""
    errors = (EdgewaterError, ProtocolError, OSError)
    tally = fail_each_call(LogWorkload, 36, disks, number=number, once=once, steps=16, errors=errors)
    _say("log", tally)


@pytest.mark.extended
@pytest.mark.parametrize(("number", "once"), HOW)
def test_lake_loses_nothing_when_any_disk_call_fails(disks: Path, number: int, *, once: bool) -> None:
    tally = fail_each_call(
        LakeWorkload, 1, disks, number=number, once=once, steps=3, errors=(EdgewaterError,), stepless=_STEPLESS
    )
    _say("lake", tally)


def _until_done(step: Callable[[], T]) -> T:
    for _ in range(5):
        try:
            return step()
        except RetryError as error:
            told = error
    raise told


@pytest.mark.extended
@pytest.mark.parametrize("answer_lost", [False, True], ids=["not done", "done, answer lost"])
def test_lake_commits_each_transaction_once_when_any_store_operation_fails(
    disks: Path, monkeypatch: pytest.MonkeyPatch, *, answer_lost: bool
) -> None:
    failed = []
    for nth in itertools.count(1):
        stores: list[FailingStorage] = []

        def store(root: Path, nth: int = nth, stores: list[FailingStorage] = stores) -> FailingStorage:
            # Making the lake is a person's step, tried again by hand: only the second handle fails.
            stores.append(FailingStorage(root, nth if len(stores) == 1 else -1, answer_lost=answer_lost))
            return stores[-1]

        with monkeypatch.context() as patched:
            patched.setattr("lake.identity.DirectoryStorage", store)
            lake.open(disks / str(nth), create=True).close()
            here = _until_done(lambda nth=nth: lake.open(disks / str(nth)))  # type: ignore[misc]
            for seq in range(3):
                rows = {"readings": readings(2, seq=seq), "alarms": readings(2, seq=seq)}
                prepared = _until_done(lambda rows=rows, here=here: here._commits.prepare(rows))  # type: ignore[misc]
                _until_done(lambda prepared=prepared, here=here: here._commits.commit(prepared))  # type: ignore[misc]
                _until_done(here._commits.publish)
        snapshot = lake.open(disks / str(nth)).snapshot()
        for name in ("readings", "alarms"):
            seqs = [parquet.ParquetFile(path).read(["seq"]).column(0).to_pylist() for path in snapshot.files(name)]
            assert sorted(itertools.chain(*seqs)) == [0, 0, 1, 1, 2, 2], f"{name} after {stores[1].failed} failed"
        if not any(each.failed for each in stores):
            break
        failed.append(stores[1].failed)
    print(f"figure: store: {len(failed)} verbs failed, each transaction landed once")
    assert {what.partition(" ")[0] for what in failed} >= set(OPERATIONS) - {"delete", "size"}


def test_error_clarity_check_requires_what_failed_and_a_next_step(tmp_path: Path) -> None:
    failed = [f"{tmp_path}/log/a-0/0.log", f"{tmp_path}/log/catalog.sqlite-journal"]
    full = OSError(errno.ENOSPC, "No space left on device", failed[0])
    for clear in (
        format_for_user(full),
        "append to a-0 failed; check the disk",
        "catalog.sqlite is full: free some space",
    ):
        check_error_message(clear, failed, tmp_path)
    for text, why in (
        ("something went wrong in /var/log/messages; check the disk", "say where"),
        (str(full), "without a next step"),
        ("append to a-0 failed; it is tried again", "without a next step"),
    ):
        with pytest.raises(Violation, match=why):
            check_error_message(text, failed, tmp_path)


def test_database_failure_message_names_the_file(disks: Path) -> None:
    with pytest.raises(OSError, match=r"catalog.sqlite cannot be written"):
        raise OSError(_refusal(disks))


def _refusal(directory: Path) -> str:
    catalog = TopicCatalog(directory)

    def full(call: Call) -> bool:
        if call.operation == "write":
            raise OSError(errno.ENOSPC, "No space left on device")
        return True

    catalog.close()
    with watch_files(directory, full):
        try:
            catalog = TopicCatalog(directory)
            catalog.create_topic("t", 1, {})
        except sqlite3.OperationalError:
            return catalog.write_error
        finally:
            catalog.close()
    raise AssertionError("the disk was full")
