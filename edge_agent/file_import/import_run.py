"""Import files into the log exactly once, even if the process is killed at any point.

    plan -> batches of the file -> import store (with the file position) -> each device's spool -> MQTT -> log

A file can interleave the rows of many devices. The store (`import_store.py`) groups them by device. A device's spool is
thus opened only when there is a batch worth sending, and a file can have more devices than there are open connections.

Each spool records the id of the last chunk it took from the store, in the same transaction as the batches. A chunk that
was in flight when the process died is therefore neither duplicated nor lost.

Limits: reading pauses while the store holds more than PENDING_ROWS_MAX readings. At most OPEN_SENDERS_MAX devices send
at once.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from edge_agent.settings import AgentSettings
from edge_agent.spool.spool import NewBatch
from edgewater import limits
from edgewater.errors import StopError
from edgewater.file_formats import DeviceReadings, FileBatch, RejectedRow, read_batches
from edgewater.protocol import columns, wire
from edgewater.protocol.streams import DEAD_LETTER_CHARACTERS_MAX, DEAD_LETTERS, IMPORTED, READINGS, READINGS_TEXT
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .device_senders import DeviceSender, DeviceSenderPool
from .import_store import ImportRecord, ImportStore, PendingChunk
from .progress_bar import ProgressBar
from .replay_batcher import to_storable_text

__all__ = ["ImportCounts", "Importer"]

OPEN_SENDERS_MAX = 64
BATCH_READINGS = 16_384
"""The number of readings in a batch. At 20 bytes each, they always fit into BATCH_BYTES_MAX."""
PENDING_ROWS_MAX = 4 * limits.MIB
TEXT_CHARACTERS_MAX = 96 * limits.KIB
DEAD_LETTER_BATCH_CHARACTERS_MAX = 64 * limits.KIB
_LAST_CHUNK_PROPERTY = "import:sent"
_FUNCTION = IMPORTED
_FILE_NAME_CHARACTERS_MAX = 100

assert BATCH_READINGS * 20 + 128 * limits.KIB < limits.BATCH_BYTES_MAX
assert 4 * TEXT_CHARACTERS_MAX + 2 * limits.STRING_BYTES_MAX <= limits.BATCH_BYTES_MAX
assert 4 * (DEAD_LETTER_BATCH_CHARACTERS_MAX + 3 * DEAD_LETTER_CHARACTERS_MAX) < limits.BATCH_BYTES_MAX


@dataclass(slots=True)
class ImportCounts:
    """Counts for one file. `expired` counts the readings that are older than their table's retention."""

    rows: int = 0
    readings: int = 0
    rejected: int = 0
    expired: Counter[str] = field(default_factory=Counter)
    devices: set[str] = field(default_factory=set)


