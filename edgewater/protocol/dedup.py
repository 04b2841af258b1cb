"""Deduplication: decide which records of a log partition count. The bridge, the worker and the simulation share this
code.

A device numbers its batches (seq) within each producer session (epoch). A batch can reach the log twice, late or out of
order. Records are read in offset order, and one is accepted if it continues the acknowledged seq of its device and
epoch: it starts at or below `acknowledged + 1` and ends above `acknowledged`. All other records are ignored.
Duplicates, reordering and a second bridge are therefore harmless, and all readers of the log agree on its content.

**Shards.** A partition accepts a shard's records only while it owns the shard: from shard table 1 or an IN marker until
an OUT marker. A marker counts if its table number is higher than the shard's last one in this partition. The IN marker
carries the state that the shard had at OUT in the old partition. The old partition retains that state and the offset of
OUT, so that any of its readers can write the IN marker.

**Forgetting epochs.** A close record starts a timer that runs on the log's append times. After EPOCH_FORGET_AFTER_S the
epoch is forgotten. A batch accepted in the meantime cancels the timer, because then the close came from a copy of the
spool and the original is still sending. A close with a seq below the acknowledged one is ignored. Otherwise rereading
the log would start a timer that no batch cancels.

For each device the state remembers when its newest forgotten epoch was created. A record of an unknown epoch that is
not newer than that comes from a restored disk image. It is expired and becomes a dead letter. If the device's clock was
ahead, the timer runs from the epoch's creation time instead of its close. Otherwise forgetting the epoch would expire
the epochs created after the clock was corrected.

Imports and replays send files in a device's name, while its agent may be offline for months with older epochs. So the
newest forgotten epoch of a file has its own time, which expires only other epochs of files.

**Deltas.** The full state grows with the number of devices, but a transaction must not. The state can therefore be
stored as a snapshot followed by deltas, which hold only the devices that have sent records since. After a shard move or
a reread of the log, any device may have changed, so a full snapshot is needed.

Guarantees: readers that start from the same state and read the same records reach the same state. Its encoding is
canonical, so states can be compared as bytes.

Limits: the state has one entry for each epoch that is not yet forgotten, and up to two numbers for each device with
forgotten epochs. A device that restarts every ten minutes has 4,320 epochs. A device's entry is re-encoded only when it
changes.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS, require_supported_version

from .names import epoch_created_s
from .sharding import shard_of
from .state_deltas import unpack_chunks
from .wire import Header, Kind, batch_body

_VERSION = 2
_VERSION_WITH_DELTAS = 3
"""The version of a snapshot that deltas may follow. Readers that do not support deltas reject it and must be upgraded.
"""
_VERSION_WITH_FORGOTTEN_FILES = 4
"""The version of a snapshot in which a device has `files_forgotten_s`. Deltas may follow it."""
_FROM_FILE_FLAG = 1 << 62
"""This is added to the stored closing time of a file's epoch. A host that has not been upgraded yet reads a time in the
far future, and keeps the epoch.
"""
_FORGET_AFTER_MS = limits.EPOCH_FORGET_AFTER_S * 1000
_NEVER_MS = 1 << 63


class Outcome(Enum):
    """The classification of a record."""

    ACCEPTED = "accepted"
    """A batch or gap record that covers acknowledged + 1."""
    DUPLICATE = "duplicate"
    """All of its seqs are already acknowledged. For a close record: the epoch has continued since."""
    GAP = "gap"
    """Its first seq is above acknowledged + 1. The sender must resend the earlier batches."""
    FENCED = "void"
    """The partition does not own the shard, or the record is an outdated marker."""
    EXPIRED = "expired"
    """It belongs to a forgotten epoch, and becomes a dead letter."""
    CLOSED = "closed"
    """A close record that started the epoch's timer, or found it running."""
    MOVED = "moved"
    """A marker that moved a shard in or out."""
    MALFORMED = "malformed"
    """It has no valid header, and becomes a dead letter."""


# Looking up the member of an enum is too slow for code that runs for every record.
_ACCEPTED = Outcome.ACCEPTED
_CLOSE = Kind.CLOSE
_MARKERS = (Kind.OUT, Kind.IN)


