"""Rewrite batches in the spool (the device's on-disk queue) that have never been sent.

Each batch belongs to a producer session, which is a series of batches numbered 1, 2, 3 and so on. That number is the
batch's seq. The session's id is its epoch, a number that embeds the time at which the session was created.

A device can record data before its clock is set. Once the clock is set, this module corrects the timestamps in those
batches and gives their sessions new epochs. It also splits batches that are too large for a broker.

Callers must pass only batches that have never been sent; this module does not check that. The message log keeps only
the first message for each (epoch, seq), so it could discard the changed version of a sent batch as a duplicate.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import TypeAlias

from edge_agent.spool_file import SpoolFile
from edgewater.errors import RejectError, RetryError
from edgewater.limits import MIB
from edgewater.protocol import wire
from edgewater.protocol.batch_splitting import split_body
from edgewater.protocol.wire import Kind
from edgewater.system.crash_points import crash_point

from .disk_reserve import CONFINED_COMMIT_BYTES, ReservingSpoolFile
from .messages import MessageRow, MessageTable, PendingChanges
from .metadata import write_properties
from .sessions import SessionTable, SpoolSession

BodyTransform: TypeAlias = Callable[[wire.Header, bytes], bytes]
"""Receives a batch's header and uncompressed body, and returns a new body, or the same object to leave it unchanged."""
DroppedValueHandler: TypeAlias = Callable[[str, str, int], None]
"""Receives the stream and the column of a value that was dropped to fit a message, and the message's size limit."""
RENUMBER_BYTES_MAX = 16 * MIB
"""The most that one renumbering may rewrite. An SD card writes this much in a few seconds.

The batches that are held back until the device's clock is set rarely reach 1 % of it.
"""


class BatchRewriter:
    """Rewrites the unsent batches of an open spool."""

    def __init__(self, file: SpoolFile, messages: MessageTable, sessions: SessionTable, *, compress: bool) -> None:
        self._file = file
        self._messages = messages
        self._sessions = sessions
        self._compress = compress

    def rewrite_bodies(self, epoch: int, seq: int, bytes_max: int, transform: BodyTransform) -> int | None:
        """Apply `transform` to about `bytes_max` bytes of the batches of session `epoch`, in one transaction.

        Start at `seq`. Return the seq at which to continue, or None at the end of the session.
        """
        if isinstance(self._file, ReservingSpoolFile) and self._file.is_confined:
            bytes_max = min(bytes_max, CONFINED_COMMIT_BYTES)

        change = PendingChanges()
        next_seq: int | None = seq
        with self._file.transaction():
            while bytes_max > 0 and (next_seq := self._messages.next_seq(epoch, seq - 1)) is not None:
                stored = self._messages.find_covering(epoch, next_seq)
                assert stored is not None, "it was found in this transaction"
                seq = stored.seq_last + 1
                bytes_max -= len(stored.message)
                # A corrupt message is handled later, when it is read for sending.
                if stored.kind == Kind.BATCH.value and stored.is_intact:
                    self._rewrite_body(stored, transform, change)
            crash_point("agent.clock.before_commit")
        crash_point("agent.clock.after_commit")

        self._messages.apply_committed(change)
        return None if next_seq is None else seq

    def _rewrite_body(self, stored: MessageRow, transform: BodyTransform, change: PendingChanges) -> None:
        header, encoded_body = wire.decode_header(stored.message)
        old_body = wire.batch_body(header, encoded_body)
        body = transform(header, old_body)
        if body is old_body:
            return

        message = self._encode_message(header, body, header.rows, stored.seq_first)
        self._messages.update_message(stored, message, header.rows, change)

    def _encode_message(self, header: wire.Header, body: bytes, rows: int, seq: int) -> bytes:
        return wire.encode_batch(
            body,
            device=header.device,
            epoch=header.epoch,
            seq=seq,
            rows=rows,
            stream=header.stream,
            function=header.function,
            function_version=header.function_version,
            trace=header.trace,
            children=header.body_version == wire.CHILDREN_VERSION,
            compress=self._compress,
        )

    def split_batch(self, session: SpoolSession, seq: int, bytes_max: int, on_dropped: DroppedValueHandler) -> bool:
        """Split the batch at `seq` into messages of at most `bytes_max` bytes.

        The first rows stay at `seq` and the others move to the end of the session, so the messages in between do not
        change. Return False if the message is not a batch, or if a row is too large even without its arrays and bytes.
        """
        stored = self._messages.find_covering(session.epoch, seq)
        if stored is None or stored.kind != Kind.BATCH.value:
            return False
        header, encoded_body = wire.decode_header(stored.message)

        def encoded_size(body: bytes, rows: int) -> int:
            return len(self._encode_message(header, body, rows, seq))

        dropped_columns: list[str] = []
        try:
            whole_body = wire.batch_body(header, encoded_body)
            parts = split_body(whole_body, header.rows, encoded_size, bytes_max, dropped_columns.append)
            (first_body, first_rows), *other_parts = parts
        except RejectError:
            return False

        change = PendingChanges()
        last_seq = session.last_seq
        with self._file.transaction():
            first_message = self._encode_message(header, first_body, first_rows, seq)
            self._messages.update_message(stored, first_message, first_rows, change)
            for body, rows in other_parts:
                last_seq += 1
                part = self._encode_message(header, body, rows, last_seq)
                values = (session.epoch, last_seq, last_seq, stored.kind, stored.stream, rows, zlib.crc32(part), part)
                self._messages.insert(MessageRow(*values), change)

        change.counts.accepted_batches = len(other_parts)
        self._messages.apply_committed(change)
        session.last_seq = last_seq
        for column in dropped_columns:
            on_dropped(header.stream, column, bytes_max)
        return True

    def renumber_sessions(self, epochs: Collection[int], properties: Mapping[str, str | None]) -> None:
        """Give each of the sessions `epochs` a new epoch, whose embedded creation time comes from the current clock.

        The batches keep their seqs, and a session that still accepts new batches (`own`) continues to do so.
        `properties` are written in the same transaction.

        Raise RetryError and change nothing if more than RENUMBER_BYTES_MAX would be rewritten or the disk is full. The
        error message calls renumbered sessions "renewed".
        """
        sessions = [self._sessions.by_epoch[epoch] for epoch in sorted(epochs) if epoch in self._sessions.by_epoch]
        replacements = []
        with self._file.transaction() as database:
            size = sum(self._messages.sum_message_bytes(session.epoch) for session in sessions)
            if size > RENUMBER_BYTES_MAX:
                raise RetryError(f"{size} bytes wait in epochs to be renewed; at most {RENUMBER_BYTES_MAX} at once")

            for session in sessions:
                empty_session = self._sessions.create(session.priority)
                new_session = replace(empty_session, last_seq=session.last_seq, own=session.own)
                self._sessions.insert(new_session)
                self._messages.renumber(session.epoch, new_session.epoch)
                self._sessions.delete(session.epoch)
                replacements.append((session, new_session))
            write_properties(database, properties)
            crash_point("agent.clock.before_renewal")
        crash_point("agent.clock.after_renewal")

        for session, new_session in replacements:
            # Add before deleting, because another thread may be checking whether the spool is drained.
            self._sessions.add(new_session)
            del self._sessions.by_epoch[session.epoch]
