"""Tests for log compaction: each key keeps its latest record at its offset, even when the disk fails."""

import os
import shutil
from pathlib import Path

import pytest

from edgewater_server.brokers.log_server import compaction
from edgewater_server.brokers.log_server.batch_records import RECORDS_BYTES_MAX
from edgewater_server.brokers.log_server.batches import DELETE_HORIZON, compute_checksum, parse_header
from edgewater_server.brokers.log_server.error_codes import ErrorCode, ProtocolError
from edgewater_server.brokers.log_server.topic_config import check_configs
from stream_jobs.kafka.compression import CODECS, MissingCodecError

from .log_compacting import COMPACTED, World, read_all, world_in
from .log_records import make_batch, sync


def fill(world: World, rounds: int, keys: int = 5, size: int = 400, **options: int) -> None:
    """Append batches that overwrite every key, then roll the segment."""
    for number in range(rounds):
        world.put(*[(b"k%d" % key, b"|%d" % number + b"x" * size) for key in range(keys)], **options)
    world.roll()


@pytest.mark.parametrize("codec", range(5), ids=CODECS)
def test_compaction_keeps_the_latest_value_of_each_key_at_its_offset(tmp_path: Path, codec: int) -> None:
    with world_in(tmp_path) as world:
        fill(world, 20, attributes=codec)
        before = read_all(world.partition)
        end, stored = world.partition.next_offset, world.partition.bytes_stored
        world.look()
        after = read_all(world.partition)
        assert after == {offset: before[offset] for offset in range(end - 5, end)}
        assert world.partition.next_offset == end
        assert world.partition.bytes_stored < stored
        assert world.store.usage.bytes == sum(path.stat().st_size for path in tmp_path.glob("t-0/*.log"))
        assert world.upkeep.counts.records_removed == 95
    with world_in(tmp_path) as world:
        assert read_all(world.partition) == after
        assert world.partition.next_offset == end
        assert world.store.bytes_scanned == 0


