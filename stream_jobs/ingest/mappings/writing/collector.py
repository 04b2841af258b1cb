"""Collect the rows of third-party messages into batches, and give each batch its (device, epoch, seq). No I/O.

A batch's `device` is its sender's name, which may be a producer name that many devices share (see `sessions.py`). Each
sender has a producer session, whose id is the epoch. The seq numbers the session's batches 1, 2, 3 and so on in append
order, across all mappings. A sender gets a new session each time the process starts, and after it was evicted for being
idle.

Guarantees: a number is never used for two batches. If the log loses records, every sender gets a new session.

Limits: `devices_max` senders are tracked, and more only while none of them is idle.
"""

import sys
from collections import OrderedDict, defaultdict
from collections.abc import Callable

from edgewater.protocol.names import epoch_created_s, new_epoch
from edgewater.protocol.wire import encode_close
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, UniformItems
from stream_jobs.ingest.mappings.definition.rules import READINGS_TEXT, Mapping

from .batch_rows import BatchColumns
from .mapped_batch import MESSAGE_BYTES, MappedBatch, PendingMessage


class BatchCollector:
    """Holds the open batches, keyed by device (or the shared session that carries it), mapping and stream.

    Each version of an edited mapping has its own batches, because their columns may differ.
    """

    def __init__(self, rows_max: int, session_of: Callable[[str], str] | None = None) -> None:
        self._rows_max = rows_max
        self._session_of = session_of
        self._open: dict[tuple[str, int, str], tuple[Mapping, BatchColumns, list[PendingMessage]]] = {}
        self._full: list[MappedBatch] = []
        self.bytes = 0
        self._first_arrival_us = 0

    def note_arrival(self, arrived_us: int) -> None:
        """Record when the journaled message arrived whose rows are added next."""
        if not 0 < self._first_arrival_us <= arrived_us:
            self._first_arrival_us = arrived_us

    @property
    def empty(self) -> bool:
        return not self._open and not self._full

    @property
    def has_full_batches(self) -> bool:
        return bool(self._full)

    def add(self, mapping: Mapping, item: DecodedItem, message: PendingMessage) -> None:
        """Add one item of `message`. The message cannot be acknowledged until the item is durable."""
        session_of = self._session_of
        session = item.device if session_of is None else session_of(item.device)
        if item.readings or item.row:
            self._add((session, id(mapping), mapping.stream), mapping, item, message)
        if item.texts:
            self._add((session, id(mapping), READINGS_TEXT), mapping, item, message)

    def add_all(self, mapping: Mapping, items: list[DecodedItem], message: PendingMessage) -> None:
        """Like `add()` for each item, but look up the batch only when it changes."""
        session_of = self._session_of or str
        key = ("", 0, "")
        rows = None
        for item in items:
            if item.texts or not item.readings:
                self.add(mapping, item, message)
                rows = None  # That may have closed the batch.
                continue

            session = session_of(item.device)
            if rows is None or session != key[0]:
                key = (session, id(mapping), mapping.stream)
                _, rows, messages = self._open.get(key) or self._open_batch(key, mapping)
                self._add_message(messages, message)

            self.bytes += item.bytes
            if rows.add(item, self._rows_max):
                self._close_batch(key)
                rows = None

    def _add(self, key: tuple[str, int, str], mapping: Mapping, item: DecodedItem, message: PendingMessage) -> None:
        _, rows, messages = self._open.get(key) or self._open_batch(key, mapping)
        self.bytes += item.bytes
        self._add_message(messages, message)
        if rows.add(item, self._rows_max):
            self._close_batch(key)

    def _open_batch(
        self, key: tuple[str, int, str], mapping: Mapping
    ) -> tuple[Mapping, BatchColumns, list[PendingMessage]]:
        batch = self._open[key] = (mapping, BatchColumns(mapping, key[2], shared=self._session_of is not None), [])
        return batch

    def _add_message(self, messages: list[PendingMessage], message: PendingMessage) -> None:
        # If several items of one message go into the same batch, the message waits for that batch only once.
        if not messages or messages[-1] is not message:
            message.left += 1
            messages.append(message)
            self.bytes += MESSAGE_BYTES

    def add_array(self, mapping: Mapping, items: UniformItems, message: PendingMessage) -> None:
        """Add all items of `message`, which may be a run. The rows are the same as with `add()` for each."""
        session_of = self._session_of or str
        sessions = {device: session_of(device) for device in {*items.devices}}
        if len({*sessions.values()}) == 1:
            self._add_to_session(mapping, sessions[items.devices[0]], items, message)
            return

        indexes: defaultdict[str, list[int]] = defaultdict(list)
        for index, device in enumerate(items.devices):
            indexes[sessions[device]].append(index)
        for session, selected in indexes.items():
            self._add_to_session(mapping, session, items.select(selected), message)

    def _add_to_session(self, mapping: Mapping, session: str, items: UniformItems, message: PendingMessage) -> None:
        if items.readings:
            self._add_uniform((session, id(mapping), mapping.stream), mapping, items, message, sys.maxsize)
        if items.texts:
            self._add_uniform((session, id(mapping), READINGS_TEXT), mapping, items, message, sys.maxsize)

    def add_uniform(self, mapping: Mapping, session: str, items: UniformItems, bytes_max: int = sys.maxsize) -> int:
        """Add items that need no acknowledgement to a session, until `bytes` reaches `bytes_max`. Return their number.

        They must have no texts. The batches are the same as with `add()` and a separate message for each.
        """
        key = (session, id(mapping), mapping.stream)
        if not items.has_odd_cells:
            return self._add_uniform(key, mapping, items, None, bytes_max)

        # Each of these rows can add a sibling column, and so fill its batch.
        rows = zip(items.devices, items.times_us, zip(*items.cells, strict=True), items.row_bytes, strict=True)
        for index, (device, time_us, row, size) in enumerate(rows):
            if self.bytes >= bytes_max:
                return index
            self._add(key, mapping, DecodedItem(device, time_us, False, {}, row, size), PendingMessage())
        return len(items.devices)

    def _add_uniform(
        self,
        key: tuple[str, int, str],
        mapping: Mapping,
        items: UniformItems,
        message: PendingMessage | None,
        bytes_max: int,
    ) -> int:
        added = 0
        item_bytes_max = max(items.row_bytes, default=items.bytes)
        device_bytes_max = max(map(len, items.devices), default=0)
        while added < len(items.devices) and self.bytes < bytes_max:
            _, rows, messages = self._open.get(key) or self._open_batch(key, mapping)
            count = min(
                len(items.devices) - added,
                rows.count_fitting(items, item_bytes_max + device_bytes_max, self._rows_max),
                max(1, (bytes_max - self.bytes) // (item_bytes_max + MESSAGE_BYTES)),
            )

            part = slice(added, added + count)
            self.bytes += items.count_bytes(part)
            if message is None:
                messages += [PendingMessage()] * count
                self.bytes += count * MESSAGE_BYTES
            else:
                self._add_message(messages, message)

            if rows.add_uniform(items, part, self._rows_max):
                self._close_batch(key)
            added += count
        return added

    def _close_batch(self, key: tuple[str, int, str]) -> None:
        mapping, rows, messages = self._open.pop(key)
        self.bytes -= rows.bytes + MESSAGE_BYTES * len(messages)
        batch = MappedBatch(key[0], mapping.function, rows.stream, rows.shared, len(rows), rows.encode_body(), messages)
        self._full.append(batch)
        self.bytes += batch.bytes

    def take_batches(self, *, everything: bool) -> list[MappedBatch]:
        """Remove and return the full batches or, with `everything`, all batches."""
        if everything:
            for key in list(self._open):
                self._close_batch(key)
        batches, self._full = self._full, []
        for batch in batches:
            self.bytes -= batch.bytes
            batch.first_arrival_us = self._first_arrival_us
        if not self._open:
            self._first_arrival_us = 0
        return batches


class _ProducerSession:
    """A device's producer session, with the last seq assigned and the last seq that is durable."""

    __slots__ = ("durable", "epoch", "seq")

    def __init__(self, epoch: int, seq: int = 0) -> None:
        self.epoch = epoch
        self.seq = self.durable = seq


class BatchNumbering:
    """Assigns producer sessions and seqs to the batches of all devices."""

    def __init__(self, devices_max: int, random_32: Callable[[], int]) -> None:
        self._devices_max = devices_max
        self._random_32 = random_32
        self._devices: OrderedDict[str, _ProducerSession] = OrderedDict()
        self._restored: dict[tuple[str, int], _ProducerSession] = {}
        """The sessions of earlier processes whose batches are sent again, by device and epoch. They get no new ones."""
        self._last_created_s = 0

    def __len__(self) -> int:
        return len(self._devices)

    def assign_seq(self, batch: MappedBatch, time_us: int) -> None:
        """Give the batch its device's session and next seq."""
        device = self._devices.get(batch.device) or self._add(batch.device, self._epoch_for(time_us))
        self._devices.move_to_end(batch.device)
        device.seq += 1
        batch.set_number(device.epoch, device.seq)

    def restore(self, batch: MappedBatch) -> None:
        """Expect a batch that an earlier process has numbered. Call this in the order of the seqs."""
        self._restored.setdefault((batch.device, batch.epoch), _ProducerSession(batch.epoch, batch.seq - 1))

    def _add(self, name: str, epoch: int, seq: int = 0) -> _ProducerSession:
        device = self._devices[name] = _ProducerSession(epoch, seq)
        return device

    def _epoch_for(self, time_us: int) -> int:
        """Return the session id for a device that has none."""
        # Many sessions may be created in the same second. The creation time only must not decrease.
        epoch = new_epoch(time_us, self._random_32(), self._last_created_s - 1)
        self._last_created_s = epoch_created_s(epoch)
        return epoch

    def mark_durable(self, batch: MappedBatch) -> bool:
        """Record that the batch is in the log.

        Return False and record nothing unless it is the next batch of its sender's current session. Deduplication skips
        a batch whose predecessor is missing.
        """
        device = self._restored.get((batch.device, batch.epoch)) or self._devices[batch.device]
        if batch.epoch != device.epoch or batch.seq != device.durable + 1:
            return False
        device.durable = batch.seq
        return True

    def renumber(self, pending: list[MappedBatch], time_us: int) -> None:
        """Start new sessions for all devices and renumber the pending batches in order, after the log lost records."""
        self._devices.clear()
        self._restored.clear()
        self._last_created_s += 1
        for batch in pending:
            self.assign_seq(batch, time_us)

    def close_idle_sessions(self, *, everything: bool = False) -> list[tuple[str, bytes]]:
        """Close idle sessions beyond `devices_max`, least recently used first, and return (device, close record) pairs.

        With `everything`, close all idle sessions.
        """
        close_records: list[tuple[str, bytes]] = []
        excess = len(self._devices) if everything else len(self._devices) - self._devices_max
        if excess <= 0:
            return close_records

        for name, device in list(self._devices.items()):
            if len(close_records) >= excess:
                break
            if device.durable == device.seq:
                del self._devices[name]
                close_records.append((name, encode_close(device=name, epoch=device.epoch, seq_last=device.seq)))
        return close_records
