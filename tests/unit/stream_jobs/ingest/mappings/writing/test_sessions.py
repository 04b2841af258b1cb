"""Test the mapping's shared producer sessions, and how a worker handles their multi-device batches."""

import random
from pathlib import Path

import pyarrow as pa
import pytest

from edgewater import limits
from edgewater.errors import DecodeError
from edgewater.protocol.columns import dictionary_column, float_column, timestamp_column
from edgewater.protocol.dedup import PartitionDedup
from edgewater.protocol.shard_tables import ShardTable, first_table
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import decode_columns, decode_header, encode_batch, encode_columns
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.writing.collector import BatchCollector
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from stream_jobs.ingest.mappings.writing.sessions import SharedProducerNames
from stream_jobs.ingest.mappings.writing.shard_placement import compute_placements
from stream_jobs.jobs.arrow_columns import DecodedBatch, build_arrow_table, build_batch
from stream_jobs.jobs.default_job import job as default_job
from stream_jobs.jobs.job import Job
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.micro_batch import PhaseTimer, process_micro_batch
from tests.support.fakes.worker_fakes import ALL_MINE, epoch, readings_message

READINGS = {"ts": "timestamp", "name": "dictionary", "value": "float64"}
DEVICES = [f"sensor-{number}" for number in range(300)]


def moved(table: ShardTable, shards: set[int]) -> ShardTable:
    """Return the next shard table, which moves these shards to partition 0."""
    owners = [0 if shard in shards else owner for shard, owner in enumerate(table.partitions)]
    return ShardTable(1, table.number + 1, tuple(owners))


def test_each_partition_has_one_producer_name_that_hashes_to_it() -> None:
    first = first_table(4)
    sessions = SharedProducerNames("mapping")
    before_connection = sessions.name_for_device("sensor-1")
    second = moved(first, {shard_of(name) for name in ("sensor-1", before_connection)})
    for tables in ([first], [first, second]):
        where = compute_placements(tables)
        sessions.set_placements(where)
        found = {device: sessions.name_for_device(device) for device in DEVICES}
        assert len(set(found.values())) == 4
        for device, session in found.items():
            assert where[shard_of(session)].partition == where[shard_of(device)].partition
            assert where[shard_of(session)].number == 1, "a shard that has just moved would be waited for"


def shared(values: dict[str, float], *, seq: int = 1, device: str = "mapping.m.0", column: str = "device") -> bytes:
    """Return a multi-device message with one reading for each device."""
    body = encode_columns(
        [
            timestamp_column("ts", [1_790_000_000_000_000] * len(values)),
            dictionary_column("name", [0] * len(values), ("t",)),
            float_column("value", list(values.values())),
            dictionary_column(column, list(range(len(values))), tuple(values)),
        ]
    )
    return encode_batch(body, device=device, epoch=epoch(), seq=seq, rows=len(values), stream="readings", shared=True)


def test_rows_keep_their_devices_when_shared_and_single_batches_are_combined() -> None:
    batches: list[DecodedBatch] = []
    for message in (shared({"a": 1.0, "b": 2.0}), readings_message("c", 1, rows=2)):
        header, body = decode_header(message)
        batches.append(build_batch(header, decode_columns(header, body), 1))
    table = build_arrow_table(batches, READINGS)
    table.validate(full=True)
    assert table["device"].to_pylist() == ["a", "b", "c", "c"]
    assert table["row"].to_pylist() == [0, 1, 0, 1]


def test_shared_batch_without_a_device_column_is_rejected() -> None:
    header, body = decode_header(shared({"a": 1.0}, column="other"))
    with pytest.raises(DecodeError, match="does not say whose"):
        build_batch(header, decode_columns(header, body), 1)


def test_step_failing_for_one_device_dead_letters_only_its_rows() -> None:
    job = Job("careful")

    @job.step(stream="readings", table="halves")
    def halves(rows: pa.Table) -> pa.Table:
        if "bad" in rows["device"].to_pylist():
            raise ValueError("no such machine")
        return rows

    message = shared({"a": 1.0, "bad": 2.0, "c": 3.0})
    result = process_micro_batch(
        job, {0: PartitionDedup(0, ALL_MINE)}, {0: [ConsumedRecord(0, 0, 1, message)]}, PhaseTimer()
    )
    assert sorted(result.appends["halves"]["device"].to_pylist()) == ["a", "c"]
    letters = result.appends["dead_letters"].to_pylist()
    assert [(letter["device"], letter["job"]) for letter in letters] == [("bad", "careful")]
    header, body = decode_header(letters[0]["payload"])
    assert (header.device, header.rows) == ("bad", 1)
    assert [column.name for column in decode_columns(header, body)] == ["ts", "name", "value"]
    assert (result.rows, result.failures["halves"][0]) == (2, 1)


def test_default_job_writes_shared_batches_to_readings() -> None:
    message = shared({"a": 1.0, "b": 2.0})
    result = process_micro_batch(
        default_job, {0: PartitionDedup(0, ALL_MINE)}, {0: [ConsumedRecord(0, 0, 1, message)]}, PhaseTimer()
    )
    assert result.appends["readings"]["device"].to_pylist() == ["a", "b"]
    assert result.rows == 2


def test_long_device_names_count_towards_the_batch_size() -> None:
    mapping = parse_mappings(Path("m.toml"), '[[mappings]]\nname = "m"\npreset = "number"')[0]
    collector = BatchCollector(60_000, lambda _device: "mapping.m.0")
    names = random.Random(1)
    for number in range(20_000):
        device = f"{names.getrandbits(480):0120x}"
        collector.add(mapping, DecodedItem(device, number, False, {"t": 1.0}, (), 21), PendingMessage())
    batches = collector.take_batches(everything=True)
    assert len(batches) > 1
    for seq, batch in enumerate(batches, 1):
        batch.epoch, batch.seq = epoch(), seq
        assert len(batch.encode_message()) < limits.BATCH_BYTES_MAX
    assert sum(batch.rows for batch in batches) == 20_000
    assert collector.bytes == 0
