"""The `messages` table of the spool (the device's on-disk queue), and the running totals of the messages' sizes.

A message is a batch, or a gap record that stands for batches that were lost. Messages are ordered by epoch, which is
the id of their producer session, and then by seq, which is a batch's sequence number in that session.

Every method runs inside the caller's transaction. Changes to the totals are collected in a `PendingChanges`, which the
caller applies after the commit.

Guarantees: a message is replaced only by a gap record that covers exactly its seqs, or by a rewritten version before it
has ever been sent.

Limits: a statement touches at most the slice that the caller names. A merged gap record lists at most SKIP_LISTED_MAX
seqs.
"""

from __future__ import annotations

import sqlite3
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field, fields

from edgewater.protocol import wire
from edgewater.protocol.wire import GapReason, Kind, SkippedBatch

from .gaps import merge_gap_lists

OVERHEAD_BYTES = 96
"""The space that a message needs beyond its own bytes: its row, its index entry and its share of partly filled pages.
"""
SKIP_LISTED_MAX = 512
"""Gap records must stay small, because each append to a full spool rewrites one."""

_SUMS = """
    SELECT coalesce(sum(length(message) + 96), 0),
           coalesce(sum(CASE kind WHEN 1 THEN 0 ELSE length(message) + 96 END), 0),
           coalesce(sum(kind = 1), 0), coalesce(sum(CASE kind WHEN 1 THEN rows ELSE 0 END), 0) FROM messages
"""
assert f"+ {OVERHEAD_BYTES})" in _SUMS
_WITHIN = "epoch = ? AND seq_first BETWEEN ? AND ? AND seq_last <= ?"
_SUMS_WITHIN = f"{_SUMS} WHERE {_WITHIN}"
_DELETE_WITHIN = f"DELETE FROM messages WHERE {_WITHIN}"  # noqa: S608 - a constant
_INSERT = """
    INSERT INTO messages (epoch, seq_first, seq_last, kind, stream, rows, crc32, message)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?)
"""
_EXTENTS_BY_ROW = "SELECT epoch, count(*), max(seq_last) FROM messages NOT INDEXED GROUP BY epoch"
_EXTENTS_BY_ENTRY = """
    SELECT epoch, count(*), max(seq_first) FROM messages INDEXED BY messages_in_order GROUP BY epoch
"""
_FIRST_BATCH = """
    SELECT id, seq_first FROM messages WHERE epoch = ? AND seq_first > ? AND kind = 1 ORDER BY seq_first LIMIT 1
"""
_FIRST_LARGE_BATCH = """
    SELECT id, seq_first FROM messages WHERE epoch = ? AND seq_first > ? AND kind = 1 AND length(message) >= rows * ?
    ORDER BY seq_first LIMIT 1
"""
_SIZES_AFTER = "SELECT length(message) FROM messages WHERE epoch = ? AND seq_first > ? AND kind = 1"
_BATCHES_FROM = """
    SELECT seq_first, stream, rows, length(message) FROM messages
    WHERE epoch = ? AND seq_first >= ? AND kind = 1 ORDER BY seq_first LIMIT ?
"""
_SKIP_BEFORE = """
    SELECT seq_first, message, crc32 FROM (
        SELECT seq_first, seq_last, kind, message, crc32 FROM messages
        WHERE epoch = :epoch AND seq_first <= :seq ORDER BY seq_first DESC LIMIT 1
    ) WHERE seq_last = :seq AND kind = 2
"""
"""Finds the gap record that ends at a seq.

It searches by `seq_first`, because `seq_last` has no index and a full spool runs this for every dropped batch.
"""
_NEIGHBOURING_SKIPS = """
    SELECT a.seq_first, b.seq_last FROM messages a
    JOIN messages b ON b.epoch = a.epoch AND b.seq_first = a.seq_last + 1 AND b.kind = 2
    WHERE a.epoch = ? AND a.seq_first <= ? AND a.kind = 2 ORDER BY a.seq_first LIMIT 1
"""
_AT_OR_BEFORE = """
    SELECT epoch, seq_first, seq_last, kind, stream, rows, crc32, message FROM messages
    WHERE epoch = ? AND seq_first <= ? ORDER BY seq_first DESC LIMIT 1
"""
_SLICE_END = """
    SELECT max(seq_last) FROM (
        SELECT seq_last FROM messages WHERE epoch = ? AND seq_last <= ? ORDER BY seq_first LIMIT ?
    )
"""


@dataclass(frozen=True, slots=True)
class SpooledMessage:
    """A batch or gap record in wire format, ready to send. `rows` is 0 for a gap record."""

    epoch: int
    seq_first: int
    seq_last: int
    rows: int
    message: bytes


