"""Brings files into the log, each row once, whatever is killed at any moment.

    plan -> batches of a file -> store (with the position behind them) -> each device's spool -> MQTT -> log

Files hold the rows of many devices mixed. The store (`import_store.py`) collects them by device, so that a device's
spool is opened when there is a batch worth sending, and files may have more devices than connections are open.

A spool keeps, in the transaction of its batches, up to which number of the store it has them. So what was under way
when the process died is neither sent again nor left out.

**Bounds**: WAITING_ROWS_MAX readings in the store, then reading waits; LANES_MAX devices at once.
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
"""Readings of a batch: with 20 bytes each they stay below BATCH_BYTES_MAX whatever they are."""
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
    """What was read. `expired`: by table, readings that are older than it keeps them."""

    rows: int = 0
    readings: int = 0
    rejected: int = 0
    expired: Counter[str] = field(default_factory=Counter)
    devices: set[str] = field(default_factory=set)


class _Piece(msgspec.Struct, array_like=True):
    """Readings that wait: columns as they came from the file."""

    names: tuple[str, ...]
    ts: bytes
    codes: bytes
    values: bytes | list[str]


class Importing:
    """One run of `edgewater import`."""

    def __init__(
        self, directory: Path, settings: AgentSettings, timeout_s: float, clock: Clock, lanes: Lanes | None = None
    ) -> None:
        """`directory` keeps what was imported; StopError when another import uses it."""
        self.store = Store(directory)
        self._clock = clock
        self._lanes = lanes or Lanes(directory / "devices", settings, timeout_s, clock)
        self._waiting = self.store.waiting()
        """Rows in the store by device, without those handed to its spool."""
        self._handed: dict[str, int] = {}
        """Up to which number of the store a device's spool has it, or is just taking it."""
        self._under_way: dict[str, int] = {}
        """The number that a spool is just taking."""
        self._sent: dict[str, int] = {}
        """What the store may forget."""
        self.waited = bool(self._waiting)
        """Whether an earlier run has left something to send."""
        self.failed = False
        """Whether the way to the log is what ended it."""
        self.progress: Progress | None = None

    # -- a file ------------------------------------------------------------------------------------------------

    def read(self, number: int, file: Imported, path: Path, name: str, expires_us: Mapping[str, int]) -> Tally:
        """Take in the rows behind the file's position; they are sent meanwhile, the last of them by `finish`.

        `name` is shown; what is before `expires_us` of its table will not be kept.
        """
        tally = Tally()
        self.progress = Progress(name, file.plan.row_count, self._clock, began=file.position.row)
        for batch in read_batches(file.plan, path, file.position):
            tally.rows += batch.rows
            tally.rejected += len(batch.rejected)
            waiting = self._pieces(batch, file, path, tally, expires_us)
            file = msgspec.structs.replace(file, position=batch.position, rows=file.rows + batch.rows)
            self._accept(number, file, waiting)
            self.progress.rows, self.progress.end = tally.rows, file.position.row
            for each in batch.rejected:
                self.progress.put_aside(f"{path.name}:{each.row}", each.reason)
            self._wait(lambda: sum(self._waiting.values()) <= WAITING_ROWS_MAX)
        self._accept(number, msgspec.structs.replace(file, finished=True), [])
        return tally

    def _accept(self, number: int, file: Imported, waiting: Sequence[Waiting]) -> None:
        crash_point("import.accept.before")
        self.store.accept(number, file, waiting, self._sent.items())
        crash_point("import.accept.after")
        self._sent.clear()
        for device, rows, _, _ in waiting:
            self._waiting[device] = self._waiting.get(device, 0) + rows

    def _pieces(
        self, batch: Batch, file: Imported, path: Path, tally: Tally, expires_us: Mapping[str, int]
    ) -> list[Waiting]:
        found = []
        for stream, parts in ((READINGS, batch.numbers), (READINGS_TEXT, batch.texts)):
            before_us = expires_us.get(stream)
            for part in parts:
                device = file.device if part.device is None else self.store.device_of(part.device)
                tally.devices.add(device)
                tally.readings += len(part.ts_us)
                if before_us is not None and part.ts_us and min(part.ts_us) < before_us:
                    tally.expired[stream] += sum(ts_us < before_us for ts_us in part.ts_us)
                found += [(device, len(cut.ts_us), stream, _encoded(cut)) for cut in _cut(part)]
        if batch.rejected:
            place = path.name[-_PLACE_CHARACTERS:].encode("utf-8", "backslashreplace").decode()
            found += _letters(file.device, batch.rejected, place, self._clock.time_us())
        return found

    # -- devices -----------------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Wait until everything is durable in the log. StopError when there is no progress."""
        self._wait(lambda: not self._waiting and all(lane.drained for lane in self._lanes.all()), everything=True)
        self._settle()
        self.store.forget(self._sent.items())

    def clear(self) -> None:
        """Take the progress bar away."""
        if self.progress is not None:
            self.progress.clear()

    def close(self) -> None:
        """End connections; what waits stays for the next run."""
        for lane in self._lanes.all():
            self._lanes.close(lane)
        self.store.close()

    def _wait(self, condition: Any, *, everything: bool = False) -> None:
        try:
            self._lanes.wait_until(condition, lambda: self._turn(everything=everything))
        except StopError:
            self.failed = True
            raise

    def _turn(self, *, everything: bool = False) -> None:
        """Give spools what is worth a batch; `everything`: also what is not, as when too much waits."""
        self._settle()
        everything = everything or sum(self._waiting.values()) > WAITING_ROWS_MAX // 2
        full = [device for device, rows in self._waiting.items() if everything or rows >= UNIT_ROWS]
        for device in sorted(full, key=self._waiting.__getitem__, reverse=True):
            lane = self._lane(device)
            if lane is None:
                break
            if not lane.under_way:
                self._hand(lane)
        if self.progress is not None:
            self.progress.tick(lambda: (self._lanes.batches_waiting, self._lanes.trouble()))

    def _settle(self) -> None:
        """Note what the spools have by now."""
        for device in [device for device in self._under_way if not self._is_under_way(device)]:
            self._sent[device] = self._under_way.pop(device)

    def _is_under_way(self, device: str) -> bool:
        lane = self._lanes.find(device)
        # One that was closed had taken it.
        return lane is not None and lane.under_way

    def _lane(self, device: str) -> Lane | None:
        """The device's open spool; None while too many others are at work."""
        lane = self._lanes.find(device)
        if lane is not None:
            return lane
        if len(self._lanes.all()) >= LANES_MAX:
            idle = next((each for each in self._lanes.all() if not each.under_way and each.drained), None)
            if idle is None:
                return None
            self._lanes.close(idle)
        lane = self._lanes.open(device)
        store, _, number = lane.spool.properties(_PROPERTY).get(_PROPERTY, "").partition(" ")
        if store == self.store.id and int(number) > self._handed.get(device, 0):
            # It had them when an earlier run was killed.
            self._handed[device] = int(number)
            self.store.forget([(device, int(number))])
            self._waiting[device] = self.store.waiting().get(device, 0)
        lane.start()
        return lane

    def _hand(self, lane: Lane) -> None:
        device = lane.device
        found = self.store.next(device, self._handed.get(device, 0), UNIT_ROWS)
        if not found:
            self._waiting.pop(device, None)
            return
        last = found[-1][0]
        lane.submit(_unit(found), {_PROPERTY: f"{self.store.id} {last}"})
        self._handed[device] = self._under_way[device] = last
        self._waiting[device] -= sum(rows for _, rows, _, _ in found)
        if self._waiting[device] <= 0:
            del self._waiting[device]


