"""Test the plan that is committed with an offset, so that a chunk's batches get the same numbers after a crash."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from stream_jobs.kafka_client import NOTE_BYTES_MAX
from stream_jobs.mappings.collector import Batch, Collector
from stream_jobs.mappings.config import read_mappings
from stream_jobs.mappings.decode import Item
from stream_jobs.mappings.kafka_checkpoints import Plan, SharedEpoch, digest
from stream_jobs.mappings.pubacks import Taken

MAPPING = read_mappings(Path("m.toml"), '[[mappings]]\nname = "m"\npreset = "number"')[0]


def batches(*devices: str, value: float = 1.0) -> list[Batch]:
    """Return a batch with one reading for each name."""
    found = []
    for device in devices:
        collector = Collector(1)
        collector.add(MAPPING, Item(device, 1, False, {"v": value}, (), 10), Taken(0, 0))
        found += collector.take(everything=True)
    return found


def numbered(numbers: SharedEpoch, made: list[Batch]) -> list[tuple[str, int, int]]:
    """Number the batches, and return the (device, epoch, seq) of each."""
    for batch in made:
        numbers.number(batch, 0)
    return [(batch.device, batch.epoch, batch.seq) for batch in made]


def test_resumed_plan_gives_the_same_numbers() -> None:
    first = SharedEpoch(lambda: 1)
    first.begin(10**15)
    numbered(first, batches("a", "b", "a", "c"))
    made = batches("b", "a", "b")
    plan = Plan.of(7, 0, digest("log", made), first, made)
    wanted = numbered(first, made)
    assert [seq for _, _, seq in wanted] == [2, 3, 3]

    second, read = SharedEpoch(lambda: 2), Plan.read(plan.note())
    assert read == plan
    again = batches("b", "a", "b")
    assert read.digest == digest("log", again)
    read.resume(second, again)
    assert numbered(second, again) == wanted
    second.begin(10**15 + 10**6)
    assert numbered(second, batches("a"))[0][2] == 1


def test_digest_changes_with_the_batches_or_the_log() -> None:
    """Reusing the old numbers for different batches would lose rows."""
    known = digest("log", batches("a", "b"))
    assert known != digest("other", batches("a", "b"))
    assert known != digest("log", batches("a", "b", value=2.0))
    assert known != digest("log", batches("a"))


@pytest.mark.parametrize("note", ["", "by somebody", "AAAA", "é"])
def test_foreign_offset_metadata_is_not_a_plan(note: str) -> None:
    """A tool that resets the group's offsets may write any metadata."""
    assert Plan.read(note) is None


def test_largest_plan_fits_into_offset_metadata(seed: int) -> None:
    numbers = SharedEpoch(lambda: 1)
    names = [f"device-{number}" for number in range(1500)]
    numbers.begin(10**15)
    made = batches(*names)
    assert len(Plan.of(1 << 50, 1 << 60, 1 << 31, numbers, made).note()) < 200
    generator = random.Random(seed)
    numbers.resume(1 << 60, {name: generator.randrange(1 << 32) for name in names})
    assert len(Plan.of(1 << 50, 1 << 60, 1 << 31, numbers, made[:500]).note()) <= NOTE_BYTES_MAX
