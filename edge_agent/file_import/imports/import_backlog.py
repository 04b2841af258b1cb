"""Keep the backlog of an import in the import store.

Each spool records the id of the last chunk it took from the store, in the same transaction as the batches. A chunk that
was in flight when the process died is therefore neither duplicated nor lost. The store keeps each device's last
chunk until everything is durable in the log, so that the run after a crash opens that device's spool and drains it.

Limits: the backlog is full when the store holds more than PENDING_ROWS_MAX readings.
"""

from __future__ import annotations

import dataclasses
from array import array
from collections.abc import Callable, Sequence

import msgspec

from edge_agent.file_import.batches import BATCH_READINGS, assign_to_child, build_readings_batch, limit_names
from edge_agent.file_import.device_senders import DeviceSender
from edge_agent.spool.sessions import SpoolSession
from edge_agent.spool.spool import NewBatch, Spool
from edgewater import limits
from edgewater.file_formats import DeviceReadings
from edgewater.protocol.decoding_types import prepare_type
from edgewater.protocol.names import CHILD_SEPARATOR
from edgewater.protocol.streams import DEAD_LETTERS, IMPORTED, READINGS, READINGS_TEXT
from edgewater.system.crash_points import crash_point

from .import_store import ImportStore, PendingChunk

PENDING_ROWS_MAX = 4 * limits.MIB
_LAST_CHUNK_PROPERTY = "import:sent"


class _StoredColumns(msgspec.Struct, array_like=True):
    """The columns of a pending chunk of readings, as they were read from the file."""

    names: tuple[str, ...]
    ts: bytes
    codes: bytes
    values: bytes | list[str]


class ImportBacklog:
    """The `Backlog` of an import, which starts with the rows that an earlier run left in the store."""

    def __init__(self, store: ImportStore) -> None:
        self._store = store
        self.pending_rows = store.pending_row_counts()
        self.rows_max = PENDING_ROWS_MAX
        self._submitted_ids: dict[str, int] = {}
        """The id of the last chunk submitted to each device's spool, whether accepted yet or not."""
        self._in_flight_ids: dict[DeviceSender, int] = {}
        """The id of the last chunk that each spool is currently accepting."""
        self._accepted_ids: dict[str, int] = {}
        """The id up to which each device's chunks can be deleted from the store, which excludes its last one."""
        self._spools: dict[str, tuple[Spool, list[SpoolSession]]] = {}
        """Each device's spool, with the sessions that it had when it was opened and may have deleted since."""
        self._active_devices: set[str] = set()
        """The devices that have had chunks since the last `delete_sent`."""

    def add(self, chunks: Sequence[PendingChunk], record: Callable[[], None]) -> None:
        """Store chunks, and call `record` in the same transaction."""
        self._record_accepted_chunks()
        crash_point("import.accept.before")
        with self._store.transaction():
            self._store.delete_sent(self._accepted_ids.items())
            self._store.add_chunks(chunks)
            record()
        crash_point("import.accept.after")
        self._accepted_ids.clear()
        for chunk in chunks:
            self.pending_rows[chunk.device] = self.pending_rows.get(chunk.device, 0) + chunk.rows

    def delete_sent(self) -> None:
        """Delete all submitted chunks, which must be durable in the log, and record the batches that they became."""
        with self._store.transaction():
            self._store.delete_sent((device, self._submitted_ids.get(device, 0)) for device in self._active_devices)
            for device in self._active_devices:
                spool, earlier = self._spools[device]
                sessions = (*earlier, *spool.list_sessions())
                self._store.write_sessions(device, {s.epoch: s.acknowledged for s in sessions if s.acknowledged})
        self._active_devices.clear()

    def _record_accepted_chunks(self) -> None:
        for sender in [sender for sender in self._in_flight_ids if not sender.in_flight]:
            self._accepted_ids[sender.device] = self._in_flight_ids.pop(sender) - 1

    def is_full(self) -> bool:
        return sum(self.pending_rows.values()) > self.rows_max

    def has_full_batch(self, device: str) -> bool:
        return self.pending_rows[device] >= BATCH_READINGS

    def reconcile(self, sender: DeviceSender) -> None:
        device = sender.device
        sessions = sender.spool.list_sessions()
        self._spools[device] = sender.spool, sessions
        if not sender.spool.drained:
            # The sender deletes these sessions once it has drained them, and a crash may follow.
            self._store.write_sessions(device, {item.epoch: item.last_seq for item in sessions if item.last_seq})
        last_chunk = sender.spool.properties(_LAST_CHUNK_PROPERTY).get(_LAST_CHUNK_PROPERTY, "")
        store_id, _, chunk_id = last_chunk.partition(" ")
        if store_id == self._store.id and int(chunk_id) > self._submitted_ids.get(device, 0):
            # The spool accepted these chunks in an earlier run. They count as pending until `submit_next` finds none.
            self._submitted_ids[device] = int(chunk_id)
            self._accepted_ids[device] = int(chunk_id) - 1

    def submit_next(self, sender: DeviceSender) -> None:
        self._record_accepted_chunks()
        device = sender.device
        self._active_devices.add(device)
        chunks = self._store.next_chunks(device, self._submitted_ids.get(device, 0), BATCH_READINGS)
        if chunks:
            last_id = chunks[-1][0]
            batches = _build_batches([chunk for _, chunk in chunks])
            if child := device.partition(CHILD_SEPARATOR)[2]:
                batches = [assign_to_child(batch, child) for batch in batches]
            sender.submit(batches, {_LAST_CHUNK_PROPERTY: f"{self._store.id} {last_id}"})
            self._submitted_ids[device] = self._in_flight_ids[sender] = last_id
            self.pending_rows[device] -= sum(chunk.rows for _, chunk in chunks)
        if not chunks or self.pending_rows[device] <= 0:
            del self.pending_rows[device]


def encode_chunk(part: DeviceReadings) -> bytes:
    """Return the stored body of a chunk of readings. A chunk of dead letters is stored as the body of its batch."""
    values = part.values.tobytes() if isinstance(part.values, array) else [str(value) for value in part.values]
    return msgspec.msgpack.encode(_StoredColumns(part.names, part.ts_us.tobytes(), part.codes.tobytes(), values))


def _decode_chunk(body: bytes) -> DeviceReadings:
    chunk = msgspec.msgpack.decode(body, type=prepare_type(_StoredColumns))
    values = array("d", chunk.values) if isinstance(chunk.values, bytes) else chunk.values
    return DeviceReadings(None, array("q", chunk.ts), chunk.names, array("i", chunk.codes), values)


def _build_batches(chunks: Sequence[PendingChunk]) -> list[NewBatch]:
    """Convert chunks to batches. The numbers of one import share batches, and every other chunk becomes its own."""
    tagged = []
    for tag in dict.fromkeys(chunk.tag for chunk in chunks):
        own = [chunk for chunk in chunks if chunk.tag == tag]
        numbers = [_decode_chunk(chunk.body) for chunk in own if chunk.stream == READINGS]
        batches = [build_readings_batch(group, IMPORTED) for group in limit_names(numbers, lambda part: part.names)]
        for _, rows, stream, body, _ in own:
            if stream == READINGS_TEXT:
                batches.append(build_readings_batch([_decode_chunk(body)], IMPORTED))
            elif stream == DEAD_LETTERS:
                batches.append(NewBatch(DEAD_LETTERS, rows, body, IMPORTED))
        version = bytes.fromhex(tag) or bytes(limits.FUNCTION_VERSION_BYTES)
        tagged += [dataclasses.replace(batch, function_version=version) for batch in batches]
    return tagged
