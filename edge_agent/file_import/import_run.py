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
from edgewater.file_formats import Batch, Readings, Rejected, read_batches
from edgewater.protocol import columns, wire
from edgewater.protocol.streams import DEAD_LETTER_CHARACTERS_MAX, DEAD_LETTERS, IMPORTED, READINGS, READINGS_TEXT
from edgewater.system.clock import Clock
from edgewater.system.crash_points import crash_point

from .device_senders import Lane, Lanes
from .import_store import Imported, Store, Waiting
from .progress_bar import Progress
from .replay_batcher import shown

__all__ = ["Importing", "Tally"]

LANES_MAX = 64
UNIT_ROWS = 16_384
"""The number of readings in a batch. At 20 bytes each, they always fit into BATCH_BYTES_MAX."""
WAITING_ROWS_MAX = 4 * limits.MIB
TEXT_CHARACTERS_MAX = 96 * limits.KIB
LETTER_CHARACTERS_MAX = 64 * limits.KIB
_PROPERTY = "import:sent"
_FUNCTION = IMPORTED
_PLACE_CHARACTERS = 100

assert UNIT_ROWS * 20 + 128 * limits.KIB < limits.BATCH_BYTES_MAX
assert 4 * TEXT_CHARACTERS_MAX + 2 * limits.STRING_BYTES_MAX <= limits.BATCH_BYTES_MAX
assert 4 * (LETTER_CHARACTERS_MAX + 3 * DEAD_LETTER_CHARACTERS_MAX) < limits.BATCH_BYTES_MAX


@dataclass(slots=True)
class Tally:
    """Counts for one file. `expired` counts the readings that are older than their table's retention."""

    rows: int = 0
    readings: int = 0
    rejected: int = 0
    expired: Counter[str] = field(default_factory=Counter)
    devices: set[str] = field(default_factory=set)


class _Piece(msgspec.Struct, array_like=True):
    """The columns of a pending chunk of readings, as they were read from the file."""

    names: tuple[str, ...]
    ts: bytes
    codes: bytes
    values: bytes | list[str]


