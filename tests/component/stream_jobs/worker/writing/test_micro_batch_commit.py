"""Tests for committing a micro-batch, with retries and fencing."""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from edgewater.errors import FencedError, RetryError
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.wire import parse_message_header
from lake.commits import open_commits
from lake.tables.staging import PositionUpdate as StoredLink
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.rows.micro_batch import PhaseTimer
from stream_jobs.worker.writing.micro_batch_commit import AbandonedError, commit_micro_batch, retry_until_aborted
from tests.support.fakes.worker_fakes import ALL_MINE, Link, MemoryLake, readings_message


def once(action: Callable[[], Any]) -> Any:
    """Call the action without retrying."""
    return action()


def partition(offset: int = 5, transaction: int = 0) -> AssignedPartition:
    """Build a partition at `offset`."""
    found = AssignedPartition(0, PartitionDedup(0, ALL_MINE), transaction, "t", 9)
    found.dedup.next_offset = offset
    return found


def test_commit_advances_the_consumer_position() -> None:
    lake, mine = MemoryLake(), partition()
    number = commit_micro_batch(lake, {}, [mine], job="j", phases=PhaseTimer(), retry=once, link=Link)
    head = lake.read_position("j", 0)
    assert head is not None
    assert (head.transaction, head.offset, head.topic_id, head.last_record_crc) == (number, 5, "t", 9)
    assert PartitionDedup.from_bytes(head.state).next_offset == 5
    assert mine.transaction == number
    mine.dedup.next_offset = 8
    assert commit_micro_batch(lake, {}, [mine], job="j", phases=PhaseTimer(), retry=once, link=Link) == number + 1


def test_commit_from_a_stale_position_is_fenced() -> None:
    lake = MemoryLake()
    for transaction in (0, 1):
        commit_micro_batch(
            lake, {}, [partition(5 + transaction, transaction)], job="j", phases=PhaseTimer(), retry=once, link=Link
        )
    with pytest.raises(FencedError):
        commit_micro_batch(lake, {}, [partition(9, 1)], job="j", phases=PhaseTimer(), retry=once, link=Link)
    assert lake.transactions == 2


def test_retry_reports_each_error_until_the_action_succeeds() -> None:
    told: list[str] = []
    set_at_pauses: list[bool] = []

    class Woken(threading.Event):
        def wait(self, timeout: float | None = None) -> bool:
            set_at_pauses.append(self.is_set())
            return super().wait(timeout)

    woken = Woken()

    def action() -> int:
        woken.set()
        if len(told) < 3:
            raise RetryError(f"full {len(told)}")
        return 42

    assert retry_until_aborted(action, lambda: False, woken, told.append) == 42
    assert told == ["full 0", "full 1", "full 2", ""]
    assert set_at_pauses == [True] * 3


def test_retry_stops_when_the_caller_aborts() -> None:
    woken = threading.Event()

    def action() -> int:
        raise RetryError("full")

    with pytest.raises(AbandonedError, match="full"):
        retry_until_aborted(action, lambda: True, woken, lambda _: None)


def test_large_dedup_state_is_stored_as_deltas_with_periodic_full_copies(tmp_path: Path) -> None:
    with open_commits(tmp_path / "lake", create=True) as lake:
        mine, offset, wholes = partition(0), 0, 0
        for number in range(1, 45):
            devices = range(2000) if number == 1 else range(number * 60, number * 60 + 60)
            for device in devices:
                header = parse_message_header(readings_message(f"dev-{device % 2000}", number, rows=1, epoch_id=number))
                mine.dedup.apply(offset, 1, header)
                offset += 1
            commit_micro_batch(lake, {}, [mine], job="j", phases=PhaseTimer(), retry=once, link=StoredLink)
            head = lake.read_position("j", 0)
            assert PartitionDedup.from_bytes(head.state).to_bytes() == mine.dedup.to_bytes()
            wholes += mine.dedup.encode_delta() is not None and len(head.state) == mine.full_state_bytes
        lake.publish()
        assert 1 < wholes < 10
        written = sum(path.stat().st_size for path in (tmp_path / "lake").rglob("*") if path.is_file())
        assert written < 44 * len(mine.dedup.to_bytes()) / 4
        with open_commits(tmp_path / "lake") as again:
            assert again.read_position("j", 0).state == lake.read_position("j", 0).state
            assert not again.examine(patience_s=0).findings
