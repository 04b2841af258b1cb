"""Tests that a partition waits at an IN marker until the lake has the old partition, while others continue."""

from dataclasses import replace

from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import Header, Kind, encode_marker, parse_message_header
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord, OfferResult, RecordBuffer
from stream_jobs.worker.positions.resume_position import AssignedPartition
from stream_jobs.worker.positions.shard_handover import HandoverTracker, PendingHandover, parse_in_marker
from tests.component.stream_jobs.worker.test_service import World, run
from tests.support.fakes.worker_fakes import Link, MemoryLog, epoch, expected_rows, readings_message
from tests.support.wait import until_async

DEVICE = next(f"dev-{n}" for n in range(1000) if first_table(2).partitions[shard_of(f"dev-{n}")] == 0)
OTHER = next(f"dev-{n}" for n in range(1000) if first_table(2).partitions[shard_of(f"dev-{n}")] == 1)
SHARD = shard_of(DEVICE)


def _moved(world: World, batches: int = 3, after: int = 2) -> list[tuple[str, int, int]]:
    """Move a device from partition 0 to partition 1, with batches on both sides and another device in partition 1."""
    made = []
    dedup = PartitionDedup(0, first_table(2).partitions)
    for seq in range(1, batches + 1):
        world.log.append(0, readings_message(DEVICE, seq, rows=2))
        made.append((DEVICE, seq, 2))
    world.log.append(0, encode_marker(Kind.OUT, shard=SHARD, table_number=2))
    for record in world.log.records(0):
        dedup.apply(record.offset, record.append_time_ms, try_decode_header(record.value)[0])
    world.log.append(1, readings_message(OTHER, 1, rows=2))
    world.log.append(
        1,
        encode_marker(
            Kind.IN, shard=SHARD, table_number=2, out_partition=0, out_offset=batches, state=dedup.shard_state(SHARD)
        ),
    )
    for seq in range(batches + 1, batches + after + 1):
        world.log.append(1, readings_message(DEVICE, seq, rows=2))
        made.append((DEVICE, seq, 2))
    world.log.append(1, readings_message(OTHER, 2, rows=2))
    return [*made, (OTHER, 1, 2), (OTHER, 2, 2)]


def test_partition_waits_at_in_marker_until_the_old_partition_is_written() -> None:
    world = World(partitions=2)
    made = _moved(world)

    async def scenario() -> None:
        await world.service.on_assigned([1])
        world.positions = {1: 0}
        await world.deliver()
        await until_async(
            lambda: bool(world.service._assignment.pending_handovers and world.lake.row_count("readings")), "the wait"
        )
        assert [row["device"] for row in world.lake.rows("readings")] == [OTHER] * 2
        assert world.service._build_status("")["moving"] == [
            f"partition 1 waits at 1 for shard {SHARD} of partition 0 up to 3"
        ]
        # Another worker advances partition 0 past the OUT marker.
        other = world.worker()
        await other.on_assigned([0])
        for record in world.log.records(0):
            await other.offer(ConsumedRecord(0, record.offset, record.append_time_ms, record.value))
        await other._run_micro_batch()
        await until_async(lambda: {1: 1} in world.sought, "the seek back to IN")
        await world.deliver()
        await until_async(lambda: world.written(made), "everything")
        other._thread._executor.shutdown()

    run(world, scenario)
    assert world.lake.identities() == expected_rows(made)
    seqs = [row["seq"] for row in world.lake.rows("readings") if row["device"] == DEVICE and row["row"] == 0]
    assert seqs == [1, 2, 3, 4, 5]


def test_out_and_in_markers_in_one_micro_batch_do_not_deadlock() -> None:
    world = World(partitions=2)
    made = _moved(world)

    async def scenario() -> None:
        await world.service.on_assigned([0, 1])
        world.positions = {0: 0, 1: 0}
        await world.deliver()
        await until_async(lambda: {1: 1} in world.sought, "the seek back to IN")
        await world.deliver()
        await until_async(lambda: world.written(made), "everything")

    run(world, scenario)
    assert world.lake.identities() == expected_rows(made)


def test_paused_partition_does_not_fill_the_buffer() -> None:
    buffer = RecordBuffer(10_000)
    buffer.reset({0: 0, 1: 0})
    for offset in range(5):
        buffer.offer(ConsumedRecord(1, offset, 0, b"x" * 100))
    buffer.pause(1, 2)
    assert buffer.bytes == 0
    assert buffer.offer(ConsumedRecord(1, 5, 0, b"y")) is OfferResult.HELD
    assert buffer.offer(ConsumedRecord(0, 0, 0, b"z")) is OfferResult.TAKEN
    assert buffer.resume(1) == 2
    assert buffer.offer(ConsumedRecord(1, 2, 0, b"x")) is OfferResult.TAKEN


def _head(dedup: PartitionDedup, topic_id: str, last_record_crc: int = 0) -> Link:
    return Link(
        job="", partition=0, origin_transaction=0, offset=dedup.next_offset, topic_id=topic_id,
        last_record_crc=last_record_crc,
        state=dedup.to_bytes(), transaction=1,
    )  # fmt: skip


