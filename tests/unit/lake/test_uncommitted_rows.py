"""Rows that a worker holds for its next transaction: who sees them, for how long, and who may commit them."""

from __future__ import annotations

from pathlib import Path

import pytest

import lake
from edgewater.errors import FencedError
from lake.commits import Commits, open_commits
from lake.devices.last_seen import seen_devices
from lake.stores import paths
from lake.tables.staging import Link
from tests.kit.lake_rows import readings


def link(commits: Commits, offset: int, partition: int = 0) -> Link:
    """From where the lake is to `offset`."""
    head = commits.chain("readings", partition)
    return Link(
        job="readings", partition=partition, origin_transaction=head.transaction, offset=offset, topic_id="t",
        last_record_crc=1, state=b"state %d" % offset,
    )  # fmt: skip


@pytest.fixture
def worker(tmp_path: Path) -> Commits:
    """A lake with three readings, as a worker has it open."""
    commits = open_commits(tmp_path / "lake", create=True)
    commits.write({"readings": readings(3)}, [link(commits, 1)])
    return commits


def count(place: str | Path, where: str = "true") -> int:
    """How many readings a new reader finds."""
    with lake.open(place) as here:
        found: int = here.query(f"SELECT count(*) AS n FROM readings WHERE {where}").dicts()[0]["n"]
        assert found == here.table("readings").scan().arrow().num_rows or where != "true"
        return found


class TestReaders:
    def test_they_see_what_is_held_once(self, worker: Commits) -> None:
        """While it is held, while its transaction waits to be published, and afterwards."""
        place = worker.location
        next_link = link(worker, 2)
        rows = readings(4, seq=2, names=("held",))
        assert worker.hold({"readings": rows}, [next_link])
        assert count(place) == 7
        assert count(place, "name = 'held'") == 4
        worker.commit(worker.prepare({"readings": rows}, [next_link]))
        assert count(place) == 7
        worker.publish()
        assert count(place) == 7
        assert worker.snapshot().held_rows("readings") is None

    def test_what_is_written_again_takes_the_place_of_what_was_before(self, worker: Commits) -> None:
        """One file for each holder."""
        for seq in range(2, 5):
            assert worker.hold({"readings": readings(seq, seq=2)}, [link(worker, seq)])
        assert count(worker.location) == 3 + 4
        assert len(list((Path(worker.location) / paths.HELD).iterdir())) == 1

    def test_every_way_of_asking_has_them(self, worker: Commits) -> None:
        """By files, by device, in the wide view, and the list of devices; but not who asks for an earlier snapshot."""
        assert worker.hold({"readings": readings(4, seq=2, names=("new",), device="pi5")}, [link(worker, 2)])
        with lake.open(worker.location) as here:
            assert here.snapshot().rows("readings") == 7
            assert here.table("readings").scan(device="pi5").arrow().num_rows == 4
            assert {"a", "b", "new"} <= set(here.query("SELECT * FROM wide").arrow().column_names)
            assert here.snapshot(1).rows("readings") == 3
            assert here.query("SELECT count(*) AS n FROM readings").dicts() == [{"n": 7}]
        found, _ = seen_devices(worker.snapshot())
        assert found == {}, "devices are told by readings_1m, which this lake has not"

    def test_a_file_that_was_cut_short_is_nothing(self, worker: Commits) -> None:
        """As after power loss."""
        assert worker.hold({"readings": readings(4, seq=2)}, [link(worker, 2)])
        (file,) = (Path(worker.location) / paths.HELD).iterdir()
        file.write_bytes(file.read_bytes()[:-9])
        assert count(worker.location) == 3

    def test_of_two_for_one_chain_the_newer_counts(self, worker: Commits) -> None:
        """Another worker has got the partition, and the old one is not dead."""
        other = open_commits(worker.location)
        assert other.hold({"readings": readings(2, seq=2)}, [link(worker, 2)])
        assert worker.hold({"readings": readings(4, seq=2)}, [link(worker, 3)])
        assert count(worker.location) == 7


class TestSettling:
    def test_who_removes_rows_removes_held_ones_too(self, worker: Commits) -> None:
        """They are committed first; the holder is told that its chains have moved on."""
        next_link = link(worker, 2)
        assert worker.hold({"readings": readings(4, seq=2, device="pi5")}, [next_link])
        worker.close()
        with lake.open(worker.location) as here:
            with here.transaction() as change:
                change.delete("readings", "device = 'pi5'")
            assert change.removed == {"readings": 4}
        assert count(worker.location) == 3
        assert worker.chain("readings", 0).offset == 2
        with pytest.raises(FencedError):
            worker.hold({"readings": readings(5, seq=2)}, [next_link])

    def test_a_transaction_reads_what_everybody_sees(self, worker: Commits) -> None:
        """And replaces it as a whole."""
        assert worker.hold({"readings": readings(4, seq=2)}, [link(worker, 2)])
        worker.close()
        with lake.open(worker.location) as here, here.transaction() as change:
            assert change.query("SELECT count(*) AS n FROM readings").dicts() == [{"n": 7}]
            change.overwrite("readings", readings(1))
        assert count(worker.location) == 1

    def test_only_what_is_asked_for(self, worker: Commits) -> None:
        """A worker that gets a partition commits what was held of it; others hold theirs on."""
        other = open_commits(worker.location)
        assert other.hold({"readings": readings(2, seq=2)}, [link(worker, 2)])
        assert worker.hold({"readings": readings(4, seq=3)}, [link(worker, 5, partition=1)])
        assert worker.settle([("readings", 7)]) == 0
        assert worker.settle([("readings", 0)]) == worker.chain("readings", 0).transaction > 1
        worker.publish()
        assert worker.chain("readings", 1).transaction == 0
        assert count(worker.location) == 9


class TestWhatIsNotHeld:
    def test_what_makes_a_table_or_a_column(self, worker: Commits) -> None:
        """Readers would have to know of it."""
        assert not worker.hold({"own": readings(1)}, [link(worker, 2)])
        assert not worker.hold({"readings": readings(1).append_column("more", [[1]])}, [link(worker, 2)])

    def test_much(self, worker: Commits) -> None:
        """A megabyte is worth a file."""
        assert not worker.hold({"readings": readings(20_000)}, [link(worker, 2)])

    def test_what_goes_on_from_what_is_not_published(self, worker: Commits) -> None:
        """It would hide what was held before that."""
        worker.commit(worker.prepare({"readings": readings(1, seq=2)}, [link(worker, 2)]))
        assert not worker.hold({"readings": readings(1, seq=3)}, [link(worker, 3)])
        worker.publish()
        assert worker.hold({"readings": readings(1, seq=3)}, [link(worker, 3)])
