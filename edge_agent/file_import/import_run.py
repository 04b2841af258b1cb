"""Import files into the log exactly once, even if the process is killed at any point.

plan -> batches of the file -> import store (with the file position) -> each device's spool -> MQTT -> log
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from edge_agent.settings import AgentSettings
from edgewater.file_formats import FileBatch, read_batches
from edgewater.protocol.streams import DEAD_LETTERS, IMPORTED, READINGS, READINGS_TEXT
from edgewater.system.clock import Clock

from .batches import build_dead_letter_batches, split_readings
from .device_senders import DeviceSenderPool
from .dispatcher import Dispatcher
from .import_backlog import ImportBacklog, encode_chunk
from .import_store import ImportRecord, ImportStore, PendingChunk
from .progress_bar import ProgressBar

__all__ = ["ImportCounts", "Importer"]


@dataclass(slots=True)
class ImportCounts:
    """Counts for one file. `expired` counts the readings that are older than their table's retention."""

    rows: int = 0
    readings: int = 0
    rejected: int = 0
    expired: Counter[str] = field(default_factory=Counter)
    devices: set[str] = field(default_factory=set)


class Importer:
    """One run of `edgewater import`."""

    def __init__(
        self,
        directory: Path,
        settings: AgentSettings,
        timeout_s: float,
        clock: Clock,
        lanes: DeviceSenderPool | None = None,
    ) -> None:
        """Open the import store in `directory`. Raise StopError if another import is using it."""
        self.store = ImportStore(directory)
        self._clock = clock
        self._senders = lanes or DeviceSenderPool(directory / "devices", settings, timeout_s, clock, is_live=False)
        self._backlog = ImportBacklog(self.store)
        self._dispatcher = Dispatcher(self._senders, self._backlog)
        self.had_backlog = bool(self._backlog.pending_rows)
        """Whether an earlier run left rows to send."""

    @property
    def failed(self) -> bool:
        """Whether sending failed, as opposed to reading a file."""
        return self._dispatcher.failed

    @property
    def progress(self) -> ProgressBar | None:
        """The progress of the current file."""
        return self._dispatcher.progress

    def import_file(
        self, file_id: int, file: ImportRecord, path: Path, name: str, expires_us: Mapping[str, int]
    ) -> ImportCounts:
        """Read the rows after the file's stored position. They are sent in the background, and `finish` sends the rest.

        `name` labels the progress bar. Readings older than their table's entry in `expires_us` are counted as expired.
        """
        counts = ImportCounts()
        progress = ProgressBar(name, file.plan.row_count, self._clock, began=file.position.row)
        self._dispatcher.progress = progress
        for batch in read_batches(file.plan, path, file.position):
            counts.rows += batch.rows
            counts.rejected += len(batch.rejected)
            chunks = self._build_chunks(batch, file, path, counts, expires_us)
            file = msgspec.structs.replace(file, position=batch.position, rows=file.rows + batch.rows)
            self._backlog.add(file_id, file, chunks)
            progress.rows = counts.rows
            progress.end = file.position.row
            for rejected in batch.rejected:
                progress.report_unreadable_row(f"{path.name}:{rejected.row}", rejected.reason)
            self._dispatcher.wait_for_room()
        self._backlog.add(file_id, msgspec.structs.replace(file, finished=True), [])
        return counts

    def _build_chunks(
        self, batch: FileBatch, file: ImportRecord, path: Path, counts: ImportCounts, expires_us: Mapping[str, int]
    ) -> list[PendingChunk]:
        chunks = []
        for stream, parts in ((READINGS, batch.numbers), (READINGS_TEXT, batch.texts)):
            before_us = expires_us.get(stream)
            for part in parts:
                device = file.device if part.device is None else self.store.resolve_device(part.device)
                counts.devices.add(device)
                counts.readings += len(part.ts_us)
                if before_us is not None and part.ts_us and min(part.ts_us) < before_us:
                    counts.expired[stream] += sum(ts_us < before_us for ts_us in part.ts_us)
                chunks += [(device, len(chunk.ts_us), stream, encode_chunk(chunk)) for chunk in split_readings(part)]
        for dead_letters in build_dead_letter_batches(batch.rejected, path.name, self._clock.time_us(), IMPORTED):
            chunks.append((file.device, dead_letters.rows, DEAD_LETTERS, dead_letters.body))
        return chunks

    def finish(self) -> None:
        """Wait until everything is durable in the log. Raise StopError if there is no progress."""
        self._dispatcher.drain()
        self._backlog.delete_sent()

    def clear_progress(self) -> None:
        if self.progress is not None:
            self.progress.clear()

    def close(self) -> None:
        """Close the connections and the store. Unsent rows remain for the next run."""
        self._senders.close_all()
        self.store.close()
