"""Changes to batches that wait in the spool and were never sent: right times once the clock is set, new epoch numbers,
smaller ones for a broker that does not take large messages.

What may have been sent is never changed, since the log takes a seq for one message only.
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
"""A batch's header and its body, not compressed -> the body that it shall have, or the same."""
RENEWED_BYTES_MAX = 16 * MIB
"""Some seconds of writing for an SD card; what waits for a clock is rarely a hundredth of it."""


class Unsent:
    """Of an open spool."""

    def __init__(self, file: SpoolFile, messages: Messages, epochs: Epochs, *, compress: bool) -> None:
        self._file = file
        self._messages = messages
        self._epochs = epochs
        self._compress = compress

    def change(self, epoch: int, seq: int, bytes_max: int, change_body: ChangeBody) -> int | None:
        """Put what `change_body` makes of them in the place of the next batches of `epoch` from `seq` on, about
        `bytes_max` bytes of them, in one transaction; the seq where to go on, None at the end."""
        change = Change()
        found: int | None = seq
        with self._file.transaction():
            while bytes_max > 0 and (found := self._messages.next_seq(epoch, seq - 1)) is not None:
                stored = self._messages.at(epoch, found)
                assert stored is not None, "it was found in this transaction"
                seq, bytes_max = stored.seq_last + 1, bytes_max - len(stored.message)
                # What is damaged is left to the one who reads it to send it.
                if stored.kind == Kind.BATCH.value and stored.undamaged:
                    self._change_body(stored, change_body, change)
            crash_point("agent.clock.before_commit")
        crash_point("agent.clock.after_commit")
        self._messages.committed(change)
        return None if found is None else seq

    def _change_body(self, stored: Stored, change_body: ChangeBody, change: Change) -> None:
        header, coded = wire.decode_header(stored.message)
        before = wire.batch_body(header, coded)
        body = change_body(header, before)
        if body is before:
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

    def cut(self, state: Epoch, seq: int, bytes_max: int) -> bool:
        """Cut the batch at `seq` into messages of at most `bytes_max` bytes: its first rows stay there, the others go
        to the end of the epoch, so that nothing in between changes. False: it is no batch, or has too large a row."""
        stored = self._messages.at(state.epoch, seq)
        if stored is None or stored.kind != Kind.BATCH.value:
            return False
        header, coded = wire.decode_header(stored.message)

        def size(body: bytes, rows: int) -> int:
            return len(self._message(header, body, rows, seq))

        try:
            (body, rows), *others = cut_body(wire.batch_body(header, coded), header.rows, size, bytes_max)
        except RejectError:
            return False
        change, last = Change(), state.last_seq
        with self._file.transaction():
            self._messages.change(stored, self._message(header, body, rows, seq), rows, change)
            for body, rows in others:
                last += 1
                part = self._message(header, body, rows, last)
                found = (state.epoch, last, last, stored.kind, stored.stream, rows, zlib.crc32(part), part)
                self._messages.insert(Stored(*found), change)
        change.counts.accepted_batches = len(others)
        self._messages.committed(change)
        state.last_seq = last
        return True

    def renew(self, epochs: Collection[int], properties: Mapping[str, str | None]) -> None:
        """Give `epochs` new numbers, which tell the present time, in one transaction with `properties`.

        RetryError, and all is as it was: more than RENEWED_BYTES_MAX would have to be written anew, or there is no room
        for that."""
        found = [self._epochs.held[number] for number in sorted(epochs) if number in self._epochs.held]
        renewed = []
        with self._file.transaction() as database:
            size = sum(self._messages.bytes_of(state.epoch) for state in found)
            if size > RENEWED_BYTES_MAX:
                raise RetryError(f"{size} bytes wait in epochs to be renewed; at most {RENEWED_BYTES_MAX} at once")
            for state in found:
                new = replace(self._epochs.new(state.priority), last_seq=state.last_seq, own=state.own)
                self._epochs.insert(new)
                self._messages.renumber(state.epoch, new.epoch)
                self._epochs.delete(state.epoch)
                renewed.append((state, new))
            write_properties(database, properties)
            crash_point("agent.clock.before_renewal")
        crash_point("agent.clock.after_renewal")
        for state, new in renewed:
            # In this order: another thread may ask whether all is drained.
            self._epochs.add(new)
            del self._epochs.held[state.epoch]