# -- columns -------------------------------------------------------------------------------------------------------


def _cut(part: Readings) -> Iterable[Readings]:
    """Pieces that fit into a batch each."""
    if isinstance(part.values, array):
        ends = [*range(UNIT_ROWS, len(part.ts_us), UNIT_ROWS), len(part.ts_us)]
    else:
        ends, characters = [], 0
        for at, text in enumerate(part.values):
            characters += len(str(text)) + 20
            if characters > TEXT_CHARACTERS_MAX and (not ends or ends[-1] < at):
                ends.append(at)
                characters = len(str(text)) + 20
        ends = [end for end in ends if end] + [len(part.ts_us)]
    start = 0
    for end in ends:
        if end > start:
            yield part._replace(ts_us=part.ts_us[start:end], codes=part.codes[start:end], values=part.values[start:end])
        start = end


def _encoded(part: Readings) -> bytes:
    values = part.values.tobytes() if isinstance(part.values, array) else [str(each) for each in part.values]
    return msgspec.msgpack.encode(_Piece(part.names, part.ts_us.tobytes(), part.codes.tobytes(), values))


def _unit(found: Sequence[tuple[int, int, str, bytes]]) -> list[NewBatch]:
    """What waits as batches: one for all readings that are numbers, the others as they are."""
    pieces = [msgspec.msgpack.decode(body, type=_Piece) for _, _, stream, body in found if stream == READINGS]
    batches = [_numbers(pieces)] if pieces else []
    for _, rows, stream, body in found:
        if stream == READINGS_TEXT:
            batches.append(_texts(msgspec.msgpack.decode(body, type=_Piece), rows))
        elif stream == DEAD_LETTERS:
            batches.append(NewBatch(DEAD_LETTERS, rows, body, _FUNCTION))
    return batches


