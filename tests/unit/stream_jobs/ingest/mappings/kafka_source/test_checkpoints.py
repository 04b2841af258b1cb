"""Test the plan that is committed with an offset, so that a chunk's batches get the same numbers after a crash."""

import random
from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.decoding.decode import DecodedItem
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.kafka_source.checkpoints import ChunkPlan, SingleSessionNumbering, compute_chunk_digest
from stream_jobs.ingest.mappings.writing.collector import BatchCollector
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch, PendingMessage
from stream_jobs.kafka.client import OFFSET_METADATA_BYTES_MAX

MAPPING = parse_mappings(Path("m.toml"), '[[mappings]]\nname = "m"\npreset = "number"')[0]


def batches(*devices: str, value: float = 1.0) -> list[MappedBatch]:
    """Return a batch with one reading for each name."""
    found = []
    for device in devices:
        collector = BatchCollector(1)
        collector.add(MAPPING, DecodedItem(device, 1, False, {"v": value}, (), 10), PendingMessage())
        found += collector.take_batches(everything=True)
    return found


def numbered(numbers: SingleSessionNumbering, made: list[MappedBatch]) -> list[tuple[str, int, int]]:
    """Number the batches, and return the (device, epoch, seq) of each."""
    for batch in made:
        numbers.assign_seq(batch, 0)
    return [(batch.device, batch.epoch, batch.seq) for batch in made]


def test_resumed_plan_gives_the_same_numbers() -> None:
    first = SingleSessionNumbering(lambda: 1)
    first.start_session(10**15)
    numbered(first, batches("a", "b", "a", "c"))
    made = batches("b", "a", "b")
    plan = ChunkPlan.for_batches(7, 0, compute_chunk_digest("log", made), first, made)
    wanted = numbered(first, made)
    assert [seq for _, _, seq in wanted] == [2, 3, 3]

    second, read = SingleSessionNumbering(lambda: 2), ChunkPlan.from_metadata(plan.to_metadata())
    assert read == plan
    again = batches("b", "a", "b")
    assert read.digest == compute_chunk_digest("log", again)
    read.resume(second, again)
    assert numbered(second, again) == wanted
    second.start_session(10**15 + 10**6)
    assert numbered(second, batches("a"))[0][2] == 1


def test_digest_changes_with_the_batches_or_the_log() -> None:
    """Reusing the old numbers for different batches would lose rows."""
    known = compute_chunk_digest("log", batches("a", "b"))
    assert known != compute_chunk_digest("other", batches("a", "b"))
    assert known != compute_chunk_digest("log", batches("a", "b", value=2.0))
    assert known != compute_chunk_digest("log", batches("a"))


@pytest.mark.parametrize("note", ["", "by somebody", "AAAA", "é"])
def test_foreign_offset_metadata_is_not_a_plan(note: str) -> None:
    """A tool that resets the group's offsets may write any metadata."""
    assert ChunkPlan.from_metadata(note) is None


def test_largest_plan_fits_into_offset_metadata(seed: int) -> None:
    numbers = SingleSessionNumbering(lambda: 1)
    names = [f"device-{number}" for number in range(1500)]
    numbers.start_session(10**15)
    made = batches(*names)
    assert len(ChunkPlan.for_batches(1 << 50, 1 << 60, 1 << 31, numbers, made).to_metadata()) < 200
    generator = random.Random(seed)
    numbers.resume(1 << 60, {name: generator.randrange(1 << 32) for name in names})
    assert (
        len(ChunkPlan.for_batches(1 << 50, 1 << 60, 1 << 31, numbers, made[:500]).to_metadata())
        <= OFFSET_METADATA_BYTES_MAX
    )
