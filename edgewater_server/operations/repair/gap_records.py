"""Choose the records that replace lost ones in a partition of `edgewater.batches`. This module does no I/O.

Deduplication accepts a batch only after its predecessor, so one lost batch would block the rest of its producer
session. The surviving records are therefore deduplicated once more. Where one of them, or a state that a bridge or a
worker has saved, shows that seqs are missing, a gap record takes a lost offset before it. Every reader then reaches
the same state with the code that it has always had.

If nothing shows that a session's last batches are lost, its device does so with its next hello.

Limits: next to lost records, a batch that was out of order can look like one whose predecessor is lost. A gap record
may then cover a surviving batch, which is listed in `skipped` like the lost ones.
"""

from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from heapq import merge
from itertools import pairwise, takewhile
from typing import NamedTuple

from edgewater import limits
from edgewater.protocol.dedup import Outcome, PartitionDedup
from edgewater.protocol.sharding import shard_of
from edgewater.protocol.wire import GapReason, Header, Kind, encode_marker, encode_skip, parse_message_header
from stream_jobs.checkpoints.restore import try_decode_header
from stream_jobs.kafka.client import LogRecord

PADDING = encode_marker(Kind.OUT, shard=0, table_number=1)
"""Fills the other lost offsets, since workers expect a record at each. Readers ignore a marker of the first table."""

_Session = tuple[str, int]


class _ResentBatch(NamedTuple):
    offset: int
    header: Header
    highest_seq: int
    """The highest seq of its session that precedes it."""


def plan_replacements(
    lost: Sequence[range],
    read_records: Callable[[], Iterable[LogRecord]],
    states: Sequence[PartitionDedup],
    other_states: Sequence[PartitionDedup],
) -> dict[int, bytes]:
    """Return the gap records and shard markers for the `lost` offsets of one partition, by offset.

    `read_records` returns the surviving records in order. `states` are the partition's saved deduplication states,
    oldest first, and `other_states` are those of the other partitions.
    """
    replacements = _GapPlanner(lost, states, other_states).plan(read_records)
    oldest = states[0]
    if lost[0].start >= oldest.next_offset:
        return replacements

    # Every reader has passed these records, but a new job, or a lake that is set back, reads them again.
    def read_older_records() -> Iterable[LogRecord]:
        return takewhile(lambda record: record.offset < oldest.next_offset, read_records())

    initial = _estimate_initial_state(oldest, read_older_records())
    return _GapPlanner(lost, [initial, oldest], ()).plan(read_older_records) | replacements


def _estimate_initial_state(later: PartitionDedup, records: Iterable[LogRecord]) -> PartitionDedup:
    """Return `later` with each session set back to just before its first batch in `records`."""
    initial = PartitionDedup.from_bytes(later.to_bytes())
    initial.next_offset = 0
    unseen = initial.epochs()
    for record in records:
        header, _ = try_decode_header(record.value)
        if header is not None and header.kind is Kind.BATCH and (header.device, header.epoch) in unseen:
            unseen.pop((header.device, header.epoch)).acknowledged = header.seq_first - 1
    return initial


