"""Test how a mapping finds a moved shard in a long log."""

import pytest

from edgewater.protocol.shard_tables import encode_table, next_shard_table
from edgewater.protocol.topics import LOG_BATCHES, LOG_TABLES
from edgewater.system.clock import ManualClock
from stream_jobs.ingest.bridge.shards.current_placement import CurrentPlacement
from stream_jobs.ingest.mappings.writing.shard_placement import PlacementWatcher, ShardPlacement
from tests.support.fakes.fake_log import FakeLog, FakeLogClient, FakeLogProducer


def test_polls_read_in_slices_and_only_up_to_the_arrival(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stream_jobs.ingest.mappings.writing.shard_placement.POLL_RECORDS_MAX", 10)
    log = FakeLog(ManualClock(), partitions=2)
    for _ in range(25):
        log.append(LOG_BATCHES, 1, None, b"before the move")
    shard = log.tables()[0].partitions.index(0)
    moved = next_shard_table(log.tables()[0], [1] * len(log.tables()[0].partitions))
    log.append(LOG_TABLES, 0, None, encode_table(moved))
    placement = CurrentPlacement(FakeLogClient(log))
    placement.refresh()
    placement.finish_moves(FakeLogProducer(log), lambda _count: None)
    for _ in range(100):
        log.append(LOG_BATCHES, 1, None, b"after the move")

    watcher = PlacementWatcher(FakeLogClient(log))
    arrivals = [watcher.poll(2, {shard: ShardPlacement(1, 2)}).arrived for _ in range(3)]
    assert arrivals == [set(), set(), {(shard, ShardPlacement(1, 2))}]