class _StoredColumns(msgspec.Struct, array_like=True):
    """The columns of a pending chunk of readings, as they were read from the file."""

    names: tuple[str, ...]
    ts: bytes
    codes: bytes
    values: bytes | list[str]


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
        self._senders = lanes or DeviceSenderPool(directory / "devices", settings, timeout_s, clock)
        self._pending_rows = self.store.pending_row_counts()
        """The number of stored rows per device that have not been submitted to its spool."""
        self._submitted_ids: dict[str, int] = {}
        """The id of the last chunk submitted to each device's spool, whether accepted yet or not."""
        self._in_flight_ids: dict[str, int] = {}
        """The id of the last chunk that each spool is currently accepting."""
        self._accepted_ids: dict[str, int] = {}
        """The id up to which each device's chunks can be deleted from the store."""
        self.had_backlog = bool(self._pending_rows)
        """Whether an earlier run left rows to send."""
        self.failed = False
        """Whether sending failed, as opposed to reading a file."""
        self.progress: ProgressBar | None = None

    def import_file(
        self, file_id: int, file: ImportRecord, path: Path, name: str, expires_us: Mapping[str, int]
    ) -> ImportCounts:
        """Read the rows after the file's stored position. They are sent in the background, and `finish` sends the rest.

        `name` labels the progress bar. Readings older than their table's entry in `expires_us` are counted as expired.
        """
        counts = ImportCounts()
        self.progress = ProgressBar(name, file.plan.row_count, self._clock, began=file.position.row)
        for batch in read_batches(file.plan, path, file.position):
            counts.rows += batch.rows
            counts.rejected += len(batch.rejected)
            chunks = self._build_chunks(batch, file, path, counts, expires_us)
            file = msgspec.structs.replace(file, position=batch.position, rows=file.rows + batch.rows)
            self._store_chunks(file_id, file, chunks)
            self.progress.rows = counts.rows
            self.progress.end = file.position.row
            for rejected in batch.rejected:
                self.progress.report_unreadable_row(f"{path.name}:{rejected.row}", rejected.reason)
            self._wait(lambda: sum(self._pending_rows.values()) <= PENDING_ROWS_MAX)
        self._store_chunks(file_id, msgspec.structs.replace(file, finished=True), [])
        return counts

    def _store_chunks(self, file_id: int, file: ImportRecord, chunks: Sequence[PendingChunk]) -> None:
        crash_point("import.accept.before")
        self.store.accept(file_id, file, chunks, self._accepted_ids.items())
        crash_point("import.accept.after")
        self._accepted_ids.clear()
        for device, rows, _, _ in chunks:
            self._pending_rows[device] = self._pending_rows.get(device, 0) + rows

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
                chunks += [(device, len(chunk.ts_us), stream, _encode_chunk(chunk)) for chunk in _split_readings(part)]
        if batch.rejected:
            file_name = path.name[-_FILE_NAME_CHARACTERS_MAX:].encode("utf-8", "backslashreplace").decode()
            chunks += _build_dead_letter_chunks(file.device, batch.rejected, file_name, self._clock.time_us())
        return chunks

    def finish(self) -> None:
        """Wait until everything is durable in the log. Raise StopError if there is no progress."""
        self._wait(
            lambda: not self._pending_rows and all(sender.drained for sender in self._senders.open_senders()),
            everything=True,
        )
        self._record_accepted_chunks()
        self.store.delete_sent(self._accepted_ids.items())

    def clear_progress(self) -> None:
        if self.progress is not None:
            self.progress.clear()

    def close(self) -> None:
        """Close the connections and the store. Unsent rows remain for the next run."""
        for sender in self._senders.open_senders():
            self._senders.close(sender)
        self.store.close()

    def _wait(self, condition: Any, *, everything: bool = False) -> None:
        try:
            self._senders.wait_until(condition, lambda: self._submit_ready_devices(everything=everything))
        except StopError:
            self.failed = True
            raise

    def _submit_ready_devices(self, *, everything: bool = False) -> None:
        """Submit the rows of each device that has enough for a full batch.

        Partial batches are submitted too if `everything` is true or the store is more than half full.
        """
        self._record_accepted_chunks()
        everything = everything or sum(self._pending_rows.values()) > PENDING_ROWS_MAX // 2
        ready = [device for device, rows in self._pending_rows.items() if everything or rows >= BATCH_READINGS]
        for device in sorted(ready, key=self._pending_rows.__getitem__, reverse=True):
            sender = self._get_or_open_sender(device)
            if sender is None:
                break
            if not sender.in_flight:
                self._submit_next_chunks(sender)
        if self.progress is not None:
            self.progress.tick(lambda: (self._senders.pending_batches, self._senders.describe_problem()))

    def _record_accepted_chunks(self) -> None:
        for device in [device for device in self._in_flight_ids if not self._is_in_flight(device)]:
            self._accepted_ids[device] = self._in_flight_ids.pop(device)

    def _is_in_flight(self, device: str) -> bool:
        sender = self._senders.find(device)
        # A sender is closed only after its spool has accepted the chunk.
        return sender is not None and sender.in_flight

    def _get_or_open_sender(self, device: str) -> DeviceSender | None:
        """Return the device's sender, or None if the maximum number of senders are open and all are busy."""
        sender = self._senders.find(device)
        if sender is not None:
            return sender
        if len(self._senders.open_senders()) >= OPEN_SENDERS_MAX:
            idle = next(
                (other for other in self._senders.open_senders() if not other.in_flight and other.drained), None
            )
            if idle is None:
                return None
            self._senders.close(idle)
        sender = self._senders.open(device)
        store_id, _, chunk_id = (
            sender.spool.properties(_LAST_CHUNK_PROPERTY).get(_LAST_CHUNK_PROPERTY, "").partition(" ")
        )
        if store_id == self.store.id and int(chunk_id) > self._submitted_ids.get(device, 0):
            # The spool accepted these chunks just before an earlier run was killed.
            self._submitted_ids[device] = int(chunk_id)
            self.store.delete_sent([(device, int(chunk_id))])
            self._pending_rows[device] = self.store.pending_row_counts().get(device, 0)
        sender.start()
        return sender

    def _submit_next_chunks(self, sender: DeviceSender) -> None:
        device = sender.device
        chunks = self.store.next_chunks(device, self._submitted_ids.get(device, 0), BATCH_READINGS)
        if not chunks:
            self._pending_rows.pop(device, None)
            return
        last_id = chunks[-1][0]
        sender.submit(_build_batches(chunks), {_LAST_CHUNK_PROPERTY: f"{self.store.id} {last_id}"})
        self._submitted_ids[device] = self._in_flight_ids[device] = last_id
        self._pending_rows[device] -= sum(rows for _, rows, _, _ in chunks)
        if self._pending_rows[device] <= 0:
            del self._pending_rows[device]