@dataclass(frozen=True, slots=True)
class MessageRow:
    """A row of the table. It may be corrupt, so check `is_intact` before trusting it."""

    epoch: int
    seq_first: int
    seq_last: int
    kind: int
    stream: str
    rows: int
    crc32: int
    message: bytes

    @property
    def is_intact(self) -> bool:
        """Whether the message has the right checksum, and its header matches the row's epoch and seqs."""
        if zlib.crc32(self.message) != self.crc32:
            return False
        header = wire.parse_message_header(self.message)
        return (header.epoch, header.seq_first, header.seq_last) == (self.epoch, self.seq_first, self.seq_last)

    @property
    def expected_seq_last(self) -> int:
        """The correct `seq_last` of this row.

        A batch covers one seq, and an intact gap record's header has its range.
        """
        if self.kind == Kind.BATCH.value:
            return self.seq_first
        if zlib.crc32(self.message) != self.crc32:
            return self.seq_last
        return wire.parse_message_header(self.message).seq_last

    @property
    def as_spooled_message(self) -> SpooledMessage:
        rows = self.rows if self.kind == Kind.BATCH.value else 0
        return SpooledMessage(self.epoch, self.seq_first, self.seq_last, rows, self.message)

    @property
    def gap_entries(self) -> list[SkippedBatch]:
        """The entries for a gap record that replaces this row: a batch's stream and row count, or nothing."""
        return [SkippedBatch(self.seq_first, self.stream, self.rows)] if self.kind == Kind.BATCH.value else []


@dataclass(slots=True)
class SpoolCounters:
    """Counts of batches and rows since the process started.

    The rows of a corrupt batch may be unknown and uncounted.
    """

    accepted_batches: int = 0
    accepted_rows: int = 0
    trimmed_batches: int = 0
    trimmed_rows: int = 0
    dropped_batches: int = 0
    dropped_rows: int = 0
    damaged_batches: int = 0
    damaged_rows: int = 0

    def add(self, other: SpoolCounters) -> None:
        for counter in fields(self):
            setattr(self, counter.name, getattr(self, counter.name) + getattr(other, counter.name))


@dataclass(slots=True)
class SpoolTotals:
    """The size of all messages (including OVERHEAD_BYTES each), the gap records' share of it, and the number of
    batches.
    """

    bytes: int = 0
    gap_bytes: int = 0
    batches: int = 0

    def add(self, other: SpoolTotals) -> None:
        self.bytes += other.bytes
        self.gap_bytes += other.gap_bytes
        self.batches += other.batches


@dataclass(slots=True)
class PendingChanges:
    """The changes that an uncommitted transaction makes to the totals and counters."""

    totals: SpoolTotals = field(default_factory=SpoolTotals)
    counts: SpoolCounters = field(default_factory=SpoolCounters)


