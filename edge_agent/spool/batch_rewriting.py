"""Rewrite spooled batches that have never been sent.

This corrects timestamps once the clock is set, renumbers epochs, and splits batches that are too large for a broker. A
message that may have been sent is never changed, because the log accepts only one message for each seq.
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
from edgewater.protocol.batch_splitting import cut_body
from edgewater.protocol.wire import Kind
from edgewater.system.crash_points import crash_point

from .messages import Change, Messages, Stored
from .metadata import write_properties
from .sessions import Epoch, Epochs

__all__ = ["ChangeBody", "Unsent"]

ChangeBody: TypeAlias = Callable[[wire.Header, bytes], bytes]
"""Receives a batch's header and uncompressed body, and returns a new body, or the same object to leave it unchanged."""
RENEWED_BYTES_MAX = 16 * MIB
"""An SD card writes this much in a few seconds. The batches that wait for a clock rarely reach 1 % of it."""


class Unsent:
    """Rewrites the unsent batches of an open spool."""

    def __init__(self, file: SpoolFile, messages: Messages, epochs: Epochs, *, compress: bool) -> None:
        self._file = file
        self._messages = messages
        self._epochs = epochs
        self._compress = compress

    def change(self, epoch: int, seq: int, bytes_max: int, transform: ChangeBody) -> int | None:
        """Apply `transform` to about `bytes_max` bytes of batches of `epoch`, starting at `seq`, in one transaction.

        Return the seq at which to continue, or None at the end of the epoch.
        """
        change = Change()
        next_seq: int | None = seq
        with self._file.transaction():
            while bytes_max > 0 and (next_seq := self._messages.next_seq(epoch, seq - 1)) is not None:
                stored = self._messages.at(epoch, next_seq)
                assert stored is not None, "it was found in this transaction"
                seq = stored.seq_last + 1
                bytes_max -= len(stored.message)
                # A corrupt message is handled later, when it is read for sending.
                if stored.kind == Kind.BATCH.value and stored.undamaged:
                    self._change_body(stored, transform, change)
            crash_point("agent.clock.before_commit")
        crash_point("agent.clock.after_commit")
        self._messages.committed(change)
        return None if next_seq is None else seq

    def _change_body(self, stored: Stored, transform: ChangeBody, change: Change) -> None:
        header, encoded_body = wire.decode_header(stored.message)
        old_body = wire.batch_body(header, encoded_body)
        body = transform(header, old_body)
        if body is old_body:
            return
        self._messages.change(stored, self._message(header, body, header.rows, stored.seq_first), header.rows, change)

    def _message(self, header: wire.Header, body: bytes, rows: int, seq: int) -> bytes:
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
            compress=self._compress,
        )

    def cut(self, session: Epoch, seq: int, bytes_max: int) -> bool:
        """Split the batch at `seq` into messages of at most `bytes_max` bytes.

        The first rows stay at `seq` and the others move to the end of the session, so the messages in between do not
        change. Return False if the message is not a batch, or if a single row is too large.
        """
        stored = self._messages.at(session.epoch, seq)
        if stored is None or stored.kind != Kind.BATCH.value:
            return False
        header, encoded_body = wire.decode_header(stored.message)

        def encoded_size(body: bytes, rows: int) -> int:
            return len(self._message(header, body, rows, seq))

        try:
            (body, rows), *other_parts = cut_body(
                wire.batch_body(header, encoded_body), header.rows, encoded_size, bytes_max
            )
        except RejectError:
            return False
        change = Change()
        last_seq = session.last_seq
        with self._file.transaction():
            self._messages.change(stored, self._message(header, body, rows, seq), rows, change)
            for body, rows in other_parts:
                last_seq += 1
                part = self._message(header, body, rows, last_seq)
                values = (session.epoch, last_seq, last_seq, stored.kind, stored.stream, rows, zlib.crc32(part), part)
                self._messages.insert(Stored(*values), change)
        change.counts.accepted_batches = len(other_parts)
        self._messages.committed(change)
        session.last_seq = last_seq
        return True

    def renew(self, epochs: Collection[int], properties: Mapping[str, str | None]) -> None:
        """Give the sessions new epochs that contain the current time, and write `properties` in the same transaction.

        Raise RetryError and change nothing if more than RENUMBER_BYTES_MAX would be rewritten or the disk is full.
        """
        sessions = [self._epochs.held[number] for number in sorted(epochs) if number in self._epochs.held]
        replacements = []
        with self._file.transaction() as database:
            size = sum(self._messages.bytes_of(session.epoch) for session in sessions)
            if size > RENEWED_BYTES_MAX:
                raise RetryError(f"{size} bytes wait in epochs to be renewed; at most {RENEWED_BYTES_MAX} at once")
            for session in sessions:
                new_session = replace(self._epochs.new(session.priority), last_seq=session.last_seq, own=session.own)
                self._epochs.insert(new_session)
                self._messages.renumber(session.epoch, new_session.epoch)
                self._epochs.delete(session.epoch)
                replacements.append((session, new_session))
            write_properties(database, properties)
            crash_point("agent.clock.before_renewal")
        crash_point("agent.clock.after_renewal")
        for session, new_session in replacements:
            # Add before deleting, because another thread may be checking whether the spool is drained.
            self._epochs.add(new_session)
            del self._epochs.held[session.epoch]