def test_handover_completes_once_out_marker_is_consumed_or_deleted() -> None:
    log = MemoryLog(2)
    log.append(0, *[b"x"] * 12)
    waiting = PendingHandover(1, 0, SHARD, 2, 0, 10)
    heads: dict[int, Link] = {}
    handovers = HandoverTracker(heads.get, lambda: log)
    assert not handovers.is_complete(waiting, log.id)
    dedup = PartitionDedup(0, first_table(2).partitions)
    dedup.next_offset = 10
    heads[0] = _head(dedup, log.id)
    assert not handovers.is_complete(waiting, log.id)
    dedup.next_offset = 11
    heads[0] = _head(dedup, log.id, 1)
    assert not handovers.is_complete(waiting, log.id)
    heads[0] = _head(dedup, log.id, log.records(0)[10].crc32)
    assert not handovers.is_complete(waiting, "another topic")
    assert handovers.is_complete(waiting, log.id)
    handovers.clear_cache()
    dedup.next_offset = 4
    dedup._move(4, _header(Kind.OUT, 2), b"")
    heads[0] = _head(dedup, log.id, 1)
    assert not handovers.is_complete(waiting, log.id)
    heads[0] = _head(dedup, log.id, log.records(0)[3].crc32)
    assert handovers.is_complete(waiting, log.id)
    heads.clear()
    handovers.clear_cache()
    log.delete_before(0, 10)
    assert not handovers.is_complete(waiting, log.id)
    log.delete_before(0, 11)
    assert handovers.is_complete(waiting, log.id)


def test_shard_resumes_from_the_lakes_seqs_after_log_truncation() -> None:
    table = first_table(2).partitions
    name = next(f"dev-{n}" for n in range(100) if table[shard_of(f"dev-{n}")] == 0)
    old, new, shard = PartitionDedup(0, table), PartitionDedup(1, table), shard_of(name)
    state = old.shard_state(shard)
    for offset in range(3):
        old.apply(offset, 0, try_decode_header(readings_message(name, offset + 1))[0])
    old.apply(3, 0, parse_message_header(encode_marker(Kind.OUT, shard=shard, table_number=2)))
    marker = encode_marker(Kind.IN, shard=shard, table_number=2, out_partition=0, out_offset=0, state=state)
    log = MemoryLog(2)
    log.append(0, *[b"x"] * 4)
    handovers = HandoverTracker({0: _head(old, log.id, log.records(0)[3].crc32)}.get, lambda: log)
    partition = AssignedPartition(1, new, 0, log.id, 0)
    ready, waits = handovers.split({1: partition}, {1: [ConsumedRecord(1, 0, 0, marker)]})
    assert (len(ready[1]), waits) == (1, [])
    header, body = try_decode_header(marker)
    new.apply(0, 0, header, bytes(body))
    assert new.owns(name)
    assert new.acknowledged(name, epoch()) == 3


def _header(kind: Kind, number: int) -> Header:
    return parse_message_header(encode_marker(kind, shard=SHARD, table_number=number))


def test_only_in_markers_start_a_handover() -> None:
    assert parse_in_marker(ConsumedRecord(1, 0, 0, readings_message(DEVICE, 1, epoch_id=epoch()))) is None
    assert parse_in_marker(ConsumedRecord(1, 0, 0, encode_marker(Kind.OUT, shard=1, table_number=2))) is None
    assert parse_in_marker(ConsumedRecord(1, 0, 0, b"\xedG\0\0\5")) is None
    found = parse_in_marker(
        ConsumedRecord(1, 7, 0, encode_marker(Kind.IN, shard=1, table_number=2, out_partition=3, out_offset=9))
    )
    assert found == PendingHandover(1, 7, 1, 2, 3, 9)


def test_each_in_marker_uses_the_lakes_latest_state() -> None:
    table = first_table(2).partitions
    names = [f"dev-{n}" for n in range(100) if table[shard_of(f"dev-{n}")] == 0][:2]
    old, new, log, heads = PartitionDedup(0, table), PartitionDedup(1, table), MemoryLog(2), dict[int, Link]()
    states = {name: old.shard_state(shard_of(name)) for name in names}
    log.append(0, *[b"x"] * 12)
    handovers = HandoverTracker(heads.get, lambda: log)
    for number, name in enumerate(names):
        shard = shard_of(name)
        for seq in range(1, 4):
            old.apply(old.next_offset, 0, try_decode_header(readings_message(name, seq))[0])
        old.apply(old.next_offset, 0, parse_message_header(encode_marker(Kind.OUT, shard=shard, table_number=2)))
        head = _head(old, log.id, log.records(0)[old.next_offset - 1].crc32)
        heads[0] = replace(head, transaction=number + 1)
        marker = encode_marker(Kind.IN, shard=shard, table_number=2, out_partition=0, out_offset=0, state=states[name])
        record = ConsumedRecord(1, number, 0, marker)
        ready, waits = handovers.split({1: AssignedPartition(1, new, number, log.id, 0)}, {1: [record]})
        assert (len(ready[1]), waits) == (1, [])
        header, body = try_decode_header(marker)
        new.apply(number, 0, header, bytes(body))
        assert new.acknowledged(name, epoch()) == 3, name