def _codes(pieces: Sequence[_Piece]) -> tuple[array[int], tuple[str, ...]]:
    """The codes of all pieces for one list of names."""
    known: dict[str, int] = {}
    codes = array("i")
    for piece in pieces:
        new = [known.setdefault(name, len(known)) for name in piece.names]
        own = array("i", piece.codes)
        codes.extend(own if new == list(range(len(new))) else array("i", map(new.__getitem__, own)))
    return array("B", codes) if len(known) <= 256 else codes, tuple(known)


def _numbers(pieces: Sequence[_Piece]) -> NewBatch:
    ts, values = array("q"), array("d")
    for piece in pieces:
        assert isinstance(piece.values, bytes), "numbers"
        ts.frombytes(piece.ts)
        values.frombytes(piece.values)
    codes, names = _codes(pieces)
    body = wire.encode_columns(
        [columns.timestamps("ts", ts), columns.dictionary("name", codes, names), columns.floats("value", values)]
    )
    return NewBatch(READINGS, len(ts), body, _FUNCTION)


def _texts(piece: _Piece, rows: int) -> NewBatch:
    assert isinstance(piece.values, list), "texts"
    codes, names = _codes([piece])
    body = wire.encode_columns(
        [
            columns.timestamps("ts", array("q", piece.ts)),
            columns.dictionary("name", codes, names),
            columns.strings("value", piece.values),
        ]
    )
    return NewBatch(READINGS_TEXT, rows, body, _FUNCTION)


def _letters(device: str, rejected: Sequence[Rejected], place: str, now_us: int) -> list[Waiting]:
    """Dead letters, as many a batch as surely fit."""
    found, part, characters = [], list[Rejected](), 0
    for each in rejected:
        part.append(each)
        characters += min(len(each.text), DEAD_LETTER_CHARACTERS_MAX) + min(
            len(each.reason), DEAD_LETTER_CHARACTERS_MAX
        )
        if characters > LETTER_CHARACTERS_MAX:
            found.append((device, len(part), DEAD_LETTERS, _letter_body(part, place, now_us)))
            part, characters = [], 0
    if part:
        found.append((device, len(part), DEAD_LETTERS, _letter_body(part, place, now_us)))
    return found


def _letter_body(part: Sequence[Rejected], place: str, now_us: int) -> bytes:
    return wire.encode_columns(
        [
            columns.timestamps("ts", [now_us] * len(part)),
            columns.strings("payload", [shown(each.text) for each in part]),
            columns.strings("reason", [shown(each.reason) for each in part]),
            columns.strings("place", [f"{place}:{each.row}" for each in part]),
        ]
    )