class MessageTable:
    """The `messages` table of an open database."""

    def __init__(
        self, database: sqlite3.Connection, device: str, *, ledger: bool = False, from_file: bool = False
    ) -> None:
        """With `ledger`, every accepted batch is also written to the `ledger` table, which is never trimmed."""
        self._execute = database.execute
        self._device = device
        self._ledger = ledger
        self._from_file = from_file
        self.totals = SpoolTotals()
        self.counts = SpoolCounters()

    def load_totals(self) -> None:
        """Compute the totals from the whole table. Call this when the file is opened."""
        size, gap_size, batches, _ = self._execute(_SUMS).fetchone()
        self.totals = SpoolTotals(size, gap_size, batches)

    def apply_committed(self, change: PendingChanges) -> None:
        """Apply the changes of a transaction that has been committed."""
        self.totals.add(change.totals)
        self.counts.add(change.counts)

    def read_last_seqs(self) -> tuple[dict[int, int], bool]:
        """Return the last seq of each epoch that has messages, and whether the table and its index agree on the counts.

        Both are read, because a corrupt page may hide rows from one of them.
        """
        rows = {epoch: (count, last) for epoch, count, last in self._execute(_EXTENTS_BY_ROW)}
        entries = {epoch: (count, last) for epoch, count, last in self._execute(_EXTENTS_BY_ENTRY)}

        last_seqs = {}
        for epoch in {*rows, *entries}:
            if not isinstance(epoch, int):  # A flipped bit can turn the epoch into NULL, text or a float.
                continue
            _, last_in_table = rows.get(epoch, (0, 0))
            _, last_in_index = entries.get(epoch, (0, 0))
            last_seqs[epoch] = max(last_in_table, last_in_index)

        row_counts = {epoch: count for epoch, (count, _) in rows.items()}
        entry_counts = {epoch: count for epoch, (count, _) in entries.items()}
        return last_seqs, row_counts == entry_counts

    def rebuild_index(self) -> None:
        """Rebuild the index from the table, and delete the rows whose epoch is corrupt."""
        self._execute("REINDEX messages_in_order")
        self._execute("DELETE FROM messages WHERE typeof(epoch) != 'integer'")

    def insert(self, stored: MessageRow, change: PendingChanges) -> None:
        values = (
            stored.epoch,
            stored.seq_first,
            stored.seq_last,
            stored.kind,
            stored.stream,
            stored.rows,
            stored.crc32,
            stored.message,
        )
        self._execute(_INSERT, values)

        size = len(stored.message) + OVERHEAD_BYTES
        if stored.kind != Kind.BATCH.value:
            change.totals.add(SpoolTotals(bytes=size, gap_bytes=size))
            return

        change.totals.add(SpoolTotals(bytes=size, batches=1))
        if self._ledger:
            self.add_to_ledger(stored)

    def add_to_ledger(self, stored: MessageRow) -> None:
        """Copy a batch to the ledger, which has it already if it was sent before it was saved."""
        self._execute("INSERT OR IGNORE INTO ledger VALUES (?, ?, ?)", (stored.epoch, stored.seq_first, stored.message))

    def delete(self, epoch: int, first: int, last: int, change: PendingChanges) -> tuple[int, int]:
        """Delete the messages within these seqs, and return the number of batches and of rows that they contained."""
        within = (epoch, first, last, last)
        size, gap_size, batches, rows = self._execute(_SUMS_WITHIN, within).fetchone()
        self._execute(_DELETE_WITHIN, within)
        change.totals.add(SpoolTotals(-size, -gap_size, -batches))
        return batches, rows

    def update_message(self, stored: MessageRow, message: bytes, rows: int, change: PendingChanges) -> None:
        """Replace the message of the row `stored` with `message`, which has `rows` rows."""
        self._free_pages(stored)
        values = (message, zlib.crc32(message), rows, stored.epoch, stored.seq_first)
        self._execute("UPDATE messages SET message = ?, crc32 = ?, rows = ? WHERE epoch = ? AND seq_first = ?", values)
        change.totals.add(SpoolTotals(len(message) - len(stored.message)))
        if self._ledger:
            self._execute(
                "UPDATE ledger SET message = ? WHERE epoch = ? AND seq = ?", (message, stored.epoch, stored.seq_first)
            )

    def _free_pages(self, stored: MessageRow) -> None:
        """Empty a message before it is replaced. SQLite would take the new pages first, which a full disk prevents."""
        position = (stored.epoch, stored.seq_first)
        self._execute("UPDATE messages SET message = x'' WHERE epoch = ? AND seq_first = ?", position)

    def renumber(self, epoch: int, new_epoch: int) -> None:
        """Move all messages of `epoch`, none of which has ever been sent, to `new_epoch`."""
        seq = 0
        while (next_seq := self.next_seq(epoch, seq)) is not None:
            seq = next_seq
            stored = self.find_covering(epoch, seq)
            assert stored is not None, "it was found in this transaction"

            # A corrupt message is left as it is, and is detected when it is read.
            message, crc32 = stored.message, stored.crc32
            if stored.is_intact:
                message = wire.replace_epoch(message, new_epoch)
                crc32 = zlib.crc32(message)
            self._free_pages(stored)
            values = (new_epoch, message, crc32, epoch, seq)
            self._execute(
                "UPDATE messages SET epoch = ?, message = ?, crc32 = ? WHERE epoch = ? AND seq_first = ?", values
            )

        if self._ledger:
            for seq, message in self._execute("SELECT seq, message FROM ledger WHERE epoch = ?", (epoch,)).fetchall():
                self._execute(
                    "UPDATE ledger SET epoch = ?, message = ? WHERE epoch = ? AND seq = ?",
                    (new_epoch, wire.replace_epoch(message, new_epoch), epoch, seq),
                )

    def sum_message_bytes(self, epoch: int) -> int:
        """Return the total size of the messages of `epoch`, without overhead."""
        (size,) = self._execute("SELECT sum(length(message)) FROM messages WHERE epoch = ?", (epoch,)).fetchone()
        return int(size or 0)

    def repair_seq_last(self, stored: MessageRow) -> None:
        """Repair a corrupt `seq_last`, which would make the row cover the messages after it."""
        values = (stored.expected_seq_last, stored.epoch, stored.seq_first)
        self._execute("UPDATE messages SET seq_last = ? WHERE epoch = ? AND seq_first = ?", values)

    def find_first_batch(self, epoch: int, after: int) -> tuple[int, int] | None:
        """Return the row id (which orders by age) and the seq of the first batch of `epoch` above `after`, or None."""
        row: tuple[int, int] | None = self._execute(_FIRST_BATCH, (epoch, after)).fetchone()
        return row

    def find_first_large_batch(self, epoch: int, after: int, row_bytes_min: int) -> tuple[int, int] | None:
        """Like `find_first_batch`, for the batches whose average row takes at least `row_bytes_min`."""
        row: tuple[int, int] | None = self._execute(_FIRST_LARGE_BATCH, (epoch, after, row_bytes_min)).fetchone()
        return row

    def count_droppable_bytes(self, epoch: int, after: int, enough: int) -> int:
        """Return the size of the batches of `epoch` above seq `after`. Stop counting once it reaches `enough`."""
        size = 0
        for (message_bytes,) in self._execute(_SIZES_AFTER, (epoch, after)):
            size += message_bytes + OVERHEAD_BYTES
            if size >= enough:
                break
        return size

    def drop_batches(self, epoch: int, seq: int, missing: int, count_max: int, change: PendingChanges) -> None:
        """Replace consecutive batches, starting at `seq`, with a gap record.

        Stop once they add up to `missing` bytes or `count_max` batches.
        """
        skipped: list[SkippedBatch] = []
        for batch_seq, stream, rows, size in self._execute(_BATCHES_FROM, (epoch, seq, count_max)).fetchall():
            if batch_seq != seq + len(skipped) or missing <= 0:
                break
            skipped.append(SkippedBatch(batch_seq, stream, rows))
            missing -= size + OVERHEAD_BYTES

        self._write_merged_gap(epoch, skipped, GapReason.DROPPED, change)
        change.counts.dropped_batches += len(skipped)
        change.counts.dropped_rows += sum(item.rows for item in skipped)

    def _write_merged_gap(
        self, epoch: int, skipped: Sequence[SkippedBatch], reason: GapReason, change: PendingChanges
    ) -> None:
        """Replace the batches `skipped` with a gap record, merged with the preceding one if they are compatible."""
        first = skipped[0].seq
        last = skipped[-1].seq
        listed = list(skipped)

        previous = self._execute(_SKIP_BEFORE, {"epoch": epoch, "seq": first - 1}).fetchone()
        if previous is not None:
            previous_first, previous_message, previous_crc32 = previous
            if zlib.crc32(previous_message) == previous_crc32:
                merged = merge_gap_lists(previous_message, reason, listed, SKIP_LISTED_MAX)
                if merged is not None:
                    first = previous_first
                    listed = merged

        self.replace_with_gap(epoch, (first, last), reason, listed, change)

    def replace_with_gap(
        self,
        epoch: int,
        seqs: tuple[int, int],
        reason: GapReason,
        listed: Sequence[SkippedBatch],
        change: PendingChanges,
    ) -> None:
        """Replace all messages within `seqs` (first, last) with one gap record."""
        self.delete(epoch, *seqs, change)
        message = wire.encode_skip(
            device=self._device,
            epoch=epoch,
            seq_first=seqs[0],
            seq_last=seqs[1],
            reason=reason,
            skipped=listed,
            from_file=self._from_file,
        )
        rows = sum(item.rows for item in listed)
        self.insert(MessageRow(epoch, *seqs, Kind.SKIP.value, "", rows, zlib.crc32(message), message), change)

    def compact_gap_records(self, epoch: int, up_to: int, change: PendingChanges) -> None:
        """Merge the two oldest adjacent gap records of `epoch` into one without a list, to limit their size.

        The search ends at the seq `up_to`.
        """
        seqs = self._execute(_NEIGHBOURING_SKIPS, (epoch, up_to)).fetchone()
        if seqs is not None:
            self.replace_with_gap(epoch, seqs, GapReason.DROPPED, [], change)

    def find_covering(self, epoch: int, seq: int) -> MessageRow | None:
        """Return the row that covers `seq`, or None if it is missing."""
        row = self._execute(_AT_OR_BEFORE, (epoch, seq)).fetchone()
        if row is None:
            return None
        stored = MessageRow(*row)
        return None if stored.seq_last < seq else stored

    def next_seq(self, epoch: int, after: int) -> int | None:
        """Return the first seq of the next message that starts above `after`, or None."""
        (seq,) = self._execute(
            "SELECT min(seq_first) FROM messages WHERE epoch = ? AND seq_first > ?", (epoch, after)
        ).fetchone()
        return None if seq is None else int(seq)

    def find_slice_end(self, epoch: int, acknowledged: int, count_max: int) -> int | None:
        """Return the last seq of the first `count_max` messages of `epoch` that end at or below `acknowledged`, or
        None.
        """
        (seq,) = self._execute(_SLICE_END, (epoch, acknowledged, count_max)).fetchone()
        return None if seq is None else int(seq)