class _GapPlanner:
    """Plans the replacements for the lost offsets that follow the first of `states`."""

    def __init__(
        self, lost: Sequence[range], states: Sequence[PartitionDedup], other_states: Sequence[PartitionDedup]
    ) -> None:
        self._dedup = PartitionDedup.from_bytes(states[0].to_bytes())
        self._states = states
        self._other_states = other_states
        self._free = [offset for offsets in lost for offset in offsets if offset >= self._dedup.next_offset]
        self._replacements: dict[int, bytes] = {}
        self._accepted_at: dict[_Session, int] = {}
        self._moved_at: dict[int, int] = {}
        self._resent: defaultdict[_Session, list[_ResentBatch]] = defaultdict(list)
        self._highest_seqs: dict[_Session, int] = {}
        self._later_states = deque(states[1:])
        self._markers: set[tuple[Kind, int, int]] = set()

    def plan(self, read_records: Callable[[], Iterable[LogRecord]]) -> dict[int, bytes]:
        self._index_records(read_records())
        self._replace_out_markers()
        self._replace_in_markers()

        markers = [LogRecord(offset, 0, None, value) for offset, value in sorted(self._replacements.items())]
        later_states = self._later_states
        for record in merge(read_records(), markers):
            while later_states and later_states[0].next_offset <= record.offset:
                self._catch_up(later_states.popleft())
            if record.offset >= self._states[0].next_offset:
                self._replay(record)
        for state in later_states:
            self._catch_up(state)
        return self._replacements

    def _index_records(self, records: Iterable[LogRecord]) -> None:
        """Note the markers that have survived, and the batches that follow a higher seq of their session."""
        highest_seqs = self._highest_seqs
        for record in records:
            header, _ = try_decode_header(record.value)
            if header is None or header.kind is Kind.CLOSE:
                continue
            session = header.device, header.epoch
            if header.kind in (Kind.OUT, Kind.IN):
                self._markers.add((header.kind, header.shard, header.table_number))
            elif header.seq_first <= highest_seqs.get(session, 0):
                self._resent[session].append(_ResentBatch(record.offset, header, highest_seqs[session]))
            else:
                highest_seqs[session] = header.seq_last

    def _replace_out_markers(self) -> None:
        for state in self._states:
            for shard in range(limits.SHARDS):
                offset = state.out_offset(shard)
                marker = encode_marker(Kind.OUT, shard=shard, table_number=state.table_number(shard))
                self._place(marker, range(offset, offset + 1))

    def _replace_in_markers(self) -> None:
        for before, after in pairwise(self._states):
            for shard in filter(after.owns_shard, range(limits.SHARDS)):
                number = after.table_number(shard)
                if number == before.table_number(shard) or (Kind.IN, shard, number) in self._markers:
                    continue
                # The old partition keeps the shard's state as of its OUT marker.
                old = next((state for state in self._other_states if state.table_number(shard) == number), None)
                if old is not None:
                    marker = encode_marker(
                        Kind.IN,
                        shard=shard,
                        table_number=number,
                        out_partition=old.partition,
                        out_offset=max(0, old.out_offset(shard)),
                        state=old.shard_state(shard),
                    )
                    self._place(marker, range(before.next_offset, after.next_offset))

    def _replay(self, record: LogRecord) -> None:
        header, body = try_decode_header(record.value)
        if header is None:
            return
        session = header.device, header.epoch
        if header.kind is Kind.CLOSE:
            self._skip_up_to(session, header.seq_last, record.offset, header.from_file)
        elif header.device and not self._is_out_of_order(header, record.offset):
            self._skip_up_to(session, header.seq_first - 1, record.offset, header.from_file)

        verdict = self._dedup.apply(self._dedup.next_offset, record.append_time_ms, header, bytes(body))
        if verdict.outcome is Outcome.ACCEPTED:
            self._accepted_at[session] = record.offset
        elif verdict.outcome is Outcome.MOVED:
            self._moved_at[header.shard] = record.offset

    def _is_out_of_order(self, header: Header, offset: int) -> bool:
        """Return True if the batch came too early to count, or if it comes again after its predecessors."""
        session = header.device, header.epoch
        acknowledged = self._dedup.acknowledged(*session)
        if header.seq_first <= acknowledged + 1:
            return False
        next_state = self._later_states[0] if self._later_states else None
        if next_state is not None and next_state.acknowledged(*session) < header.seq_first:
            return True

        resent = [batch for batch in self._resent[session] if batch.offset > offset]
        if next_state is not None:
            resent = [batch for batch in resent if batch.offset < next_state.next_offset]
        first = next((batch for batch in resent if acknowledged < batch.header.seq_last < header.seq_first), None)
        if first is None:
            return False
        if bisect_left(self._free, self._accepted_at.get(session, 0)) == bisect_left(self._free, offset):
            return True  # Nothing was lost since the session's previous batch.
        if next_state is None and first.highest_seq == self._highest_seqs[session]:
            return True  # The log ends while the device is sending again.

        reached = first.header.seq_first - 1
        for batch in resent:
            if batch.highest_seq == first.highest_seq and batch.header.seq_first <= reached + 1:
                reached = max(reached, batch.header.seq_last)
        return reached >= first.highest_seq

    def _catch_up(self, state: PartitionDedup) -> None:
        for session, epoch_state in state.epochs().items():
            self._skip_up_to(session, epoch_state.acknowledged, state.next_offset, epoch_state.from_file)

    def _skip_up_to(self, session: _Session, seq_last: int, before_offset: int, from_file: bool) -> None:
        """Add a gap record before `before_offset` if the session has not reached `seq_last` and never would."""
        device, epoch = session
        acknowledged = self._dedup.acknowledged(device, epoch)
        if seq_last <= acknowledged or not self._dedup.owns(device):
            return
        if self._dedup.is_expired(device, epoch, from_file=from_file):
            return

        earliest = max(self._accepted_at.get(session, 0), self._moved_at.get(shard_of(device), 0))
        message = _encode_gap(session, acknowledged + 1, seq_last, from_file)
        offset = self._place(message, range(earliest, before_offset))
        if offset is None and self._states[-1].acknowledged(device, epoch) >= seq_last:
            # The batches that were accepted since the damage are late duplicates of some of the lost ones. The gap
            # record has to precede them, so it covers them too. Readers count only the seqs that are new to them.
            message = _encode_gap(session, 1, seq_last, from_file)
            if index := bisect_left(self._free, before_offset):
                offset = self._place(message, range(self._free[index - 1], before_offset))

        if offset is not None:
            self._dedup.apply(self._dedup.next_offset, 0, parse_message_header(message))
            self._accepted_at[session] = offset

    def _place(self, message: bytes, allowed: range) -> int | None:
        """Put `message` at the first free offset that is allowed, and return that offset if there is one."""
        index = bisect_left(self._free, allowed.start)
        if index == len(self._free) or self._free[index] not in allowed:
            return None
        offset = self._free.pop(index)
        self._replacements[offset] = message
        return offset


def _encode_gap(session: _Session, seq_first: int, seq_last: int, from_file: bool) -> bytes:
    device, epoch = session
    return encode_skip(
        device=device,
        epoch=epoch,
        seq_first=seq_first,
        seq_last=seq_last,
        reason=GapReason.DAMAGED,
        from_file=from_file,
    )
