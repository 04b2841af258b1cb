"""After a repair, deduplication must accept every surviving batch that it accepted before, and list the others."""

import random
from collections.abc import Sequence

import pytest

from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import Kind, decode_header, encode_batch, encode_marker
from edgewater_server.operations.repair.gap_records import PADDING, plan_replacements
from stream_jobs.kafka.client import LogRecord

Seqs = set[tuple[str, int]]


def batch(device: str, seq: int) -> bytes:
    return encode_batch(b"", device=device, epoch=1, seq=seq, rows=1, stream="readings")


def deduplicate(log: Sequence[bytes], partition: int = 0) -> tuple[PartitionDedup, Seqs, Seqs]:
    """Return the final state, the accepted batches and the skipped ones. At first, partition 0 owns all shards."""
    dedup = PartitionDedup(partition, [0] * 256)
    seqs: dict[Kind, Seqs] = {Kind.BATCH: set(), Kind.SKIP: set()}
    for offset, value in enumerate(log):
        header, body = decode_header(value)
        verdict = dedup.apply(offset, 1, header, bytes(body))
        if verdict.outcome is Outcome.ACCEPTED:
            seqs[header.kind] |= {(header.device, seq) for seq in range(verdict.seq_first, verdict.seq_last + 1)}
    return dedup, seqs[Kind.BATCH], seqs[Kind.SKIP]


def repair(
    log: list[bytes], lost: set[int], saved_at: list[int], partition: int = 0, others: Sequence[PartitionDedup] = ()
) -> list[bytes]:
    states = [deduplicate(log[:offset], partition)[0] for offset in saved_at]
    records = [LogRecord(offset, 1, None, value) for offset, value in enumerate(log) if offset not in lost]
    ranges = [range(offset, offset + 1) for offset in sorted(lost)]
    replacements = plan_replacements(ranges, lambda: records, states, others)
    return [replacements.get(offset, PADDING) if offset in lost else value for offset, value in enumerate(log)]


def make_history(generator: random.Random, steps: list[int]) -> tuple[list[bytes], dict[tuple[str, int], int]]:
    """Return a log whose seqs sometimes take one of `steps`, and the offset at which each batch counts."""
    log: list[bytes] = []
    offsets = {}
    last_seqs = dict.fromkeys("abcd", 0)
    for _ in range(40):
        device = generator.choice("abcd")
        seq = max(1, last_seqs[device] + generator.choice([1] * 8 + steps))
        if seq == last_seqs[device] + 1:
            last_seqs[device] = seq
            offsets[device, seq] = len(log)
        log.append(batch(device, seq))
    return log, offsets


@pytest.mark.parametrize("steps", [[], [0, 0], [0, -1, 2]], ids=["in order", "duplicates", "out of order"])
def test_any_loss_keeps_the_surviving_batches_and_the_saved_state(seed: int, steps: list[int]) -> None:
    for number in range(seed, seed + 150):
        generator = random.Random(number)
        log, offsets = make_history(generator, steps)
        lost = set()
        for start in generator.sample(range(36), generator.randint(1, 3)):
            lost.update(range(start, start + generator.randint(1, 5)))

        state, accepted, skipped = deduplicate(repair(log, lost, [0, generator.randrange(40), 40]))

        assert accepted | skipped >= offsets.keys(), number
        if 2 not in steps:  # See the limits in the module's docstring.
            assert accepted >= {key for key, offset in offsets.items() if offset not in lost}, number
            assert state.to_bytes() == deduplicate(log)[0].to_bytes(), number


@pytest.mark.parametrize("saved_at", [0, 4, 8])
def test_gap_is_recorded_wherever_the_only_saved_state_lies(saved_at: int) -> None:
    log = [batch(device, seq) for seq in (1, 2, 3, 4) for device in "ab"]

    _, accepted, skipped = deduplicate(repair(log, {2, 3, 4}, [saved_at]))
    assert skipped == {("a", 2), ("b", 2), ("a", 3)}
    assert len(accepted) == 5


def test_batch_that_is_sent_again_is_not_skipped() -> None:
    log = [batch("a", 1), batch("b", 1), batch("a", 3), batch("a", 2), batch("a", 3)]

    _, accepted, skipped = deduplicate(repair(log, {1}, [0]))
    assert (accepted, skipped) == ({("a", 1), ("a", 2), ("a", 3)}, set())


def test_lost_markers_of_a_moved_shard_are_written_again() -> None:
    shard = shard_of("a")
    old_log = [batch("a", 1), encode_marker(Kind.OUT, shard=shard, table_number=2), batch("a", 2)]
    old = deduplicate(old_log)[0]
    marker = encode_marker(Kind.IN, shard=shard, table_number=2, out_offset=1, state=old.shard_state(shard))
    new_log = [marker, batch("a", 2), batch("a", 3)]

    assert repair(old_log, {1}, [0, 3]) == old_log
    _, accepted, skipped = deduplicate(repair(new_log, {0, 1}, [0, 3], 1, [old]), 1)
    assert (accepted, skipped) == ({("a", 3)}, {("a", 2)})
