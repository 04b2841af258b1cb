"""Tests of a worker's uncommitted rows: when readers see them, and who can commit them."""

import os
import time
from pathlib import Path

import pytest

import lake
from edgewater.errors import FencedError
from edgewater.system.clock import ManualClock
from lake.commits import Commits, open_commits
from lake.devices.last_seen import list_seen_devices
from lake.names.senders import SenderIndex
from lake.stores import paths
from lake.tables.staging import PositionUpdate
from tests.support.cases import as_extended
from tests.support.data.lake_rows import readings


def link(commits: Commits, offset: int, partition: int = 0) -> PositionUpdate:
    """Return a position update from the lake's current position to `offset`."""
    head = commits.read_position("readings", partition)
    return PositionUpdate(
        job="readings", partition=partition, origin_transaction=head.transaction, offset=offset, topic_id="t",
        last_record_crc=1, state=b"state %d" % offset,
    )  # fmt: skip


@pytest.fixture
def worker(tmp_path: Path) -> Commits:
    """A worker's handle on a lake with three readings."""
    commits = open_commits(tmp_path / "lake", create=True)
    commits.write({"readings": readings(3)}, [link(commits, 1)])
    return commits


def count(place: str | Path, where: str = "true") -> int:
    """Return the number of readings that a new reader sees."""
    with lake.open(place) as here:
        found: int = here.query(f"SELECT count(*) AS n FROM readings WHERE {where}").dicts()[0]["n"]
        assert found == here.table("readings").scan().arrow().num_rows or where != "true"
        return found


class TestReaders:
    def test_rows_are_seen_once_before_during_and_after_their_commit(self, worker: Commits) -> None:
        place = worker.location
        next_link = link(worker, 2)
        rows = readings(4, seq=2, names=("held",))
        assert worker.expose_uncommitted({"readings": rows}, [next_link])
        assert count(place) == 7
        assert count(place, "name = 'held'") == 4
        worker.commit(worker.prepare({"readings": rows}, [next_link]))
        assert count(place) == 7
        worker.publish()
        assert count(place) == 7
        assert worker.snapshot().uncommitted_rows("readings") is None

    def test_change_marker_changes_with_each_write_and_commit_and_only_then(self, worker: Commits) -> None:
        with open_commits(worker.location) as reader:
            for seq, write in enumerate([worker.expose_uncommitted] * 2 + [worker.write] * 2, start=2):
                marker = reader.read_change_marker()
                assert reader.read_change_marker() == marker
                write({"readings": readings(1, seq=seq)}, [link(worker, seq)])
                assert reader.read_change_marker() != marker

    def test_senders_are_the_same_before_and_after_the_commit(self, worker: Commits) -> None:
        worker.write({"stream": readings(1)}, [link(worker, 2)])
        rows = readings(2, seq=2, names=("sent", "null"), device="new", values=[1.0, None])
        for write in (worker.expose_uncommitted, worker.write):
            assert write({"readings": rows, "stream": rows}, [link(worker, 3)])
            names = SenderIndex("readings", ["sent", "null"])
            columns = SenderIndex("stream", ["value", "unset_clock", "absent"])
            names.update(worker.snapshot())
            columns.update(worker.snapshot())

            assert (names.senders, names.null_senders) == ({"sent": {"new"}}, {"null": {"new"}})
            assert [name for name, devices in columns.senders.items() if "new" in devices] == ["value"]
            assert "new" in names.devices & columns.devices

    def test_new_write_replaces_the_workers_previous_file(self, worker: Commits) -> None:
        for seq in range(2, 5):
            assert worker.expose_uncommitted({"readings": readings(seq, seq=2)}, [link(worker, seq)])
        assert count(worker.location) == 3 + 4
        assert len(list((Path(worker.location) / paths.HELD).iterdir())) == 1

    def test_all_read_paths_include_the_rows_except_time_travel(self, worker: Commits) -> None:
        assert worker.expose_uncommitted(
            {"readings": readings(4, seq=2, names=("new",), device="pi5")}, [link(worker, 2)]
        )
        with lake.open(worker.location) as here:
            assert here.snapshot().rows("readings") == 7
            assert here.table("readings").scan(device="pi5").arrow().num_rows == 4
            assert {"a", "b", "new"} <= set(here.query("SELECT * FROM wide").arrow().column_names)
            assert here.snapshot(1).rows("readings") == 3
            assert here.query("SELECT count(*) AS n FROM readings").dicts() == [{"n": 7}]
        found, _ = list_seen_devices(worker.snapshot())
        assert found == {}, "devices are told by readings_1m, which this lake has not"

    def test_truncated_file_is_ignored(self, worker: Commits) -> None:
        assert worker.expose_uncommitted({"readings": readings(4, seq=2)}, [link(worker, 2)])
        (file,) = (Path(worker.location) / paths.HELD).iterdir()
        file.write_bytes(file.read_bytes()[:-9])
        assert count(worker.location) == 3

    def test_newer_of_two_files_for_one_partition_wins(self, worker: Commits) -> None:
        """This happens when a partition moves and its old worker is still alive."""
        other = open_commits(worker.location)
        assert other.expose_uncommitted({"readings": readings(2, seq=2)}, [link(worker, 2)])
        assert worker.expose_uncommitted({"readings": readings(4, seq=2)}, [link(worker, 3)])
        assert count(worker.location) == 7


