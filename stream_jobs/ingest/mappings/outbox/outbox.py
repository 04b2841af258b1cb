"""Save numbered batches before they are sent, together with the marks of the journaled messages that they cover.

After a restart, the same batches are sent again, and deduplication drops those that the log has. The broker's replay of
the covered messages adds no rows. docs/internals/mapping-outbox.md has the reasons for each rule.

Guarantees: the rows of a journaled message count once, whenever a process is killed or the power fails. If the outbox
is damaged or cannot be written, or the log was replaced, that is reported, and rows are doubled rather than lost.

Limits: the entries of a chain take about twice the bytes of the unconfirmed ones at most.
"""

import logging
from collections import deque
from collections.abc import Callable
from pathlib import Path

import msgspec

from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point
from stream_jobs.ingest.mappings.erasure_notes import ErasureNotes
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter
from stream_jobs.ingest.mappings.writing.mapped_batch import MappedBatch, PendingMessage

from .erasure_wait import ErasureWait
from .files import PAGE_BYTES, OutboxFiles
from .marks import JournalMarks
from .records import OutboxRecord, SavedEntry, merge_chain

_log = logging.getLogger(__name__)

RETRY_INTERVAL_S = 2.0


class Outbox:
    """The durable copy of a log writer's queue. Save only when the writer has all rows of the covered messages."""

    def __init__(
        self,
        folder: Path,
        writer: MappingLogWriter,
        clock: Clock,
        alert: Callable[[str], None],
        erasure_wait: ErasureWait | None = None,
    ) -> None:
        """Give the writer what an earlier process has saved. Raise StopError if that was a later release.

        Only a host of a cluster has an `erasure_wait`.
        """
        self._erasure_wait = erasure_wait
        self._folder = folder
        self._writer = writer
        self._clock = clock
        self._files = OutboxFiles(folder)
        bodies, damages = self._files.load()
        for damage in damages:
            alert(
                f"{damage}, so the last messages of sensors before this start may be stored twice; check the disk, "
                "unless it was full or the power was cut"
            )

        record = merge_chain(bodies)
        self.marks = JournalMarks(folder, record.marks)
        self.erasures = ErasureNotes(folder)
        self.erasures.reload()
        self._last_erasure_us = record.last_erasure_us
        if record.entries:
            entries = [entry.to_entry() for entry in record.entries.values()]
            writer.restore(entries, record.log_id, record.last_batches)

        self._is_in_use = bool(bodies or damages)
        self._needs_reset = True
        self._saved_sizes: dict[int, int] = {}
        """The size of each entry that was unconfirmed at the last save, by its number in the writer's queue."""
        self._chain_bytes = 0
        self._log_losses = 0
        self._held: deque[tuple[int, PendingMessage]] = deque()
        """Replayed messages, each with the number of the last entry that may have its rows."""
        self._error = ""
        self._retry_at_s = 0.0
        self._connects_at_error = 0

    def tick(self, session_count: int) -> None:
        """`session_count` is the number of sessions with a journal. A site that never had one gets no files."""
        self._is_in_use |= session_count > 0
        self.marks.prune(session_count)

    # Waiting for the erasures of a cluster

    def follow_log(self, now_s: float) -> None:
        """Call this after the writer's tick."""
        if self._erasure_wait is not None and self._is_in_use:
            self._erasure_wait.tick(now_s)

    @property
    def holds_journals(self) -> bool:
        return self._erasure_wait is not None and self._erasure_wait.holds_journals

    @property
    def holds_appends(self) -> bool:
        return self._erasure_wait is not None and self._erasure_wait.holds_appends

    def note_stored(self, batch: MappedBatch) -> None:
        if self._erasure_wait is not None:
            self._erasure_wait.note_stored(batch.first_arrival_us)

    # Replayed messages

    def hold(self, message: PendingMessage) -> None:
        """Delay the acknowledgement of a covered message until the log has everything that is queued now."""
        message.left += 1
        self._held.append((self._writer.queue.last_number, message))

    def release_confirmed(self) -> None:
        while self._held and self._writer.queue.is_done_through(self._held[0][0]):
            _, message = self._held.popleft()
            message.left -= 1

    # Saving

    def poll(self) -> bool:
        """Look for erasures. Return True if `save()` must be called before the next message or append."""
        self.erasures.reload()
        return self._is_save_due()

    def _is_save_due(self) -> bool:
        if self.erasures.last_note_us != self._last_erasure_us or self._writer.log_losses != self._log_losses:
            return True
        if self._error:
            # A log that works again suggests that the disk has space again.
            return self._clock.monotonic_s() >= self._retry_at_s or self._writer.connects != self._connects_at_error
        return self._needs_reset and self._is_in_use

    def save(self) -> None:
        """Make the writer's entries and the marks durable, unless no journaled message depends on that."""
        if not (self.marks.has_advanced or self._is_save_due()):
            return
        self._is_in_use |= self.marks.has_advanced
        self.marks.has_advanced = False
        self._follow_erasures()
        if self._writer.log_losses != self._log_losses:  # The batches have new numbers.
            self._log_losses = self._writer.log_losses
            self._needs_reset = True

        if self._is_in_use:
            crash_point("mapping_outbox.save.before")
            self._write()
            crash_point("mapping_outbox.save.after")

    def clear_confirmed(self) -> None:
        """Remove the rows that the log has from the files, as before a stop."""
        if self._is_in_use:
            self._needs_reset = True
            self._write()

    def _follow_erasures(self) -> None:
        notes = self.erasures.list_noted_after(self._last_erasure_us)
        self._last_erasure_us = self.erasures.last_note_us
        if not notes:
            return

        letters = set()
        for number, entry in self._writer.queue.entries.items():
            # What a device has sent between its erasure and the copy of its tombstone stays.
            erased = {note.device for note in notes if not note.is_copy or entry.first_arrival_us <= note.time_us}
            if isinstance(entry, MappedBatch):
                entry.remove_devices(erased)
            elif entry.subjects and erased.issuperset(entry.subjects):
                letters.add(number)
        self._writer.drop_dead_letters(letters)
        self._needs_reset = True
        if self._erasure_wait is not None:
            self._erasure_wait.report_missed({note.device: note.time_us for note in notes if note.is_copy})

    def _write(self) -> None:
        try:
            if self._needs_reset or not self._try_continuing():
                self._write_everything()
        except OSError as error:
            is_new = not self._error
            self._error = error.strerror or str(error)
            self._needs_reset |= isinstance(error, FileNotFoundError)
            self._retry_at_s = self._clock.monotonic_s() + RETRY_INTERVAL_S
            self._connects_at_error = self._writer.connects
            if is_new:
                _log.warning("%s", self._describe_error())
        else:
            self._error = ""

    def _try_continuing(self) -> bool:
        """Write only the changes if that is worthwhile, as it is while the log is down. Return True if it was done."""
        pending = self._writer.queue.entries
        confirmed = [number for number in self._saved_sizes if number not in pending]
        for number in confirmed:
            del self._saved_sizes[number]
        if self._error or 2 * sum(self._saved_sizes.values()) < max(PAGE_BYTES, self._chain_bytes):
            return False

        try:
            self._files.continue_chain(self._encode_changes(confirmed))
        except OSError:
            return False  # A new chain has less padding, so it may fit on a full disk. Its failure is reported.
        return True

    def _write_everything(self) -> None:
        self._saved_sizes.clear()
        self._chain_bytes = 0
        body = self._encode_changes([])
        if self._needs_reset:
            self._files.reset(body)
            self._needs_reset = False
        else:
            self._files.start_chain(body)

    def _encode_changes(self, confirmed: list[int]) -> bytes:
        """Return a record with the entries that the chain lacks, and count them as part of it."""
        entries = {}
        for number, entry in self._writer.queue.entries.items():
            is_close_record = bool(entry.device) and not isinstance(entry, MappedBatch)
            if number not in self._saved_sizes and not is_close_record:
                saved = entries[number] = SavedEntry.from_entry(entry)
                self._saved_sizes[number] = len(saved.value)
                self._chain_bytes += len(saved.value)

        record = OutboxRecord(
            entries,
            confirmed,
            self.marks.numbers,
            self._writer.log_id,
            self._writer.last_batches,
            self._last_erasure_us,
        )
        return msgspec.msgpack.encode(record)

    def list_problems(self) -> list[str]:
        problems = [] if self._erasure_wait is None else self._erasure_wait.list_problems()
        return [self._describe_error(), *problems] if self._error else problems

    def _describe_error(self) -> str:
        return (
            f"cannot write the outbox in {self._folder}: {self._error}; until that is fixed, a restart may store "
            "messages of sensors twice"
        )