class Verdict(msgspec.Struct, frozen=True, gc=False):
    """The outcome for one record. If it is accepted, `seq_first` to `seq_last` are the newly acknowledged seqs."""

    outcome: Outcome
    seq_first: int = 0
    seq_last: int = -1


@dataclass(slots=True)
class EpochState:
    """The acknowledged seq of one epoch of a device, and the append time at which it was closed (0 if it is open)."""

    acknowledged: int = 0
    closed_at_ms: int = 0
    from_file: bool = False
    """Whether the epoch is that of an import or a replay.

    The last record that counted decides. So an agent's close record resets it if a function is named `replay`.
    """


@dataclass(slots=True)
class _DeviceState:
    epochs: dict[int, EpochState] = field(default_factory=dict)
    forgotten_s: int = -1
    """The latest creation time among the agent's forgotten epochs, or -1."""
    files_forgotten_s: int = -1
    """The same for the epochs of imports and replays."""
    due_ms: int = 0
    """No epoch is forgotten before this append time."""
    encoded: msgspec.Raw | None = None
    """The cached encoding of this device's entry, or None if the device has changed since."""

    @property
    def is_empty(self) -> bool:
        return not self.epochs and self.forgotten_s < 0 and self.files_forgotten_s < 0

    def may_have_forgotten(self, epoch: int, from_file: bool) -> bool:
        """Return True if the epoch is old enough to be one of the forgotten ones."""
        created_s = epoch_created_s(epoch)
        return created_s <= self.forgotten_s or (from_file and created_s <= self.files_forgotten_s)


@dataclass(slots=True)
class _ShardState:
    owned: bool
    table_number: int
    out_offset: int = -1
    devices: dict[str, _DeviceState] = field(default_factory=dict)