class Importing:
    """One run of `edgewater import`."""

    def __init__(
        self, directory: Path, settings: AgentSettings, timeout_s: float, clock: Clock, lanes: Lanes | None = None
    ) -> None:
        """Open the import store in `directory`. Raise StopError if another import is using it."""
        self.store = Store(directory)
        self._clock = clock
        self._lanes = lanes or Lanes(directory / "devices", settings, timeout_s, clock)
        self._waiting = self.store.waiting()
        """The number of stored rows per device that have not been submitted to its spool."""
        self._handed: dict[str, int] = {}
        """The id of the last chunk submitted to each device's spool, whether accepted yet or not."""
        self._under_way: dict[str, int] = {}
        """The id of the last chunk that each spool is currently accepting."""
        self._sent: dict[str, int] = {}
        """The id up to which each device's chunks can be deleted from the store."""
        self.waited = bool(self._waiting)
        """Whether an earlier run left rows to send."""
        self.failed = False
        """Whether sending failed, as opposed to reading a file."""
        self.progress: Progress | None = None

    def read(self, file_id: int, file: Imported, path: Path, name: str, expires_us: Mapping[str, int]) -> Tally:
        """Read the rows after the file's stored position. They are sent in the background, and `finish` sends the rest.

        `name` labels the progress bar. Readings older than their table's entry in `expires_us` are counted as expired.
        """
        counts = Tally()
        self.progress = Progress(name, file.plan.row_count, self._clock, began=file.position.row)
        for batch in read_batches(file.plan, path, file.position):
            counts.rows += batch.rows
            counts.rejected += len(batch.rejected)
            chunks = self._pieces(batch, file, path, counts, expires_us)
            file = msgspec.structs.replace(file, position=batch.position, rows=file.rows + batch.rows)
            self._accept(file_id, file, chunks)
            self.progress.rows = counts.rows
            self.progress.end = file.position.row
            for rejected in batch.rejected:
                self.progress.put_aside(f"{path.name}:{rejected.row}", rejected.reason)
            self._wait(lambda: sum(self._waiting.values()) <= WAITING_ROWS_MAX)
        self._accept(file_id, msgspec.structs.replace(file, finished=True), [])
        return counts

    def _accept(self, file_id: int, file: Imported, chunks: Sequence[Waiting]) -> None:
        crash_point("import.accept.before")
        self.store.accept(file_id, file, chunks, self._sent.items())
        crash_point("import.accept.after")
        self._sent.clear()
        for device, rows, _, _ in chunks:
            self._waiting[device] = self._waiting.get(device, 0) + rows

    def _pieces(
        self, batch: Batch, file: Imported, path: Path, counts: Tally, expires_us: Mapping[str, int]
    ) -> list[Waiting]:
        chunks = []
        for stream, parts in ((READINGS, batch.numbers), (READINGS_TEXT, batch.texts)):
            before_us = expires_us.get(stream)
            for part in parts:
                device = file.device if part.device is None else self.store.device_of(part.device)
                counts.devices.add(device)
                counts.readings += len(part.ts_us)
                if before_us is not None and part.ts_us and min(part.ts_us) < before_us:
                    counts.expired[stream] += sum(ts_us < before_us for ts_us in part.ts_us)
                chunks += [(device, len(chunk.ts_us), stream, _encoded(chunk)) for chunk in _cut(part)]
        if batch.rejected:
            file_name = path.name[-_PLACE_CHARACTERS:].encode("utf-8", "backslashreplace").decode()
            chunks += _letters(file.device, batch.rejected, file_name, self._clock.time_us())
        return chunks

    def finish(self) -> None:
        """Wait until everything is durable in the log. Raise StopError if there is no progress."""
        self._wait(lambda: not self._waiting and all(sender.drained for sender in self._lanes.all()), everything=True)
        self._settle()
        self.store.forget(self._sent.items())

    def clear(self) -> None:
        if self.progress is not None:
            self.progress.clear()

    def close(self) -> None:
        """Close the connections and the store. Unsent rows remain for the next run."""
        for sender in self._lanes.all():
            self._lanes.close(sender)
        self.store.close()

    def _wait(self, condition: Any, *, everything: bool = False) -> None:
        try:
            self._lanes.wait_until(condition, lambda: self._turn(everything=everything))
        except StopError:
            self.failed = True
            raise

    def _turn(self, *, everything: bool = False) -> None:
        """Submit the rows of each device that has enough for a full batch.

        Partial batches are submitted too if `everything` is true or the store is more than half full.
        """
        self._settle()
        everything = everything or sum(self._waiting.values()) > WAITING_ROWS_MAX // 2
        ready = [device for device, rows in self._waiting.items() if everything or rows >= UNIT_ROWS]
        for device in sorted(ready, key=self._waiting.__getitem__, reverse=True):
            sender = self._lane(device)
            if sender is None:
                break
            if not sender.under_way:
                self._hand(sender)
        if self.progress is not None:
            self.progress.tick(lambda: (self._lanes.batches_waiting, self._lanes.trouble()))

    def _settle(self) -> None:
        for device in [device for device in self._under_way if not self._is_under_way(device)]:
            self._sent[device] = self._under_way.pop(device)

    def _is_under_way(self, device: str) -> bool:
        sender = self._lanes.find(device)
        # A sender is closed only after its spool has accepted the chunk.
        return sender is not None and sender.under_way

    def _lane(self, device: str) -> Lane | None:
        """Return the device's sender, or None if the maximum number of senders are open and all are busy."""
        sender = self._lanes.find(device)
        if sender is not None:
            return sender
        if len(self._lanes.all()) >= LANES_MAX:
            idle = next((other for other in self._lanes.all() if not other.under_way and other.drained), None)
            if idle is None:
                return None
            self._lanes.close(idle)
        sender = self._lanes.open(device)
        store_id, _, chunk_id = sender.spool.properties(_PROPERTY).get(_PROPERTY, "").partition(" ")
        if store_id == self.store.id and int(chunk_id) > self._handed.get(device, 0):
            # The spool accepted these chunks just before an earlier run was killed.
            self._handed[device] = int(chunk_id)
            self.store.forget([(device, int(chunk_id))])
            self._waiting[device] = self.store.waiting().get(device, 0)
        sender.start()
        return sender

    def _hand(self, sender: Lane) -> None:
        device = sender.device
        chunks = self.store.next(device, self._handed.get(device, 0), UNIT_ROWS)
        if not chunks:
            self._waiting.pop(device, None)
            return
        last_id = chunks[-1][0]
        sender.submit(_unit(chunks), {_PROPERTY: f"{self.store.id} {last_id}"})
        self._handed[device] = self._under_way[device] = last_id
        self._waiting[device] -= sum(rows for _, rows, _, _ in chunks)
        if self._waiting[device] <= 0:
            del self._waiting[device]