def test_clean_log_is_not_compacted_again_even_after_a_restart(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        fill(world, 10)
        world.look()
        passes, names = world.upkeep.counts.passes, sorted(tmp_path.glob("t-0/*.log"))
        world.look()
        assert (world.upkeep.counts.passes, sorted(tmp_path.glob("t-0/*.log"))) == (passes, names)
    with world_in(tmp_path) as world:
        world.look()
        assert world.upkeep.counts.passes == 0


def test_tombstones_are_removed_after_delete_retention_ms(tmp_path: Path) -> None:
    with world_in(tmp_path, {**COMPACTED, "delete.retention.ms": "1000"}) as world:
        fill(world, 5)
        world.put((b"k1", None), (b"k2", b"|new"))
        world.roll()
        world.look()
        kept = read_all(world.partition)
        assert kept[25] == (b"k1", None)
        assert [key for key, _ in kept.values()].count(b"k1") == 1
        data = world.partition.read(25, 1000, whole_first=True)
        header = parse_header(data)
        assert header.attributes & DELETE_HORIZON
        assert header.base_timestamp == world.clock.ms + 1000
        assert header.max_timestamp == world.clock.ms, "timestamps stay what they were"
        world.clock.ms += 999
        world.look()
        assert 25 in read_all(world.partition)
    with world_in(tmp_path) as world:
        world.clock.ms += 1000
        world.look()
        assert b"k1" not in [key for key, _ in read_all(world.partition).values()]
        assert read_all(world.partition)[26] == (b"k2", b"new")


def test_reading_a_compacted_offset_returns_the_next_remaining_record(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        fill(world, 20)
        world.put((b"k0", b"|last"))
        world.look()
        left = read_all(world.partition)
        for offset in range(world.partition.next_offset):
            assert read_all(world.partition, offset) == {at: each for at, each in left.items() if at >= offset}


def test_duplicate_batch_gets_its_original_offset_after_compaction(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        for number in range(8):
            world.put((b"k", b"|%d" % number + b"x" * 900), producer=7)
        world.put((b"k", b"|last"))
        world.roll()
        world.look()
        assert len(read_all(world.partition)) == 1
    for lost in (False, True):
        if lost:
            for seal in tmp_path.glob("t-0/*.seal"):
                seal.unlink()
        with world_in(tmp_path) as world:
            batch = make_batch([b"|again"], keys=[b"k"], producer=7, epoch=0, sequence=6)
            _, appended = world.store.append("t", 0, batch, 0)
            assert appended.base_offset == 6


def test_more_keys_than_the_limit_are_compacted_in_several_passes(tmp_path: Path) -> None:
    with world_in(tmp_path, compaction_keys_max=100) as world:
        for number in range(2):
            for start in range(0, 1000, 50):
                world.put(*[(b"key%d" % key, b"|%d" % number) for key in range(start, start + 50)])
        world.roll()
        world.look()
        assert sorted(key for key, _ in read_all(world.partition).values()) == sorted(b"key%d" % k for k in range(1000))
        assert min(read_all(world.partition)) >= 1000
        assert world.upkeep.counts.passes >= 10


def test_small_adjacent_segments_are_merged(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        for _ in range(12):
            fill(world, 2, keys=2)
            world.look()
        assert len(list(tmp_path.glob("t-0/*.log"))) == 2


def test_undecodable_batch_and_later_tombstones_are_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with world_in(tmp_path, {**COMPACTED, "delete.retention.ms": "0"}) as world:
        world.put((b"a", b"|zstd" + b"x" * 50), attributes=4)
        fill(world, 3)
        world.put((b"k1", None))
        world.roll()
        first = world.partition.read(0, 10, whole_first=True)

        def missing() -> object:
            raise MissingCodecError("not here")

        with monkeypatch.context() as patched:
            patched.setattr("stream_jobs.kafka.compression._import_zstd", missing)
            world.look()
            assert world.upkeep.counts.batches_undecodable == 1
            world.clock.ms += 10
            world.put((b"k2", b"|newer"))
            world.roll()
            world.look()
            world.clock.ms += 10
            world.put((b"k2", b"|newest"))
            world.roll()
            world.look()
        kept = read_all(world.partition)
        assert world.partition.read(0, 10, whole_first=True) == first
        assert (b"k1", None) in kept.values()
        assert len(kept) == 6


def test_compacted_topic_rejects_keyless_or_malformed_records(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        for codec in range(5):
            with pytest.raises(ProtocolError, match="1 of 2 records have no key") as caught:
                world.put((b"a", b"|1"), (None, b"|2"), attributes=codec)
            assert caught.value.code is ErrorCode.INVALID_RECORD
        whole = make_batch([b"|x"], keys=[b"a"])
        nonsense = _with_checksum(whole[:61] + b"\x7f" * (len(whole) - 61))
        with pytest.raises(ProtocolError, match="is compacted, and") as caught:
            world.store.append("t", 0, nonsense, 0)
        assert caught.value.code is ErrorCode.INVALID_RECORD
        assert world.partition.next_offset == 0


def _with_checksum(batch: bytes) -> bytes:
    return batch[:17] + compute_checksum(batch, 0, len(batch)).to_bytes(4, "big") + batch[21:]


def test_compacted_topic_rejects_a_decompression_bomb(tmp_path: Path) -> None:
    with world_in(tmp_path, {**COMPACTED, "max.message.bytes": "10000000"}) as world:
        with pytest.raises(ProtocolError, match=f"more than {RECORDS_BYTES_MAX} bytes") as caught:
            world.put((b"a", b"|" + b"\0" * RECORDS_BYTES_MAX), attributes=4)
        assert caught.value.code is ErrorCode.INVALID_RECORD


def test_keyless_records_from_before_compaction_was_enabled_are_kept(tmp_path: Path) -> None:
    with world_in(tmp_path, {"segment.bytes": "4096"}) as world:
        world.put((None, b"|one"), (b"k", b"|two"))
        world.store.set_configs("t", COMPACTED)
        world.put((b"k", b"|three"))
        world.roll()
        world.look()
        assert read_all(world.partition) == {0: (None, b"one"), 2: (b"k", b"three")}


def test_compaction_follows_the_dirty_ratio_and_lag_settings(tmp_path: Path) -> None:
    with world_in(tmp_path, {**COMPACTED, "min.cleanable.dirty.ratio": "0.5"}) as world:
        fill(world, 20, keys=1)
        world.look()
        assert world.upkeep.counts.passes == 1
        fill(world, 1, keys=1, size=1)
        world.look()
        assert world.upkeep.counts.passes == 1, "new are less than half"
        fill(world, 5, keys=1)
        world.look()
        assert world.upkeep.counts.passes == 2
    with world_in(tmp_path / "b", {**COMPACTED, "min.compaction.lag.ms": "1000"}) as world:
        fill(world, 4)
        world.look()
        assert world.upkeep.counts.passes == 0
        world.clock.ms += 1000
        world.look()
        assert world.upkeep.counts.passes == 1
    with world_in(tmp_path / "c", {**COMPACTED, "max.compaction.lag.ms": "1000", "segment.bytes": "1000000"}) as world:
        world.put((b"k", b"|1"))
        world.put((b"k", b"|2"))
        world.clock.ms += 1001
        world.look()
        sync(world.partition)
        world.look()
        assert read_all(world.partition) == {1: (b"k", b"2")}


def test_full_disk_leaves_the_log_unchanged_and_alerts_until_compaction_succeeds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with world_in(tmp_path) as world:
        fill(world, 10)
        before = read_all(world.partition)
        fsync = os.fsync

        def full(descriptor: int) -> None:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(os, "fsync", full)
        world.look()
        assert "No space left" in world.upkeep.alerts[0]
        assert read_all(world.partition) == before
        assert not list(tmp_path.glob("t-0/*.cleaned"))
        monkeypatch.setattr(os, "fsync", fsync)
        world.look()
        assert world.upkeep.alerts == []
        assert len(read_all(world.partition)) == 5


def test_compaction_does_not_start_without_space_for_a_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with world_in(tmp_path) as world:
        fill(world, 10)
        before = read_all(world.partition)
        usage = shutil.disk_usage(tmp_path)._replace(free=1000)
        with monkeypatch.context() as patched:
            patched.setattr(shutil, "disk_usage", lambda _: usage)
            world.look()
        assert "bytes of disk space are needed and 1000 are free" in world.upkeep.alerts[0]
        assert read_all(world.partition) == before
        world.look()
        assert world.upkeep.alerts == []


def test_tombstone_beyond_the_offset_map_gets_no_delete_horizon(tmp_path: Path) -> None:
    """The pass has not removed the key's earlier values, so the tombstone must not expire."""
    with world_in(tmp_path, compaction_keys_max=2) as world:
        world.put((b"a", b"|1"), (b"b", b"|2"))
        world.put((b"c", b"|3"))
        world.put((b"a", None))
        world.roll()
        topic = world.store.topics["t"]
        assert world.loop.run_until_complete(world.upkeep._run_compaction_pass(topic, world.partition))
        assert world.partition.clean_offset == 2
        assert not parse_header(world.partition.read(3, 1000, whole_first=True)).attributes & DELETE_HORIZON
        assert 0 in read_all(world.partition)
        world.look()
        assert parse_header(world.partition.read(3, 1000, whole_first=True)).attributes & DELETE_HORIZON
        assert 0 not in read_all(world.partition)


def test_corrupt_segment_is_left_in_place_and_raises_an_alert(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        fill(world, 10)
        path = world.partition.segments[0].path
        data = path.read_bytes()
        path.write_bytes(data[:-1] + b"?")
        world.look()
        assert "is damaged at byte" in world.upkeep.alerts[0]
        assert path.exists()


def test_records_deleted_during_a_pass_are_removed_after_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with world_in(tmp_path, {**COMPACTED, "cleanup.policy": "compact,delete"}) as world:
        fill(world, 20)
        end = world.partition.next_offset
        rewrite = compaction.rewrite

        def meanwhile(*arguments: object) -> object:
            if world.partition.log_start_offset == 0:
                world.loop.call_soon_threadsafe(world.store.delete_records, "t", 0, end)
            return rewrite(*arguments)  # type: ignore[arg-type]

        monkeypatch.setattr(compaction, "rewrite", meanwhile)
        world.look()
        sync(world.partition)
        world.look()
        assert world.partition.log_start_offset == end
        assert read_all(world.partition) == {}
        assert world.partition.bytes_stored == 0
        assert len(list(tmp_path.glob("t-0/*.log"))) == 1


def test_topic_deleted_during_a_pass_leaves_no_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with world_in(tmp_path) as world:
        fill(world, 20)
        partition = world.partition
        rewrite = compaction.rewrite

        def meanwhile(*arguments: object) -> object:
            if not partition.is_closed():
                world.loop.call_soon_threadsafe(world.store.delete_topic, "t")
                while not partition.is_closed():
                    pass
            return rewrite(*arguments)  # type: ignore[arg-type]

        monkeypatch.setattr(compaction, "rewrite", meanwhile)
        world.loop.run_until_complete(world.upkeep.run_once())
        assert world.store.topics == {}
        assert not (tmp_path / "t-0").exists()
        assert world.store.usage.bytes == 0
        assert world.store.catalog.list_pending_removals() == []


def test_delete_records_is_rejected_for_a_compact_only_topic(tmp_path: Path) -> None:
    with world_in(tmp_path) as world:
        fill(world, 1)
        with pytest.raises(ProtocolError) as caught:
            world.store.delete_records("t", 0, 1)
        assert caught.value.code is ErrorCode.POLICY_VIOLATION


def test_min_compaction_lag_above_the_max_is_rejected() -> None:
    with pytest.raises(ProtocolError, match=r"exceeds max\.compaction\.lag\.ms") as caught:
        check_configs({"min.compaction.lag.ms": "2000", "max.compaction.lag.ms": "1000"})
    assert caught.value.code is ErrorCode.INVALID_CONFIG
