"""Tests of `DirectoryStorage`, above all that `create()` is atomic and has one winner."""

import errno
import multiprocessing
import os
import threading
from multiprocessing.connection import Connection
from pathlib import Path

import pytest

from edgewater.errors import RetryError, StopError
from lake.stores import paths
from lake.stores.storage import DirectoryStorage
from tests.support.wait import DEADLINE_S


@pytest.fixture
def storage(tmp_path: Path) -> DirectoryStorage:
    """The storage of an empty lake."""
    made = DirectoryStorage(tmp_path / "lake")
    made.make_folders()
    return made


def test_second_create_returns_false_and_keeps_the_first_content(storage: DirectoryStorage) -> None:
    assert storage.create("transactions/x.json", b"first", "test")
    assert not storage.create("transactions/x.json", b"second", "test")
    assert storage.read("transactions/x.json") == b"first"
    assert storage.list(paths.STAGING) == []


def test_concurrent_create_has_exactly_one_winner(storage: DirectoryStorage) -> None:
    threads = 32
    won: list[list[int]] = [[] for _ in range(20)]
    gate = threading.Barrier(threads)

    def run(me: int) -> None:
        for number in range(20):
            gate.wait()
            if storage.create(f"transactions/{number}", b"%d" % me, "test"):
                won[number].append(me)

    running = [threading.Thread(target=run, args=(me,)) for me in range(threads)]
    for thread in running:
        thread.start()
    for thread in running:
        thread.join()
    assert all(len(winners) == 1 for winners in won)
    assert [storage.read(f"transactions/{number}") for number in range(20)] == [b"%d" % w for (w,) in won]


def test_operations_on_a_missing_path_do_not_raise(storage: DirectoryStorage) -> None:
    assert storage.read("transactions/none") is None
    assert storage.size("transactions/none") is None
    assert storage.age_s("transactions/none") == 0
    assert storage.list("no/such/folder") == []
    storage.delete("transactions/none")


def test_open_output_creates_folders_and_never_reopens_a_file(storage: DirectoryStorage) -> None:
    path = "tables/new/file.parquet"
    with storage.open_output(path) as output:
        output.write(b"data")
    storage.sync_files([path])
    assert storage.size(path) == 4
    with pytest.raises(RetryError, match=r"writing tables/new/file\.parquet"):
        storage.open_output(path)


def test_full_disk_raises_retry_error_and_creates_nothing(
    storage: DirectoryStorage, monkeypatch: pytest.MonkeyPatch
) -> None:

    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(RetryError, match=r"^writing transactions: no space left; free some space on the lake's disk"):
        storage.create("transactions/x.json", b"content", "test")
    assert storage.read("transactions/x.json") is None
    assert storage.list(paths.STAGING) == []


def _wait_alone(root: Path, here: Connection) -> None:
    with DirectoryStorage(root).lock_exclusively("transactions"):
        here.send("in")
        here.recv()


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # pyarrow has idle threads.
def test_exclusive_lock_blocks_others_until_its_holder_is_killed(tmp_path: Path) -> None:
    storage = DirectoryStorage(tmp_path)
    storage.make_folders()
    there, here = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=_wait_alone, args=(tmp_path, here))
    process.start()
    assert there.poll(30)
    with (
        pytest.raises(RetryError, match="another process is repairing transactions"),
        storage.lock_exclusively("transactions"),
    ):
        pass
    process.kill()
    process.join(DEADLINE_S)
    with storage.lock_exclusively("transactions"):
        pass
    with pytest.raises(RetryError, match="locking missing failed"), storage.lock_exclusively("missing"):
        pass


def test_paused_writer_does_not_block_the_write_queue(tmp_path: Path) -> None:
    one, other = DirectoryStorage(tmp_path), DirectoryStorage(tmp_path)
    with one.queue_for_write("."), other.queue_for_write("."):
        pass
    with pytest.raises(RetryError, match="opening nowhere"), one.queue_for_write("nowhere"):
        pass


def test_path_outside_the_lake_is_rejected(storage: DirectoryStorage, tmp_path: Path) -> None:
    """A forged log record must not make other processes read or delete arbitrary files."""
    (tmp_path / "mine").write_text("precious")
    for path in ("../mine", "tables/x/../../../mine", ".."):
        for use in (storage.delete, storage.read, storage.size, storage.location, storage.open_output):
            with pytest.raises(StopError, match="outside of itself"):
                use(path)
    outside = f"{tmp_path}/mine"
    storage.delete(outside)
    assert storage.read(outside) is None
    assert (tmp_path / "mine").read_text() == "precious"
    assert storage.location("") == str(tmp_path / "lake")
    assert storage.size("tables/..a") is None