def _cut(part: Readings) -> Iterable[Readings]:
    """Split readings into parts that each fit into one batch."""
    if isinstance(part.values, array):
        ends = [*range(UNIT_ROWS, len(part.ts_us), UNIT_ROWS), len(part.ts_us)]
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


def _encoded(part: Readings) -> bytes:
    values = part.values.tobytes() if isinstance(part.values, array) else [str(value) for value in part.values]
    return msgspec.msgpack.encode(_Piece(part.names, part.ts_us.tobytes(), part.codes.tobytes(), values))


def _unit(chunks: Sequence[tuple[int, int, str, bytes]]) -> list[NewBatch]:
    """Convert chunks to batches. All numeric readings share one batch, and every other chunk becomes its own."""
    numeric_chunks = [msgspec.msgpack.decode(body, type=_Piece) for _, _, stream, body in chunks if stream == READINGS]
    batches = [_numbers(numeric_chunks)] if numeric_chunks else []
    for _, rows, stream, body in chunks:
        if stream == READINGS_TEXT:
            batches.append(_texts(msgspec.msgpack.decode(body, type=_Piece), rows))
        elif stream == DEAD_LETTERS:
            batches.append(NewBatch(DEAD_LETTERS, rows, body, _FUNCTION))
    return batches


def _codes(chunks: Sequence[_Piece]) -> tuple[array[int], tuple[str, ...]]:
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


def _numbers(chunks: Sequence[_Piece]) -> NewBatch:
    ts, values = array("q"), array("d")
    for chunk in chunks:
        assert isinstance(chunk.values, bytes), "numbers"
        ts.frombytes(chunk.ts)
        values.frombytes(chunk.values)
    codes, names = _codes(chunks)
    body = wire.encode_columns(
        [columns.timestamps("ts", ts), columns.dictionary("name", codes, names), columns.floats("value", values)]
    )
    return NewBatch(READINGS, len(ts), body, _FUNCTION)


def _texts(chunk: _Piece, rows: int) -> NewBatch:
    assert isinstance(chunk.values, list), "texts"
    codes, names = _codes([chunk])
    body = wire.encode_columns(
        [
            columns.timestamps("ts", array("q", chunk.ts)),
            columns.dictionary("name", codes, names),
            columns.strings("value", chunk.values),
        ]
    )
    return NewBatch(READINGS_TEXT, rows, body, _FUNCTION)


def _letters(device: str, rejected: Sequence[Rejected], file_name: str, now_us: int) -> list[Waiting]:
    """Group rejected rows into chunks of dead letters that are sure to fit into one batch each."""
    chunks = []
    part: list[Rejected] = []
    characters = 0
    for row in rejected:
        part.append(row)
        characters += min(len(row.text), DEAD_LETTER_CHARACTERS_MAX) + min(len(row.reason), DEAD_LETTER_CHARACTERS_MAX)
        if characters > LETTER_CHARACTERS_MAX:
            chunks.append((device, len(part), DEAD_LETTERS, _letter_body(part, file_name, now_us)))
            part = []
            characters = 0
    if part:
        chunks.append((device, len(part), DEAD_LETTERS, _letter_body(part, file_name, now_us)))
    return chunks


def _letter_body(part: Sequence[Rejected], file_name: str, now_us: int) -> bytes:
    return wire.encode_columns(
        [
            columns.timestamps("ts", [now_us] * len(part)),
            columns.strings("payload", [shown(row.text) for row in part]),
            columns.strings("reason", [shown(row.reason) for row in part]),
            columns.strings("place", [f"{file_name}:{row.row}" for row in part]),
        ]
    )