class _DeviceEntry(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    name: str
    forgotten_s: int
    epochs: list[tuple[int, int, int]]
    files_forgotten_s: int = -1


_ShardEntry = tuple[int, bool, int, int, list[_DeviceEntry]]
_state_decoder = msgspec.msgpack.Decoder(tuple[int, int, int, msgspec.Raw])
_shards_decoder = msgspec.msgpack.Decoder(list[_ShardEntry])
_shard_decoder = msgspec.msgpack.Decoder(list[_DeviceEntry])
_changes_decoder = msgspec.msgpack.Decoder(tuple[int, list[tuple[int, list[_DeviceEntry]]]])


class PartitionDedup:
    """The deduplication state of one partition at `next_offset`. `apply()` advances it by one record."""

    def __init__(self, partition: int, table: Sequence[int]) -> None:
        """`table[shard]` is the partition that owns the shard in table 1."""
        self.partition = partition
        self.next_offset = 0
        self._changed_devices: set[str] | None = None
        """The devices that may have changed since `mark_saved()`, or None if any device may have."""
        self._shards = {
            shard: _ShardState(owned=owner == partition, table_number=1 if owner == partition else 0)
            for shard, owner in enumerate(table)
        }

    def apply(self, offset: int, append_time_ms: int, header: Header | None, body: bytes = b"") -> Verdict:
        """Classify the record at `offset`, appended at `append_time_ms` by the log's clock, and update the state.

        `header` is None for a record without a valid header. `body` is needed only for IN markers.

        Raises:
            ValueError: The offset has already been applied, which means that the caller has lost its position.
        """
        if offset < self.next_offset:
            raise ValueError(f"offset {offset} was deduplicated already; next is {self.next_offset}")
        self.next_offset = offset + 1

        if header is None:
            return Verdict(Outcome.MALFORMED)
        if header.kind in _MARKERS:
            self._changed_devices = None
            return self._move(offset, header, body)

        shard = self._shards[shard_of(header.device)]
        if not shard.owned:
            return Verdict(Outcome.FENCED)
        if self._changed_devices is not None:
            self._changed_devices.add(header.device)
        return self._apply(shard, append_time_ms, header)

    @staticmethod
    def _apply(shard: _ShardState, append_time_ms: int, header: Header) -> Verdict:
        device = shard.devices.get(header.device)
        if device is None:
            device = shard.devices[header.device] = _DeviceState()
        if append_time_ms >= device.due_ms:
            _forget(device, append_time_ms)

        state = device.epochs.get(header.epoch)
        if state is None:
            if device.may_have_forgotten(header.epoch, header.from_file):
                return Verdict(Outcome.EXPIRED)
            state = EpochState()

        if header.kind is _CLOSE:
            if header.seq_last < state.acknowledged:
                # The close is from a spool copy, or is being reread after the epoch continued.
                return Verdict(Outcome.DUPLICATE)
            state.closed_at_ms = state.closed_at_ms or append_time_ms
            state.from_file = header.from_file
            device.due_ms = min(device.due_ms, state.closed_at_ms + _FORGET_AFTER_MS)
            device.epochs[header.epoch] = state
            device.encoded = None
            return Verdict(Outcome.CLOSED)

        if header.seq_last <= state.acknowledged:
            return Verdict(Outcome.DUPLICATE)
        if header.seq_first > state.acknowledged + 1:
            return Verdict(Outcome.GAP)

        first = state.acknowledged + 1
        state.acknowledged = header.seq_last
        state.closed_at_ms = 0
        state.from_file = header.from_file
        device.epochs[header.epoch] = state
        device.encoded = None
        return Verdict(_ACCEPTED, first, header.seq_last)

    def _move(self, offset: int, header: Header, body: bytes) -> Verdict:
        shard = self._shards[header.shard]
        if header.table_number <= shard.table_number:
            return Verdict(Outcome.FENCED)

        if header.kind is Kind.OUT:
            if not shard.owned:
                return Verdict(Outcome.FENCED)
            shard.owned = False
            shard.table_number = header.table_number
            shard.out_offset = offset
            return Verdict(Outcome.MOVED)

        try:
            devices = _shard_decoder.decode(batch_body(header, memoryview(body)))
        except (DecodeError, *DECODE_ERRORS):
            return Verdict(Outcome.FENCED)
        incoming = _restore_shard(owned=True, table_number=header.table_number, out_offset=-1, entries=devices)
        _keep_higher(incoming, shard)
        self._shards[header.shard] = incoming
        return Verdict(Outcome.MOVED)

    def rewind(self, table: Sequence[int], others: Iterable[PartitionDedup] = ()) -> None:
        """Prepare to reread the log from offset 0, after it was truncated or recreated.

        Shard ownership returns to shard table 1. Each acknowledged seq becomes the highest that this partition or any
        of `others` had, so that nothing is accepted twice. All epochs are reopened until their close records are read
        again, because a close that the log has lost counts for no other reader.
        """
        self.next_offset = 0
        self._changed_devices = None
        for other in others:
            for shard, state in other._shards.items():  # noqa: SLF001 - an instance of this class
                _keep_higher(self._shards[shard], state)

        for shard, state in self._shards.items():
            state.owned = table[shard] == self.partition
            state.table_number = int(state.owned)
            state.out_offset = -1
            for device in state.devices.values():
                device.encoded = None
                for epoch in device.epochs.values():
                    epoch.closed_at_ms = 0

    def skip_deleted_records(
        self, later: PartitionDedup, start: int, headers: Iterable[Header], start_ms: int | None = None
    ) -> int:
        """Catch up over records that were deleted from the log, so that reading can resume at offset `start`.

        Without this, every later record of an epoch with deleted batches would be a gap forever.

        Args:
            later: The deduplication state after the records in `headers`.
            start: The first offset that still exists.
            headers: The headers of the records from `start` on.
            start_ms: The append time of the first of those records, or None if there are none.

        Returns:
            The number of seqs that were only in the deleted records. This is an upper bound, because it includes seqs
            that another partition accepted for a shard that has moved here.
        """
        remaining: dict[tuple[str, int], list[Header]] = {}
        first_markers: dict[int, Kind] = {}
        for header in headers:
            if header.kind in (Kind.OUT, Kind.IN):
                if header.table_number > self._shards[header.shard].table_number:
                    first_markers.setdefault(header.shard, header.kind)
            elif header.kind is not Kind.CLOSE:
                remaining.setdefault((header.device, header.epoch), []).append(header)

        self._changed_devices = None
        if start_ms is None:
            start_ms = _NEVER_MS
        known_from_s = (start_ms - _FORGET_AFTER_MS) // 1000

        missed_seqs = 0
        for number, later_shard in later._shards.items():
            shard = self._shards[number]
            kind = first_markers.get(number)
            if kind is Kind.IN:
                shard.owned = False  # The IN marker will restore ownership and bring the shard's state.
                continue
            if kind is Kind.OUT and (later_shard.owned or later_shard.out_offset >= start):
                shard.owned = True
                shard.out_offset = -1
            else:  # A repeated OUT is ignored; the one that counted was deleted.
                shard.owned = later_shard.owned
                shard.table_number = later_shard.table_number
                shard.out_offset = later_shard.out_offset
            missed_seqs += _catch_up_shard(shard, later_shard, remaining, known_from_s)
        return missed_seqs

    def merge_acknowledged(self, shard: int, other: PartitionDedup) -> None:
        """Raise the shard's acknowledged seqs to at least those in `other`."""
        self._changed_devices = None
        _keep_higher(self._shards[shard], other._shards[shard])

    def owns(self, device: str) -> bool:
        """Return True if this partition currently accepts records of `device`."""
        return self._shards[shard_of(device)].owned

    def owns_shard(self, shard: int) -> bool:
        """Return True if this partition currently accepts records of the shard's devices."""
        return self._shards[shard].owned

    def table_number(self, shard: int) -> int:
        """Return the number of the shard table by which the shard last moved in or out, or 0 if it was never here."""
        return self._shards[shard].table_number

    def out_offset(self, shard: int) -> int:
        """Return the offset of the shard's OUT marker, or -1 if the shard is owned or was never here."""
        return self._shards[shard].out_offset

    def epochs_of(self, shard: int) -> list[tuple[str, int]]:
        """Return every (device, epoch) of the shard that has not been forgotten."""
        return [(name, epoch) for name, device in self._shards[shard].devices.items() for epoch in device.epochs]

    def acknowledged(self, device: str, epoch: int) -> int:
        """Return the highest seq up to which every batch is durable or skipped, or 0 for an unknown epoch."""
        device_state = self._shards[shard_of(device)].devices.get(device)
        if device_state is None:
            return 0
        state = device_state.epochs.get(epoch)
        return 0 if state is None else state.acknowledged

    def is_expired(self, device: str, epoch: int, *, from_file: bool = False) -> bool:
        """Return True if new records of this epoch would be expired."""
        device_state = self._shards[shard_of(device)].devices.get(device)
        return (
            device_state is not None
            and epoch not in device_state.epochs
            and device_state.may_have_forgotten(epoch, from_file)
        )

    def epochs(self) -> dict[tuple[str, int], EpochState]:
        """Return a new dict with the state of every (device, epoch) in the shards that this partition owns."""
        states = {}
        for shard in self._shards.values():
            if not shard.owned:
                continue
            for name, device in shard.devices.items():
                for epoch, state in device.epochs.items():
                    states[name, epoch] = state
        return states

    def shard_state(self, shard: int) -> bytes:
        """Return the body of an IN marker for `shard`: the epochs and the forgotten times of each device."""
        return msgspec.msgpack.encode(_entries(self._shards[shard]))

    def to_bytes(self, *, changed_later: bool = False) -> bytes:
        """Encode a full snapshot. Equal states give equal bytes. Pass `changed_later` if deltas may follow it."""
        shards = [
            (number, shard.owned, shard.table_number, shard.out_offset, _entries(shard) if shard.devices else ())
            for number, shard in sorted(self._shards.items())
        ]
        version = _VERSION_WITH_DELTAS if changed_later else _VERSION
        if any(device.files_forgotten_s >= 0 for shard in self._shards.values() for device in shard.devices.values()):
            version = _VERSION_WITH_FORGOTTEN_FILES
        return _append_checksum(msgspec.msgpack.encode((version, self.partition, self.next_offset, shards)))

    def encode_delta(self) -> bytes | None:
        """Encode the changes since `mark_saved()`. Return None if a full snapshot is needed instead."""
        if self._changed_devices is None:
            return None

        shards: dict[int, list[msgspec.Raw]] = {}
        for name in sorted(self._changed_devices):
            number = shard_of(name)
            device = self._shards[number].devices[name]
            if not device.is_empty:
                shards.setdefault(number, []).append(device.encoded or _encode_device(name, device))
        return _append_checksum(msgspec.msgpack.encode((self.next_offset, sorted(shards.items()))))

    def mark_saved(self) -> None:
        """Record that the current state has been saved. The next delta starts here."""
        self._changed_devices = set()

    def _apply_delta(self, data: bytes) -> None:
        try:
            self.next_offset, shards = _changes_decoder.decode(_verify_checksum(data))
        except DECODE_ERRORS as error:
            raise DecodeError(f"not changes of a deduplication state: {error}") from None
        for number, entries in shards:
            self._shards[number].devices |= _restore_devices(entries)

    @classmethod
    def from_bytes(cls, data: bytes) -> PartitionDedup:
        """Decode a snapshot and any deltas that follow it (see `state_deltas.py`).

        Raises:
            DecodeError: The data is damaged.
            StopError: The data has a newer version.
        """
        snapshot, *deltas = unpack_chunks(data)
        content = _verify_checksum(snapshot)
        require_supported_version(content, _VERSION_WITH_FORGOTTEN_FILES, "deduplication state")

        try:
            version, partition, next_offset, raw = _state_decoder.decode(content)
            if version < _VERSION:
                raise DecodeError(f"deduplication state of version {version}; this program reads 2 to 4")
            shards = _shards_decoder.decode(raw)
        except DECODE_ERRORS as error:
            raise DecodeError(f"not a deduplication state: {error}") from None
        if [entry[0] for entry in shards] != list(range(limits.SHARDS)):
            raise RejectError(f"deduplication state has {len(shards)} shards, not {limits.SHARDS}")

        dedup = cls(partition, ())
        dedup.next_offset = next_offset
        dedup._shards = {
            number: _restore_shard(owned, table, out, devices) for number, owned, table, out, devices in shards
        }
        for delta in deltas:
            dedup._apply_delta(delta)
        return dedup


def _append_checksum(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(4, "little")


def _verify_checksum(data: bytes) -> bytes:
    if len(data) < 4 or zlib.crc32(data[:-4]).to_bytes(4, "little") != data[-4:]:
        raise DecodeError(f"deduplication state of {len(data)} bytes is damaged: its checksum does not match")
    return data[:-4]


def _forget(device: _DeviceState, append_time_ms: int) -> None:
    """Forget the device's epochs whose timers have run out.

    This is done only just before one of the device's records is applied, so that every reader forgets at the same
    record.
    """
    device.due_ms = _NEVER_MS
    for epoch, state in list(device.epochs.items()):
        if not state.closed_at_ms:
            continue
        created_s = epoch_created_s(epoch)
        due_ms = max(state.closed_at_ms, created_s * 1000) + _FORGET_AFTER_MS
        if append_time_ms >= due_ms:
            del device.epochs[epoch]
            if state.from_file:
                device.files_forgotten_s = max(created_s, device.files_forgotten_s)
            else:
                device.forgotten_s = max(created_s, device.forgotten_s)
            device.encoded = None
        else:
            device.due_ms = min(device.due_ms, due_ms)


def _catch_up_shard(
    shard: _ShardState, later: _ShardState, remaining: dict[tuple[str, int], list[Header]], known_from_s: int
) -> int:
    """Advance each epoch to the lowest acknowledged seq from which the remaining records lead to the state `later`.

    Return the number of seqs skipped. `remaining` has the headers of each epoch in log order. The order matters,
    because a late copy of a deleted batch says nothing about the records before it.

    Epochs that `later` has forgotten, but that were created after `known_from_s`, were still known before the remaining
    records. `later` had accepted all of their records.
    """
    missed_seqs = 0
    for name, device in later.devices.items():
        target = shard.devices.setdefault(name, _DeviceState())
        target.due_ms = 0
        target.encoded = None
        before = replace(target)
        target.forgotten_s = max(target.forgotten_s, min(device.forgotten_s, known_from_s))
        target.files_forgotten_s = max(target.files_forgotten_s, min(device.files_forgotten_s, known_from_s))

        forgotten = {}
        for (sender, epoch), headers in remaining.items():
            if sender != name or epoch in device.epochs:
                continue
            from_file = all(header.from_file for header in headers)
            if device.may_have_forgotten(epoch, from_file) and not target.may_have_forgotten(epoch, from_file):
                forgotten[epoch] = EpochState(max(header.seq_last for header in headers), from_file=from_file)

        for epoch, state in (device.epochs | forgotten).items():
            if epoch not in target.epochs and before.may_have_forgotten(epoch, state.from_file):
                continue  # It was fully written and then forgotten here; the log has been truncated since.
            resume_seq = state.acknowledged
            for header in reversed(remaining.get((name, epoch), ())):
                if header.seq_first <= resume_seq <= header.seq_last:
                    resume_seq = header.seq_first - 1

            target_state = target.epochs.setdefault(epoch, EpochState())
            target_state.from_file = state.from_file
            missed_seqs += max(0, resume_seq - target_state.acknowledged)
            target_state.acknowledged = max(target_state.acknowledged, resume_seq)
            # After a log truncation this state can be ahead of `later`. The batch that would cancel the timer is then a
            # duplicate here, so the epoch must stay open.
            target_state.closed_at_ms = state.closed_at_ms if target_state.acknowledged <= state.acknowledged else 0
    return missed_seqs


def _keep_higher(target: _ShardState, source: _ShardState) -> None:
    """Merge `source` into `target`, so that no acknowledged seq decreases and no forgotten epoch comes back.

    An IN marker has at least what this partition had, unless the log was truncated. If `source` is ahead in an epoch,
    the epoch is left open: a close in `target` came from a spool copy, and a close in `source` may have been lost with
    the log.
    """
    for name, device in source.devices.items():
        target_device = target.devices.setdefault(name, _DeviceState())
        target_device.due_ms = 0
        target_device.encoded = None

        for epoch in target_device.epochs.keys() - device.epochs.keys():
            if device.may_have_forgotten(epoch, target_device.epochs[epoch].from_file):
                del target_device.epochs[epoch]

        for epoch, state in device.epochs.items():
            if epoch not in target_device.epochs and target_device.may_have_forgotten(epoch, state.from_file):
                continue
            if epoch not in target_device.epochs or target_device.epochs[epoch].acknowledged < state.acknowledged:
                target_device.epochs[epoch] = EpochState(state.acknowledged, from_file=state.from_file)
        target_device.forgotten_s = max(target_device.forgotten_s, device.forgotten_s)
        target_device.files_forgotten_s = max(target_device.files_forgotten_s, device.files_forgotten_s)


def _entries(shard: _ShardState) -> list[msgspec.Raw]:
    """Return the encoded `_DeviceEntry` of each device that has any state, sorted by name."""
    return [
        device.encoded or _encode_device(name, device)
        for name, device in sorted(shard.devices.items())
        if not device.is_empty
    ]


def _encode_device(name: str, device: _DeviceState) -> msgspec.Raw:
    epochs = [
        (epoch, state.acknowledged, state.closed_at_ms + _FROM_FILE_FLAG * state.from_file)
        for epoch, state in sorted(device.epochs.items())
    ]
    entry = [name, device.forgotten_s, epochs]
    if device.files_forgotten_s >= 0:  # That takes 30 days, so the hosts of a cluster can be upgraded one at a time.
        entry.append(device.files_forgotten_s)
    device.encoded = msgspec.Raw(msgspec.msgpack.encode(entry))
    return device.encoded


def _restore_shard(owned: bool, table_number: int, out_offset: int, entries: list[_DeviceEntry]) -> _ShardState:
    return _ShardState(owned, table_number, out_offset, _restore_devices(entries))


def _restore_devices(entries: list[_DeviceEntry]) -> dict[str, _DeviceState]:
    devices = {}
    for entry in entries:
        epochs = {}
        for epoch, acknowledged, stored_ms in entry.epochs:
            from_file = stored_ms >= _FROM_FILE_FLAG
            epochs[epoch] = EpochState(acknowledged, stored_ms - _FROM_FILE_FLAG * from_file, from_file)
        devices[entry.name] = _DeviceState(epochs, entry.forgotten_s, entry.files_forgotten_s)
    return devices
