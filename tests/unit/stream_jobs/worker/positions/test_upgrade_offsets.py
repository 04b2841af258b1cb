"""Which named jobs have skipped a batch, given the lake's positions."""

import pytest

from edgewater.errors import RejectError
from edgewater.protocol.dedup import PartitionDedup
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.positions.upgrade_offsets import build_upgrade_updates, find_jobs_ahead, list_skipping_jobs
from tests.support.fakes.worker_fakes import ALL_MINE, Link, MemoryLake


def at(offset: int, topic_id: str = "log") -> AssignedPartition:
    dedup = PartitionDedup(0, ALL_MINE)
    dedup.next_offset = offset
    return AssignedPartition(0, dedup, 0, topic_id, 0)


def move(lake: MemoryLake, offset: int, topic_id: str = "log") -> None:
    lake.heads["spikes", 0] = Link(
        job="spikes", partition=0, origin_transaction=0, offset=offset, topic_id=topic_id, last_record_crc=0, state=b""
    )


def start(lake: MemoryLake, offset: int) -> None:
    """Start the job with this release at `offset`, and let it read up to 100."""
    lake.commit(lake.prepare({}, build_upgrade_updates(lake.heads, "spikes", [at(offset)], Link)))
    move(lake, 100)


def test_job_has_skipped_only_the_batches_before_its_first_start_with_this_release() -> None:
    lake = MemoryLake()
    start(lake, 10)
    start(lake, 50)
    assert [list_skipping_jobs(lake.heads, 0, offset) for offset in (9, 10)] == [["spikes"], []]
    assert [find_jobs_ahead(lake.heads, at(offset)) for offset in (9, 10)] == [{"spikes": 10}, {}]


def test_job_that_has_not_run_since_the_upgrade_has_skipped_what_it_has_read() -> None:
    lake = MemoryLake()
    move(lake, 10)
    assert (list_skipping_jobs(lake.heads, 0, 9), find_jobs_ahead(lake.heads, at(9))) == (["spikes"], {"spikes": 10})
    with pytest.raises(RejectError, match="job spikes has not run since the upgrade"):
        list_skipping_jobs(lake.heads, 0, 10)


def test_deleted_job_needs_no_batch_and_neither_does_a_new_one_with_its_name() -> None:
    lake = MemoryLake()
    start(lake, 10)
    move(lake, 0, topic_id="")
    assert list_skipping_jobs(lake.heads, 0, 9) == []
    start(lake, 0)
    assert (list_skipping_jobs(lake.heads, 0, 9), find_jobs_ahead(lake.heads, at(0))) == ([], {})


def test_position_in_an_earlier_log_is_not_ahead() -> None:
    lake = MemoryLake()
    start(lake, 10)
    assert find_jobs_ahead(lake.heads, at(0, "new log")) == {}
