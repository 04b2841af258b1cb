"""Tests for log maintenance: retention, rolling, segment summaries and the cost of recovery."""

import errno
import os
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from edgewater_server.brokers.log_server.batches import validate_batch
from edgewater_server.brokers.log_server.maintenance import find_retention_cutoff
from edgewater_server.brokers.log_server.partition import SUMMARY_INTERVAL_BYTES
from edgewater_server.brokers.log_server.segment import LogSegment
from edgewater_server.brokers.log_server.settings import LogSettings
from edgewater_server.brokers.log_server.topic_config import TopicConfig

from .log_compacting import read_all, world_in
from .log_records import make_batch, make_partition, sync

MIB = 1 << 20
LARGE_BYTES = 200 * MIB


def segments(directory: Path, *sizes_and_times: tuple[int, int]) -> list[LogSegment]:
    """Build segments of ten offsets each."""
    found = []
    for number, (size, time_ms) in enumerate(sizes_and_times):
        segment = LogSegment(directory, number * 10)
        segment.size = segment.synced_size = size
        segment.next_offset = number * 10 + 10
        segment.max_timestamp = time_ms
        found.append(segment)
    return found


def config(**limits: int) -> TopicConfig:
    """Build a topic configuration with these limits."""
    return replace(TopicConfig.from_configs({}, LogSettings()), **limits)  # type: ignore[arg-type]


def test_retention_cutoff_follows_age_and_size_limits(tmp_path: Path) -> None:
    found = segments(tmp_path, (100, 1000), (100, 2000), (100, 1500), (100, 3000))
    for limits, now_ms, expected in (
        ({}, 10**12, 0),
        ({"retention_ms": 1000}, 2000, 0),
        ({"retention_ms": 1000}, 2001, 10),
        ({"retention_ms": 1000}, 3001, 30),
        ({"retention_ms": 1000}, 4001, 40),
        ({"retention_ms": 0}, 4001, 40),
        ({"retention_bytes": 400}, 0, 0),
        ({"retention_bytes": 301}, 0, 0),
        ({"retention_bytes": 300}, 0, 10),
        ({"retention_bytes": 0}, 0, 30),
        ({"retention_bytes": 200, "retention_ms": 1000}, 2001, 20),
    ):
        assert find_retention_cutoff(found, config(**limits), synced_offset=40, now_ms=now_ms) == expected, (
            limits,
            now_ms,
        )
    assert find_retention_cutoff(found, config(retention_ms=0), synced_offset=39, now_ms=9999) == 30, (
        "unsynced records stay"
    )


def test_records_without_timestamps_expire_by_file_modification_time(tmp_path: Path) -> None:
    (segment,) = segments(tmp_path, (100, -1))
    segment.path.write_bytes(b"x")
    os.utime(segment.path, (5, 5))
    assert find_retention_cutoff([segment], config(retention_ms=1000), synced_offset=10, now_ms=6000) == 0
    assert find_retention_cutoff([segment], config(retention_ms=1000), synced_offset=10, now_ms=6001) == 10


def test_retention_is_counted_and_survives_a_restart(tmp_path: Path) -> None:
    with world_in(tmp_path, {"segment.bytes": "4096", "retention.ms": "1000"}) as world:
        for _ in range(10):
            world.put((None, b"|" + b"x" * 1500))
        stored = world.partition.bytes_stored
        world.look()
        assert world.upkeep.expired.records == 0
        world.clock.ms += 1001
        world.look()
        sync(world.partition)
        world.look()
        assert (world.upkeep.expired.records, world.upkeep.expired.bytes) == (10, stored)
        assert world.partition.bytes_stored == 0
    with world_in(tmp_path) as world:
        assert (world.partition.log_start_offset, world.partition.next_offset) == (10, 10)


def test_retention_waits_after_starts_with_the_clock_a_year_ahead_until_it_is_confirmed(tmp_path: Path) -> None:
    with world_in(tmp_path, {"retention.ms": "1000"}) as world:
        world.clock.ms = start_ms = 1_800_000_000_000
        world.put((None, b"|1"))
        world.look()

    for is_confirmed in (False, False, True):
        if is_confirmed:
            (tmp_path / "clock.json").unlink()
        with world_in(tmp_path) as world:
            world.clock.monotonic_s = Mock(return_value=world.clock.monotonic_s())  # Only the wall clock moves.
            world.clock.ms = start_ms + 365 * 86_400_000
            world.look()
            assert world.upkeep.expired.records == int(is_confirmed)


def test_deletion_blocked_by_a_full_disk_is_retried_in_the_next_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with world_in(tmp_path, {}) as world:
        world.put((None, b"|1"))
        with monkeypatch.context() as full:
            full.setattr(world.partition, "roll", Mock(side_effect=OSError(errno.ENOSPC, "full")))
            world.store.delete_records("t", 0, 1)
        assert world.partition.bytes_stored > 0
        for _ in range(2):
            world.look()
            sync(world.partition)
        assert world.partition.bytes_stored == 0


def test_segment_is_rolled_after_segment_ms(tmp_path: Path) -> None:
    with world_in(tmp_path, {"segment.ms": "1000"}) as world:
        world.put((None, b"|1"))
        world.clock.ms += 1000
        world.put((None, b"|2"))
        assert len(world.partition.segments) == 1
        world.clock.ms += 1
        world.put((None, b"|3"))
        assert len(world.partition.segments) == 2
        assert len(read_all(world.partition)) == 3


def test_idle_partition_gets_a_summary_and_needs_no_recovery_scan(tmp_path: Path) -> None:
    with world_in(tmp_path, {}) as world:
        world.put((None, b"|1"))
        world.look()
        assert not list(tmp_path.glob("t-0/*.seal"))
        world.look()
        assert list(tmp_path.glob("t-0/*.seal"))
    again = make_partition(tmp_path / "t-0")
    assert (again.next_offset, again.bytes_scanned) == (1, 0)
    again.close()


def test_recovery_of_a_large_log_reads_only_past_the_last_summary(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    partition = make_partition(tmp_path / "t-0", segment_bytes=64 * MIB)
    value = os.urandom(MIB // 4)
    number = 0
    while partition.bytes_stored < LARGE_BYTES:
        batch = make_batch([value], producer=5, epoch=0, sequence=number)
        partition.append(validate_batch(batch), batch, None)
        number += 1
        if number % 8 == 0:
            sync(partition)
    sync(partition)
    partition.close()
    read = 0
    pread = os.pread

    def counted(descriptor: int, length: int, position: int) -> bytes:
        nonlocal read
        data = pread(descriptor, length, position)
        read += len(data)
        return data

    monkeypatch.setattr(os, "pread", counted)
    again = make_partition(tmp_path / "t-0", segment_bytes=64 * MIB)
    assert again.next_offset == number
    assert again.bytes_scanned <= SUMMARY_INTERVAL_BYTES + MIB
    assert read <= SUMMARY_INTERVAL_BYTES + 3 * MIB
    seals = sum(path.stat().st_size for path in (tmp_path / "t-0").glob("*.seal"))
    assert seals < LARGE_BYTES / 500
    repeated = make_batch([value], producer=5, epoch=0, sequence=number - 1)
    assert again.append(validate_batch(repeated), repeated, None).base_offset == number - 1, "producers are known"
    again.close()
