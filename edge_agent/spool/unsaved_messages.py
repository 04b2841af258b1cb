"""The messages that have their seq and may have been sent, but are only in memory and in the recent file.

They follow the stored messages of their session. Most are acknowledged and forgotten before anything is written.

Guarantees: a message is forgotten only if it is acknowledged or saved. Saving stores the acknowledged seq in the same
transaction, so the seqs that never reached the database do not look like damage.
"""

from __future__ import annotations

import zlib

from edge_agent.spool_file import SpoolFile
from edgewater.protocol import wire
from edgewater.protocol.wire import Kind
from edgewater.system.crash_points import crash_point

from .messages import OVERHEAD_BYTES, MessageRow, MessageTable, PendingChanges
from .recent_file import LiveMessage
from .sessions import SessionTable


class UnsavedMessages:
    """The unsaved messages of one spool. Other threads may read `batches`, `rows` and `bytes`."""

    def __init__(self, file: SpoolFile, messages: MessageTable, sessions: SessionTable) -> None:
        self._file = file
        self._messages = messages
        self._sessions = sessions
        self._by_epoch: dict[int, dict[int, MessageRow]] = {}
        """The messages by seq, for each session that is ahead of the database, even if all are acknowledged."""
        self.batches = self.rows = self.bytes = 0

    def add(self, record: LiveMessage) -> MessageRow | None:
        """Add a message to its session. Return None if the database has it already, or has deleted the session."""
        header = wire.parse_message_header(record.message)
        session = self._sessions.by_epoch.get(header.epoch)
        seq = header.seq_last
        if session is None or seq <= session.last_seq:
            return None

        checksum = zlib.crc32(record.message)
        row = MessageRow(
            session.epoch, seq, seq, Kind.BATCH.value, header.stream, header.rows, checksum, record.message
        )
        self._by_epoch.setdefault(session.epoch, {})[seq] = row
        self._count(row, 1)
        session.last_seq = seq
        session.acknowledged = max(session.acknowledged, record.acknowledged)
        self._remove_up_to(session.epoch, session.acknowledged)
        return row

    def find(self, epoch: int, seq: int) -> MessageRow | None:
        return self._by_epoch.get(epoch, {}).get(seq)

    def count(self, epoch: int) -> int:
        """Return the number of a session's unsaved messages."""
        return len(self._by_epoch.get(epoch, ()))

    def list_records(self) -> list[LiveMessage]:
        """Return the messages as the recent file keeps them."""
        return [
            LiveMessage(row.message, self._sessions.by_epoch[epoch].acknowledged)
            for epoch, rows in self._by_epoch.items()
            for row in rows.values()
        ]

    def acknowledge(self, epoch: int, acknowledged: int) -> None:
        """Forget the messages that a bridge has acknowledged, and count them as trimmed."""
        for row in self._remove_up_to(epoch, acknowledged):
            self._sessions.by_epoch[epoch].acknowledged = row.seq_last
            self._messages.counts.trimmed_batches += 1
            self._messages.counts.trimmed_rows += row.rows

    def forget_session(self, epoch: int) -> None:
        """Call this when a drained session is deleted."""
        self._remove_up_to(epoch, self._sessions.by_epoch[epoch].last_seq)
        self._by_epoch.pop(epoch, None)

    def save(self) -> None:
        """Store the messages, and the acknowledged seqs of their sessions. Raise the errors of `Spool.append`."""
        if not self._by_epoch:
            return

        change = PendingChanges()
        with self._file.transaction() as database:
            for epoch, rows in self._by_epoch.items():
                acknowledged = self._sessions.by_epoch[epoch].acknowledged
                database.execute("UPDATE epochs SET watermark = ? WHERE epoch = ?", (acknowledged, epoch))
                for row in rows.values():
                    self._messages.insert(row, change)
            crash_point("agent.save.before_commit")
        crash_point("agent.save.after_commit")

        self._messages.apply_committed(change)
        self._by_epoch = {}
        self.batches = self.rows = self.bytes = 0

    def _remove_up_to(self, epoch: int, last_seq: int) -> list[MessageRow]:
        rows = self._by_epoch.get(epoch, {})
        removed = []
        while rows and (seq := next(iter(rows))) <= last_seq:
            removed.append(rows.pop(seq))
            self._count(removed[-1], -1)
        return removed

    def _count(self, row: MessageRow, sign: int) -> None:
        self.batches += sign
        self.rows += sign * row.rows
        self.bytes += sign * (len(row.message) + OVERHEAD_BYTES)