class TestFlushing:
    def test_delete_commits_uncommitted_rows_first_and_fences_the_worker(self, worker: Commits) -> None:
        next_link = link(worker, 2)
        assert worker.expose_uncommitted({"readings": readings(4, seq=2, device="pi5")}, [next_link])
        worker.close()
        with lake.open(worker.location) as here:
            with here.transaction() as change:
                change.delete("readings", "device = 'pi5'")
            assert change.removed == {"readings": 4}
        assert count(worker.location) == 3
        assert worker.read_position("readings", 0).offset == 2
        with pytest.raises(FencedError):
            worker.expose_uncommitted({"readings": readings(5, seq=2)}, [next_link])

    def test_transaction_reads_and_overwrites_uncommitted_rows(self, worker: Commits) -> None:
        assert worker.expose_uncommitted({"readings": readings(4, seq=2)}, [link(worker, 2)])
        worker.close()
        with lake.open(worker.location) as here, here.transaction() as change:
            assert change.query("SELECT count(*) AS n FROM readings").dicts() == [{"n": 7}]
            change.overwrite("readings", readings(1))
        assert count(worker.location) == 1

    def test_flush_commits_only_the_requested_partitions(self, worker: Commits) -> None:
        other = open_commits(worker.location)
        assert other.expose_uncommitted({"readings": readings(2, seq=2)}, [link(worker, 2)])
        assert worker.expose_uncommitted({"readings": readings(4, seq=3)}, [link(worker, 5, partition=1)])
        assert worker.flush_uncommitted([("readings", 7)]) == 0
        assert worker.flush_uncommitted([("readings", 0)]) == worker.read_position("readings", 0).transaction > 1
        worker.publish()
        assert worker.read_position("readings", 1).transaction == 0
        assert count(worker.location) == 9


class TestCleanup:
    """Each flush deletes obsolete files. These flushes name no partition, so they do nothing else."""

    @pytest.mark.parametrize("has_earlier_file", [False, True])
    def test_file_that_is_being_written_is_kept(self, worker: Commits, monkeypatch, has_earlier_file: bool) -> None:
        if has_earlier_file:
            assert worker.expose_uncommitted({"readings": readings(1, seq=2)}, [link(worker, 2)])
        open_output = worker.storage.open_output

        def open_and_flush(path):
            output = open_output(path)
            open_commits(worker.location).flush_uncommitted([])
            return output

        monkeypatch.setattr(worker.storage, "open_output", open_and_flush)
        assert worker.expose_uncommitted({"readings": readings(4, seq=2)}, [link(worker, 3)])

        assert count(worker.location) == 3 + 4

    @pytest.mark.parametrize("clock_ahead_s", [0, 120])
    @pytest.mark.parametrize("writes_max", [1, 3, *as_extended(2)])
    def test_files_that_appear_during_a_flush_are_kept(
        self, worker: Commits, monkeypatch, writes_max: int, clock_ahead_s: int
    ) -> None:
        other = open_commits(worker.location, clock=ManualClock(round((time.time() + clock_ahead_s) * 1e6)))
        list_folder = other.storage.list
        writes = 0

        def write_and_list(folder):
            nonlocal writes
            if folder == paths.HELD and writes < writes_max:
                writes += 1
                worker.write({"readings": readings(1, seq=2 * writes)}, [link(worker, 2 * writes)])
                rows = readings(4, seq=2 * writes + 1, names=("held",))
                assert worker.expose_uncommitted({"readings": rows}, [link(worker, 2 * writes + 1)])
            return list_folder(folder)

        monkeypatch.setattr(other.storage, "list", write_and_list)
        other.flush_uncommitted([])

        assert count(worker.location, "name = 'held'") == 4

    @pytest.mark.parametrize(("state", "is_kept"), [("visible", True), ("committed", False), ("truncated", False)])
    def test_old_file_is_kept_only_while_readers_need_it(self, worker: Commits, state: str, is_kept: bool) -> None:
        written_s = time.time() - 120
        earlier = open_commits(worker.location, clock=ManualClock(round(written_s * 1e6)))
        rows = {"readings": readings(4, seq=2)}
        assert earlier.expose_uncommitted(rows, [link(worker, 2)])
        (file,) = (Path(worker.location) / paths.HELD).iterdir()
        if state == "committed":
            worker.write(rows, [link(worker, 2)])
        elif state == "truncated":
            file.write_bytes(file.read_bytes()[:-9])
        os.utime(file, (written_s, written_s))

        worker.flush_uncommitted([])

        assert file.exists() == is_kept


class TestRowsThatMustBeCommitted:
    def test_rows_that_add_a_table_or_column_are_not_exposed(self, worker: Commits) -> None:
        assert not worker.expose_uncommitted({"own": readings(1)}, [link(worker, 2)])
        assert not worker.expose_uncommitted({"readings": readings(1).append_column("more", [[1]])}, [link(worker, 2)])

    def test_rows_over_the_size_limit_are_not_exposed(self, worker: Commits) -> None:
        assert not worker.expose_uncommitted({"readings": readings(20_000)}, [link(worker, 2)])

    def test_rows_after_an_unpublished_commit_are_not_exposed(self, worker: Commits) -> None:
        """They would hide the rows that were exposed before that commit."""
        worker.commit(worker.prepare({"readings": readings(1, seq=2)}, [link(worker, 2)]))
        assert not worker.expose_uncommitted({"readings": readings(1, seq=3)}, [link(worker, 3)])
        worker.publish()
        assert worker.expose_uncommitted({"readings": readings(1, seq=3)}, [link(worker, 3)])