def _split_readings(part: DeviceReadings) -> Iterable[DeviceReadings]:
    """Split readings into parts that each fit into one batch."""
    if isinstance(part.values, array):
        ends = [*range(BATCH_READINGS, len(part.ts_us), BATCH_READINGS), len(part.ts_us)]
    else:
        ends = []
        characters = 0
        for index, text in enumerate(part.values):
            characters += len(str(text)) + 20
            if characters > TEXT_CHARACTERS_MAX and (not ends or ends[-1] < index):
                ends.append(index)
                characters = len(str(text)) + 20
        ends = [end for end in ends if end] + [len(part.ts_us)]
    start = 0
    for end in ends:
        if end > start:
            yield part._replace(ts_us=part.ts_us[start:end], codes=part.codes[start:end], values=part.values[start:end])
        start = end


def _encode_chunk(part: DeviceReadings) -> bytes:
    values = part.values.tobytes() if isinstance(part.values, array) else [str(value) for value in part.values]
    return msgspec.msgpack.encode(_StoredColumns(part.names, part.ts_us.tobytes(), part.codes.tobytes(), values))


def _build_batches(chunks: Sequence[tuple[int, int, str, bytes]]) -> list[NewBatch]:
    """Convert chunks to batches. All numeric readings share one batch, and every other chunk becomes its own."""
    numeric_chunks = [
        msgspec.msgpack.decode(body, type=_StoredColumns) for _, _, stream, body in chunks if stream == READINGS
    ]
    batches = [_build_numeric_batch(numeric_chunks)] if numeric_chunks else []
    for _, rows, stream, body in chunks:
        if stream == READINGS_TEXT:
            batches.append(_build_text_batch(msgspec.msgpack.decode(body, type=_StoredColumns), rows))
        elif stream == DEAD_LETTERS:
            batches.append(NewBatch(DEAD_LETTERS, rows, body, _FUNCTION))
    return batches


def _merge_dictionaries(chunks: Sequence[_StoredColumns]) -> tuple[array[int], tuple[str, ...]]:
    """Merge the chunks' dictionary-encoded name columns, and return the codes and the shared list of names."""
    code_by_name: dict[str, int] = {}
    codes = array("i")
    for chunk in chunks:
        new_codes = [code_by_name.setdefault(name, len(code_by_name)) for name in chunk.names]
        chunk_codes = array("i", chunk.codes)
        codes.extend(
            chunk_codes
            if new_codes == list(range(len(new_codes)))
            else array("i", map(new_codes.__getitem__, chunk_codes))
        )
    return array("B", codes) if len(code_by_name) <= 256 else codes, tuple(code_by_name)


def _build_numeric_batch(chunks: Sequence[_StoredColumns]) -> NewBatch:
    ts, values = array("q"), array("d")
    for chunk in chunks:
        assert isinstance(chunk.values, bytes), "numbers"
        ts.frombytes(chunk.ts)
        values.frombytes(chunk.values)
    codes, names = _merge_dictionaries(chunks)
    body = wire.encode_columns(
        [
            columns.timestamp_column("ts", ts),
            columns.dictionary_column("name", codes, names),
            columns.float_column("value", values),
        ]
    )
    return NewBatch(READINGS, len(ts), body, _FUNCTION)


def _build_text_batch(chunk: _StoredColumns, rows: int) -> NewBatch:
    assert isinstance(chunk.values, list), "texts"
    codes, names = _merge_dictionaries([chunk])
    body = wire.encode_columns(
        [
            columns.timestamp_column("ts", array("q", chunk.ts)),
            columns.dictionary_column("name", codes, names),
            columns.string_column("value", chunk.values),
        ]
    )
    return NewBatch(READINGS_TEXT, rows, body, _FUNCTION)


def _build_dead_letter_chunks(
    device: str, rejected: Sequence[RejectedRow], file_name: str, now_us: int
) -> list[PendingChunk]:
    """Group rejected rows into chunks of dead letters that are sure to fit into one batch each."""
    chunks = []
    part: list[RejectedRow] = []
    characters = 0
    for row in rejected:
        part.append(row)
        characters += min(len(row.text), DEAD_LETTER_CHARACTERS_MAX) + min(len(row.reason), DEAD_LETTER_CHARACTERS_MAX)
        if characters > DEAD_LETTER_BATCH_CHARACTERS_MAX:
            chunks.append((device, len(part), DEAD_LETTERS, _encode_dead_letters(part, file_name, now_us)))
            part = []
            characters = 0
    if part:
        chunks.append((device, len(part), DEAD_LETTERS, _encode_dead_letters(part, file_name, now_us)))
    return chunks


def _encode_dead_letters(part: Sequence[RejectedRow], file_name: str, now_us: int) -> bytes:
    return wire.encode_columns(
        [
            columns.timestamp_column("ts", [now_us] * len(part)),
            columns.string_column("payload", [to_storable_text(row.text) for row in part]),
            columns.string_column("reason", [to_storable_text(row.reason) for row in part]),
            columns.string_column("place", [f"{file_name}:{row.row}" for row in part]),
        ]
    )
