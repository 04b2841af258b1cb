"""The spool: batches on the device's own disk until the log has them.

Each time it is opened, the spool begins a new epoch for each priority: a series of batches numbered 1, 2, 3 ... Epochs
of earlier openings are only sent and emptied. So a spool that was copied, or restored from a backup, never gives one
number to two different batches. A gap record takes the place of what was dropped or is damaged.

    accepted  ->  held  ->  the log has it  ->  trimmed

**Delivery**: what `append` accepted survives kill -9 and loss of power, because its commit is synced first (once for
all batches that came together). Only what a bridge has acknowledged is trimmed.
**Bounds**: `bytes_max` over all messages, OVERHEAD_BYTES added to each; `overflow.py` says what happens then.
"""

from __future__ import annotations

import sqlite3
import struct
import zlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeAlias

from edge_agent.spool_file import SpoolFile, read_ledger
from edgewater import limits
from edgewater.errors import EdgewaterError, RejectError, RetryError
from edgewater.protocol import wire
from edgewater.protocol.batch_splitting import cut_body
from edgewater.protocol.names import check_device
from edgewater.protocol.wire import Kind, Reason
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .batch_rewriting import Unsent
from .messages import OVERHEAD_BYTES, Change, Counts, Held, Messages, Stored
from .metadata import read_properties, write_properties
from .overflow import Overflow
from .sessions import PRIORITIES, Epoch, Epochs

__all__ = ["Held", "NewBatch", "Place", "Spool", "SpoolSettings", "read_ledger"]

_Message: TypeAlias = bytes
"""The class below has a property `bytes`."""
TRIM_SLICE = 256
_VACUUM_BYTES = 1024 * 1024
_FREE_BYTES_KEPT = 16 * 1024 * 1024
"""16 MiB for the batches to come, so that steady traffic does not grow and shrink the file in turn."""


@dataclass(frozen=True, slots=True)
class SpoolSettings:
    """What the agent's settings say of its spool."""

    bytes_max: int = 256 * limits.MIB
    policy: str = "reject"
    compress: bool = True
    ledger: bool = False


@dataclass(frozen=True, slots=True)
class NewBatch:
    """A batch that has no place yet. Priority 0 is the most important, PRIORITIES - 1 the least.

    `followers` of the same priority are accepted together with it or not at all, right behind it. `properties` are
    written in the same transaction (None: deleted): what its maker must know after a crash of how far it came. They
    are accepted with the batch or not at all, and nobody but the maker reads them.
    """

    stream: str
    rows: int
    body: bytes
    function: str = ""
    function_version: bytes = bytes(limits.FUNCTION_VERSION_BYTES)
    priority: int = 1
    trace: bytes = b""
    followers: tuple[NewBatch, ...] = ()
    properties: Mapping[str, str | None] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Place:
    """Where an accepted batch stands; the last one of those accepted together, and the bytes of all of them."""

    epoch: int
    seq: int
    priority: int
    bytes: int


@dataclass(slots=True)
class _Appending(Change):
    """What an append has changed so far: epochs it made (by priority), last seqs (by epoch)."""

    made: dict[int, Epoch] = field(default_factory=dict)
    last_seqs: dict[int, int] = field(default_factory=dict)


