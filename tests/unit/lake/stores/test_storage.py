"""The local directory as storage: a name appears whole, once, and to one creator."""

from __future__ import annotations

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
from tests.kit.wait import DEADLINE_S


@pytest.fixture
def storage(tmp_path: Path) -> DirectoryStorage:
    """An empty lake's folders."""
    made = DirectoryStorage(tmp_path / "lake")
    made.make_folders()
    return made


def test_create_is_true_once(storage: DirectoryStorage) -> None:
    """The second creator hears that somebody was first, and the content stays the first's."""
    assert storage.create("transactions/x.json", b"first", "test")
    assert not storage.create("transactions/x.json", b"second", "test")
    assert storage.read("transactions/x.json") == b"first"
    assert storage.list(paths.STAGING) == []


def test_of_many_threads_one_creates(storage: DirectoryStorage) -> None:
    """32 threads create each of 20 names: each name has one creator, and that one's content."""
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


def test_what_is_not_there_is_none(storage: DirectoryStorage) -> None:
    """Reading, measuring, listing and deleting nothing is no error."""
    assert storage.read("transactions/none") is None
    assert storage.size("transactions/none") is None
    assert storage.list("no/such/folder") == []
    storage.delete("transactions/none")


def test_a_data_file_is_made_once_with_its_folders(storage: DirectoryStorage) -> None:
    """A final name is never opened twice: two writers cannot mix in one file."""
    path = "tables/new/file.parquet"
    with storage.open_output(path) as output:
        output.write(b"data")
    storage.sync_files([path])
    assert storage.size(path) == 4
    with pytest.raises(RetryError, match=r"writing tables/new/file\.parquet"):
        storage.open_output(path)


def test_a_full_disk_says_what_to_do(storage: DirectoryStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    """No space is an error to retry, with the next step and the same for each file, and nothing is published."""

    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(RetryError, match=r"^writing transactions: no space left; free some space on the lake's disk"):
        storage.create("transactions/x.json", b"content", "test")
    assert storage.read("transactions/x.json") is None
    assert storage.list(paths.STAGING) == []


def _wait_alone(root: Path, here: Connection) -> None:
    with DirectoryStorage(root).alone("transactions"):
        here.send("in")
        here.recv()


def test_one_process_is_alone_in_a_folder(tmp_path: Path) -> None:
    """Another one is told to try again; when the first is killed, the next may go in."""
    storage = DirectoryStorage(tmp_path)
    storage.make_folders()
    there, here = multiprocessing.Pipe()
    process = multiprocessing.get_context("fork").Process(target=_wait_alone, args=(tmp_path, here))
    process.start()
    assert there.poll(30)
    with pytest.raises(RetryError, match="another process is repairing transactions"), storage.alone("transactions"):
        pass
    process.kill()
    process.join(DEADLINE_S)
    with storage.alone("transactions"):
        pass
    with pytest.raises(RetryError, match="locking missing failed"), storage.alone("missing"):
        pass


def test_a_turn_that_is_never_over_does_not_stop_others(tmp_path: Path) -> None:
    """A process that sleeps in its turn: the next one waits a moment, and goes on without it."""
    one, other = DirectoryStorage(tmp_path), DirectoryStorage(tmp_path)
    with one.turn("."), other.turn("."):
        pass
    with pytest.raises(RetryError, match="opening nowhere"), one.turn("nowhere"):
        pass


def test_a_path_never_leads_out_of_the_lake(storage: DirectoryStorage, tmp_path: Path) -> None:
    """Who may write a record of the log must not delete or read other files through whoever cleans or queries."""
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
