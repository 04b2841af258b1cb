"""Import files into the log exactly once, and undo imports, even if the process is killed at any point.

    file -> import store, compared with earlier imports and live readings -> backlog -> spools -> MQTT -> log

One transaction of the store reads a file, compares it, and records which rows to send and which to delete. A question
rolls it back. After the commit the file is no longer needed, and any later run completes the work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import msgspec

from edge_agent.file_import.batches import build_dead_letter_batches, limit_names, split_readings
from edge_agent.file_import.device_senders import DeviceSenderPool
from edge_agent.file_import.dispatcher import Dispatcher
from edge_agent.file_import.progress_bar import ProgressBar
from edge_agent.settings import AgentSettings
from edgewater.errors import RetryError, StopError
from edgewater.file_formats import FileBatch, Question, RejectedRow
from edgewater.protocol.imported_rows import ImportedRows
from edgewater.protocol.streams import DEAD_LETTERS, IMPORTED
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .file_staging import ImportCounts, stage_file
from .import_backlog import ImportBacklog, encode_chunk
from .import_history import ImportRequest, PlannedImport, find_or_plan_import
from .import_store import ImportEntry, ImportStore, PendingChunk
from .lake_deletions import LakeDeletions
from .live_overlap import LiveComparison
from .new_times import keep_only_new_times
from .overlap_question import ask_about_conflicts, ask_about_correction, ask_about_other_table
from .row_changes import RowChanges
from .row_store import Block, RowStore
from .series import to_device_readings

__all__ = ["ImportCounts", "Importer", "UndoCounts"]

HANDOVER_ROWS = 262_144
"""About this many rows are handed to the backlog in one transaction."""
_UNTAGGED = (
    "an older release made import {}, so its rows cannot be identified; `edgewater devices delete-readings` deletes a "
    "device's readings by period"
)


class UndoCounts(NamedTuple):
    """What an undo deletes, and the readings that stay because other imports contain them."""

    readings: int
    dead_letters: int
    kept: int


class _QuestionError(Exception):
    """Rolls back the import of a file."""

    def __init__(self, question: Question) -> None:
        self.question = question


class Importer:
    """One run of `edgewater import` or `edgewater imports undo`."""

    def __init__(
        self,
        directory: Path,
        settings: AgentSettings,
        timeout_s: float,
        clock: Clock,
        lanes: DeviceSenderPool | None = None,
        open_lake: Callable[[], ImportedRows | None] = lambda: None,
    ) -> None:
        """Open the import store in `directory`. Raise StopError if another import is using it."""
        self.store = ImportStore(directory)
        self._clock = clock
        self._senders = lanes or DeviceSenderPool(directory / "devices", settings, timeout_s, clock, is_live=False)
        self._backlog = ImportBacklog(self.store)
        self._dispatcher = Dispatcher(self._senders, self._backlog)
        self._rows = RowStore(self.store)
        self._changes = RowChanges(self.store)
        self._changes.forget_deleted_rows()
        self.deletions = LakeDeletions(self.store, open_lake, timeout_s)
        self._live = LiveComparison(self.store, self.deletions.get_lake)
        self._deletion_error: StopError | RetryError | None = None
        self.had_backlog = bool(self._backlog.pending_rows or self._rows.find("queued"))
        """Whether an earlier run left rows to send."""
        if self.had_backlog:
            # No file may be left to read, and without a display nobody would learn why sending waits.
            self._dispatcher.progress = ProgressBar("resuming", 0, clock)

    @property
    def failed(self) -> bool:
        """Whether sending failed, as opposed to reading a file."""
        return self._dispatcher.failed

    @property
    def progress(self) -> ProgressBar | None:
        """The progress of the current file."""
        return self._dispatcher.progress

    def plan(self, request: ImportRequest) -> PlannedImport | Question:
        """Return what is left to import of a file, or a question. Raise StopError if the file cannot be read."""
        return find_or_plan_import(self.store, request, self._live.has_lost_rows)

    def import_file(
        self, planned: PlannedImport, path: Path, name: str, expires_us: Mapping[str, int], overlap: str = ""
    ) -> ImportCounts | Question:
        """Import the rows after the file's position. They are sent in the background, and `finish` sends the rest.

        `name` labels the progress bar. Readings older than their table's entry in `expires_us` are counted as expired.
        If the file contradicts earlier imports, a question is returned unless `overlap` has an answer to it.
        """
        file = planned.record
        progress = ProgressBar(name, file.plan.row_count, self._clock, began=file.position.row)
        self._dispatcher.progress = progress
        self._apply_queued_changes()
        if overlap == "replace":
            self._drain()

        def report(batch: FileBatch, counts: ImportCounts) -> None:
            progress.rows = max(0, counts.rows)
            progress.end = batch.position.row
            for rejected in batch.rejected:
                if rejected.row >= file.position.line:
                    progress.report_unreadable_row(f"{path.name}:{rejected.row}", rejected.reason)
            progress.tick(lambda: (self._senders.pending_batches, ""))

        try:
            with self.store.transaction():
                import_id = file.import_id or self.store.add_import(file, self._clock.time_us())
                file = msgspec.structs.replace(file, import_id=import_id)
                finished, counts = stage_file(self.store, file, path, expires_us, report, planned.source)
                if overlap == "again":
                    self._changes.queue_all()
                else:
                    self._compare(planned, counts, may_replace=overlap == "replace", only_new=overlap == "only-new")
                counts.uncorrected = self._live.count_missed_corrections(import_id)
                counts.frozen_tables = self._live.list_frozen_tables(import_id)
                if counts.live.skipped or counts.live.outranked or counts.live.others:
                    finished = msgspec.structs.replace(finished, overlaps_live=True)
                added = counts.readings - counts.withdrawn
                self.store.record_file(finished, self._clock.time_us(), added, counts.skipped, counts.replaced)
                crash_point("import.compare.before_commit")
        except _QuestionError as error:
            return error.question
        crash_point("import.compare.after_commit")
        self._apply_queued_changes()
        return counts

    def _compare(self, planned: PlannedImport, counts: ImportCounts, *, may_replace: bool, only_new: bool) -> None:
        """Queue the new rows, and replace those that they contradict. Raise _QuestionError unless that is allowed."""
        corrected = {}
        for entry in map(self.store.read_import, planned.corrects):
            if not entry.tag:
                raise _QuestionError(ask_about_correction(entry, 0, _UNTAGGED.format(entry.id), planned.revision))
            if missing := self._changes.count_missing(entry.id):
                corrected[entry] = missing
        # The deletions so far are those of a half-written line, which can wait until the lake is within reach.
        last_deletion = self.deletions.last_id()
        corrections = self._live.find_corrected_imports()
        kept = self._list_other_files(planned, counts.import_id) if only_new else set()
        overlap = self._changes.queue_differences(
            counts.import_id, planned.other_tables, corrections, has_texts=bool(planned.record.options.texts), kept=kept
        )
        counts.live = self._live.skip_live_rows(counts.import_id, only_new)
        if kept:
            counts.outranked = keep_only_new_times(self.store, counts.import_id, kept, corrections)
        counts.identical = overlap.identical
        counts.replaced = overlap.replaced.total()
        self.store.record_replacements(counts.import_id, overlap.replaced)
        for import_id in sorted({*(entry.id for entry in corrected), *planned.completes}):
            counts.replaced += self._changes.retire(import_id, "replaced")[0]
        conflicts = {holder: count for holder, count in overlap.replaced.items() if holder not in planned.completes}
        if not corrected and not conflicts:
            return
        if may_replace:
            self.deletions.check(last_deletion, wait=True)
            return
        if other_tables := conflicts.keys() & planned.other_tables:
            raise _QuestionError(ask_about_other_table(min(other_tables)))
        try:
            self.deletions.check(last_deletion, wait=False)
            obstacle = ""
        except (StopError, RetryError) as error:
            obstacle = str(error)
        if corrected:
            raise _QuestionError(ask_about_correction(*next(iter(corrected.items())), obstacle, planned.revision))
        example = next(iter(overlap.examples.values()))
        raise _QuestionError(
            ask_about_conflicts(self.store, conflicts, example, obstacle, planned.record.plan.time.zone)
        )

    def _list_other_files(self, planned: PlannedImport, import_id: int) -> set[int]:
        """Return the imports that have not read this file. If it contradicts its own imports, a question remains."""
        same_file = {import_id, *planned.corrects, *planned.completes, *planned.other_tables}
        return {entry.id for entry in self.store.list_imports()} - same_file

    def undo(self, import_id: int, confirm: Callable[[ImportEntry, UndoCounts], None]) -> None:
        """Delete an import's rows from the lake, unless `confirm` raises an error.

        If the import has been undone already, only the deletions that are still queued are carried out.
        Raise StopError if its rows cannot be identified or reached; nothing has changed then.
        """
        entry = self.store.read_import(import_id)
        if not entry.tag:
            raise StopError(_UNTAGGED.format(import_id))
        self.deletions.require_lake()
        self._drain()
        if entry.state == "imported":
            with self.store.transaction():
                last_deletion = self.deletions.last_id()
                contained = self._changes.count_readings(import_id)
                readings, dead_letters = self._changes.retire(import_id, "undone")
                self.deletions.check(last_deletion, wait=True)
                confirm(entry, UndoCounts(readings, dead_letters, contained - readings))
                crash_point("import.undo.before_commit")
        self.deletions.run()

    def _apply_queued_changes(self) -> None:
        """Delete the replaced rows, and then hand the queued ones to the backlog."""
        if self._deletion_error is None and self.deletions.last_id():
            try:
                if self.deletions.has_lake:
                    self._drain()
                    self.deletions.run()
            except (StopError, RetryError) as error:
                if self.failed:
                    raise
                # A lake that is down must not hold back new rows. `finish` raises the error.
                self._deletion_error = error
        group: list[Block] = []
        rows = 0
        for block in (blocks := self._rows.find("queued")):
            group.append(block)
            rows += block.rows
            if rows >= HANDOVER_ROWS or block is blocks[-1]:
                self._hand_over(group)
                group = []
                rows = 0

    def _hand_over(self, blocks: list[Block]) -> None:
        entries = {number: self.store.read_import(number) for number in {block.label.import_id for block in blocks}}
        chunks = [chunk for block in blocks for chunk in self._build_chunks(block, entries[block.label.import_id])]
        self._backlog.add(chunks, lambda: self._rows.set_role(blocks, "sent"))
        self._dispatcher.wait_for_room()

    def _build_chunks(self, block: Block, entry: ImportEntry) -> Iterator[PendingChunk]:
        device = block.label.device
        stream = block.label.stream
        series = self._rows.read(block)
        if stream == DEAD_LETTERS:
            rejected = sorted(
                RejectedRow(line, str(text), reason) for item in series for reason, line, text in item.iterate_keys()
            )
            file_name = "query" if entry.path.startswith("--sql ") else Path(entry.path).name
            for batch in build_dead_letter_batches(rejected, file_name, self._clock.time_us(), IMPORTED):
                yield PendingChunk(device, batch.rows, stream, batch.body, entry.tag)
        else:
            for group in limit_names(series, lambda item: [item.name]):
                for part in split_readings(to_device_readings(group)):
                    yield PendingChunk(device, len(part.ts_us), stream, encode_chunk(part), entry.tag)

    def _drain(self) -> None:
        self._dispatcher.drain()
        self._backlog.delete_sent()

    def finish(self) -> None:
        """Wait until everything is durable in the log. Raise StopError if there is no progress.

        Then raise the error of a deletion that has failed. The next run repeats that deletion.
        """
        self._apply_queued_changes()
        self._drain()
        if self._deletion_error is not None:
            raise self._deletion_error

    def clear_progress(self) -> None:
        if self.progress is not None:
            self.progress.clear()

    def close(self) -> None:
        """Close the connections and the store. Unsent rows remain for the next run."""
        self._senders.close_all()
        self.deletions.close()
        self.store.close()