class Spool:
    """An open spool; one thread at a time may use it."""

    def __init__(
        self, directory: Path, device: str, settings: SpoolSettings, clock: Clock, *, random_32: Callable[[], int]
    ) -> None:
        """Open or make the spool in `directory`. StopError: in use, another device's, a newer version's, no spool."""
        self.device = check_device(device)
        self._settings = settings
        self._file = SpoolFile(directory, device)
        self.damage = self._file.damage
        """What opening found to be lost, "" when nothing is."""
        self._run = self._file.database.execute
        self._messages = Messages(self._file.database, device, ledger=settings.ledger)
        self._epochs = Epochs(self._file.database, clock, random_32)
        self._overflow = Overflow(settings.policy, settings.bytes_max, self._messages, self._file.database)
        self.unsent = Unsent(self._file, self._messages, self._epochs, compress=settings.compress)
        """Changes what was never sent."""
        self.message_bytes_max: int | None = None
        """The largest message that the brokers take, where they say so: larger batches are accepted in parts."""
        try:
            self._load()
        except sqlite3.Error as error:
            self._file.close()
            raise self._file.classified(error) from None
        except (TypeError, ValueError) as error:
            # A damaged row holds what nobody has written: numbers that are none.
            self._file.close()
            raise self._file.damaged(f"a row cannot be read ({error})") from None

    def _load(self) -> None:
        known = self._epochs.stored()
        last_seqs, sound = self._messages.last_seqs()
        if not sound:
            with self._file.transaction():
                self._messages.index_again()
        for epoch, priority, acknowledged in known:
            last_seq = max(acknowledged, last_seqs.pop(epoch, 0))
            self._epochs.add(Epoch(epoch, priority, acknowledged, last_seq, own=False))
        for epoch, last_seq in last_seqs.items():
            # Its row is damaged: what is left of it is sent, and the log says how far it has it.
            with self._file.transaction():
                self._run("INSERT INTO epochs VALUES (?, ?, 0)", (epoch, PRIORITIES - 1))
            self._epochs.add(Epoch(epoch, PRIORITIES - 1, 0, last_seq, own=False))
        self._messages.add_up()

    @property
    def counts(self) -> Counts:
        """Batches and rows since it was opened."""
        return self._messages.counts

    def epochs(self) -> list[Epoch]:
        """Every epoch that was not forgotten, in the order in which they were made."""
        return sorted(self._epochs.held.values(), key=lambda epoch: epoch.epoch)

    @property
    def bytes(self) -> int:
        """What the messages take, OVERHEAD_BYTES each included."""
        return self._messages.totals.bytes

    @property
    def batches(self) -> int:
        """Batches held."""
        return self._messages.totals.batches

    @property
    def drained(self) -> bool:
        """Whether all that was accepted is at or below an acknowledgement."""
        # A copy: another thread may ask while this one adds an epoch.
        return all(epoch.acknowledged >= epoch.last_seq for epoch in list(self._epochs.held.values()))

    # -- append ------------------------------------------------------------------------------------------------

    def append(self, batches: Sequence[NewBatch]) -> list[Place | EdgewaterError]:
        """Accept what there is room for, in one transaction; the answers are in the order of `batches`.

        RetryError as an answer: no room now, or none for one before it of the same function and priority, which must
        not be overtaken. RejectError: never. Raises RetryError for all of them when the disk is full, StopError when
        the file is damaged; then none was accepted.
        """
        change = _Appending()
        with self._file.transaction():
            answers = self._append_in_order(batches, change)
            if not change.last_seqs:
                # A commit would write what was dropped in vain and put back, four times a second.
                self._run("ROLLBACK")
            crash_point("agent.spool.before_commit")
        crash_point("agent.spool.after_commit")
        self._messages.committed(change)
        for epoch in change.made.values():
            self._epochs.add(epoch)
        for number, seq in change.last_seqs.items():
            self._epochs.held[number].last_seq = seq
        return answers

    def _append_in_order(self, batches: Sequence[NewBatch], change: _Appending) -> list[Place | EdgewaterError]:
        answers = []
        waiting: dict[tuple[str, int], RetryError] = {}
        for batch in batches:
            of = batch.function, batch.priority
            answer = waiting.get(of) or self._append_one(batch, change)
            if isinstance(answer, RetryError):
                waiting[of] = answer
            answers.append(answer)
        return answers

    def _append_one(self, batch: NewBatch, change: _Appending) -> Place | EdgewaterError:
        known = change.made.get(batch.priority) or self._epochs.own.get(batch.priority)
        epoch = known or self._epochs.new(batch.priority)
        first = change.last_seqs.get(epoch.epoch, epoch.last_seq) + 1
        try:
            together = [part for each in (batch, *batch.followers) for part in self._parts(each)]
            if not 0 <= batch.priority < PRIORITIES:
                raise RejectError(f"priority {batch.priority}; use 0 (most important) to {PRIORITIES - 1}")
            messages = [self._message(each, epoch.epoch, seq) for seq, each in enumerate(together, first)]
            needed = sum(len(message) + OVERHEAD_BYTES for message in messages)
            epochs = (*self._epochs.held.values(), *change.made.values())
            self._overflow.make_room(needed, batch.priority, epochs, change)
        except (RejectError, RetryError) as error:
            return error
        if known is None:
            self._epochs.insert(epoch)
            change.made[batch.priority] = epoch
        for seq, (each, message) in enumerate(zip(together, messages, strict=True), first):
            self._insert_batch(each, epoch.epoch, seq, message, change)
        write_properties(self._file.database, batch.properties)
        last = first + len(messages) - 1
        change.last_seqs[epoch.epoch] = last
        return Place(epoch.epoch, last, batch.priority, sum(map(len, messages)))

    def _parts(self, batch: NewBatch) -> list[NewBatch]:
        most = self.message_bytes_max
        if most is None or len(batch.body) + limits.HEADER_BYTES_MAX < most // 2:
            return [batch]

        def size(body: _Message, rows: int) -> int:
            return len(self._message(replace(batch, body=body, rows=rows), 1, 1))

        return [replace(batch, body=body, rows=rows) for body, rows in cut_body(batch.body, batch.rows, size, most)]

    def _message(self, batch: NewBatch, epoch: int, seq: int) -> _Message:
        return wire.encode_batch(
            batch.body,
            device=self.device,
            epoch=epoch,
            seq=seq,
            rows=batch.rows,
            stream=batch.stream,
            function=batch.function,
            function_version=batch.function_version,
            trace=batch.trace,
            compress=self._settings.compress,
        )

    def _insert_batch(self, batch: NewBatch, epoch: int, seq: int, message: _Message, change: _Appending) -> None:
        stored = Stored(epoch, seq, seq, Kind.BATCH.value, batch.stream, batch.rows, zlib.crc32(message), message)
        self._messages.insert(stored, change)
        change.counts.accepted_batches += 1
        change.counts.accepted_rows += batch.rows

    def properties(self, prefix: str) -> dict[str, str]:
        """What makers of batches have written under names that begin with `prefix`."""
        try:
            return read_properties(self._file.database, prefix)
        except sqlite3.Error as error:
            raise self._file.classified(error) from None

    def write_properties(self, properties: Mapping[str, str | None]) -> None:
        """Write properties without a batch, in a transaction of their own. Errors as `append` raises them."""
        with self._file.transaction() as database:
            write_properties(database, properties)

    def protect(self, positions: Mapping[int, int]) -> None:
        """Do not drop seqs at or below these (epoch -> seq): they are on their way, and most will arrive."""
        self._overflow.protected = dict(positions)

    # -- read --------------------------------------------------------------------------------------------------

    def read(self, epoch: int, seq: int, bytes_max: int, count_max: int) -> list[Held]:
        """Messages of `epoch` in order, from the one that covers `seq`: at most `count_max` and `bytes_max` bytes,
        yet at least one when there is any. What is damaged becomes a gap record first."""
        state = self._epochs.held[epoch]
        seq = max(seq, state.acknowledged + 1)
        found: list[Held] = []
        try:
            while seq <= state.last_seq and len(found) < count_max:
                held = self._held_at(state, seq)
                bytes_max -= len(held.message)
                if found and bytes_max < 0:
                    break
                found.append(held)
                seq = held.seq_last + 1
        except sqlite3.Error as error:
            raise self._file.classified(error) from None
        except (TypeError, ValueError, struct.error, RejectError) as error:
            # The last two: a damaged row has numbers that no message can carry.
            raise self._file.damaged(f"a row cannot be read ({error})") from None
        return found

    def _held_at(self, state: Epoch, seq: int) -> Held:
        """The message that covers `seq`; a gap record made now, when it is damaged or its row is gone."""
        stored = self._messages.at(state.epoch, seq)
        if stored is not None and stored.right_last != stored.seq_last:
            with self._file.transaction():
                self._messages.correct_last(stored)
                crash_point("agent.mend.before_commit")
            crash_point("agent.mend.after_commit")
            stored = self._messages.at(state.epoch, seq)
        if stored is not None and stored.undamaged:
            return stored.held
        if stored is None:
            after = self._messages.next_seq(state.epoch, seq)
            seqs, listed = (seq, state.last_seq if after is None else after - 1), []
        else:
            seqs, listed = (stored.seq_first, stored.seq_last), stored.listed
        change = Change()
        with self._file.transaction():
            self._messages.replace(state.epoch, seqs, Reason.DAMAGED, listed, change)
            crash_point("agent.skip.before_commit")
        crash_point("agent.skip.after_commit")
        change.counts.damaged_batches = seqs[1] - seqs[0] + 1
        change.counts.damaged_rows = sum(item.rows for item in listed)
        self._messages.committed(change)
        return self._held_at(state, seq)

    # -- new epochs --------------------------------------------------------------------------------------------

    @property
    def own(self) -> list[Epoch]:
        """The epochs into which batches go now."""
        return list(self._epochs.own.values())

    def end(self, epoch: int) -> None:
        """No batch goes into this epoch of this opening any more: the next one of its priority makes a new one."""
        state = self._epochs.held[epoch]
        state.own = False
        del self._epochs.own[state.priority]

    # -- trim --------------------------------------------------------------------------------------------------

    def trim(self, epoch: int, acknowledged: int) -> bool:
        """Delete the next slice of messages at or below `acknowledged`, and keep the acknowledged seq; True when more
        are left.

        An acknowledgement that is lower than the one kept changes nothing; one above the last seq counts as the last
        seq. Nothing else frees the spool: a broker's PUBACK does not say that a message is on any disk.
        """
        state = self._epochs.held[epoch]
        acknowledged = max(state.acknowledged, min(acknowledged, state.last_seq))
        change = Change()
        with self._file.transaction():
            crash_point("agent.trim.before")
            end = self._messages.slice_end(epoch, acknowledged, TRIM_SLICE)
            if end is not None:
                batches, rows = self._messages.delete(epoch, 0, end, change)
                change.counts.trimmed_batches, change.counts.trimmed_rows = batches, rows
            self._run("UPDATE epochs SET watermark = ? WHERE epoch = ?", (acknowledged, epoch))
            crash_point("agent.trim.before_commit")
        crash_point("agent.trim.after")
        state.acknowledged = acknowledged
        self._messages.committed(change)
        return end is not None and end < acknowledged

    def shrink(self) -> bool:
        """Give a slice of free pages back to the disk, if there are many; True when more are left."""
        pages = _VACUUM_BYTES // self._file.page_bytes
        try:
            free = self._run("PRAGMA freelist_count").fetchone()[0] - _FREE_BYTES_KEPT // self._file.page_bytes
            if free > 0:
                # A script: `execute` takes one step of a statement without columns, and each step frees one page.
                self._file.database.executescript(f"PRAGMA incremental_vacuum({min(free, pages)})")
        except sqlite3.Error as error:
            raise self._file.classified(error) from None
        return bool(free > pages)

    def forget(self, epoch: int) -> None:
        """Forget an old epoch that is drained. RejectError for one that is not, or that this opening made."""
        state = self._epochs.held[epoch]
        if state.own or state.acknowledged < state.last_seq:
            raise RejectError(
                f"epoch {epoch} at watermark {state.acknowledged} of {state.last_seq} "
                f"({'this' if state.own else 'an earlier'} opening) is not to be forgotten yet"
            )
        change = Change()
        with self._file.transaction():
            self._messages.delete(epoch, 0, state.last_seq, change)
            self._epochs.delete(epoch)
            crash_point("agent.forget.before_commit")
        crash_point("agent.forget.after_commit")
        self._messages.committed(change)
        del self._epochs.held[epoch]

    def close(self) -> None:
        """Close the file; everything accepted is in it."""
        self._file.close()
