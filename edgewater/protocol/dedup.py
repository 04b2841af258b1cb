"""Deduplication: which records of a partition count. Bridge, worker and simulation share this one pure function.

A device numbers its batches; each may be in the log twice, late or out of order. Read in offset order, a record of a
(device, epoch) is accepted if it continues the acknowledged seq: it begins at or below `acknowledged + 1` and ends
above `acknowledged`. Everything else is ignored, so duplicates, reordering and a second bridge do no harm, and
everybody who reads the log agrees on what is in it.

**Shards.** A partition accepts a shard's records only while it owns the shard: from table 1 or an IN marker until an
OUT marker. A marker counts if its table number is above the shard's last one in this partition. IN carries the shard's
state at OUT from the partition that gave the shard up; that one keeps the state and the offset of OUT, so that anybody
who reads it can write IN.

**Forgetting.** A close record starts a timer, counted in the log's append times. EPOCH_FORGET_AFTER_S later the epoch
is forgotten. A batch accepted meanwhile stops the timer: the close came from a copy of the spool, and the original goes
on. A close that names a lower seq than the acknowledged one is ignored; otherwise a log that is read again would
start a timer that no batch stops.

For each device we remember when its newest forgotten epoch was created. Records of unknown epochs that are not newer
come from a restored disk image; they are expired and become dead letters. If a device clock was ahead, the epoch's time
counts from its creation, not its close; otherwise forgetting it would expire epochs of the corrected clock.

**Changes.** The whole state grows with the devices, a transaction does not. So a state may be kept as how it was once
and what has changed since: the entries of the devices that were heard. Where shards moved, or the log was read again,
all may have changed.

**Delivery**: readers that start from the same state and read the same records have the same state, and its bytes are
canonical, so they can be compared. **Bounds**: one entry for each epoch that is not forgotten, one number for each
device that had any forgotten. A device that is switched on every ten minutes has 4,320 epochs; its part of the state is
encoded again only when it changed.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum

import msgspec

from edgewater import limits
from edgewater.errors import DecodeError, RejectError
from edgewater.protocol.decode_errors import UNREADABLE, stop_at_newer

from .names import epoch_created_s
from .sharding import shard_of
from .state_deltas import split
from .wire import Header, Kind, batch_body

__all__ = ["EpochState", "Outcome", "PartitionDedup", "Verdict"]

_VERSION = 2
_CHANGED_LATER = 3
"""The version of a state of which `changes` are kept apart: who does not know of them has to be upgraded."""
_FORGET_AFTER_MS = limits.EPOCH_FORGET_AFTER_S * 1000
_NEVER_MS = 1 << 63


class Outcome(Enum):
    """What a record turned out to be."""

    ACCEPTED = "accepted"
    """A batch or gap record that covers acknowledged + 1."""
    DUPLICATE = "duplicate"
    """All its seqs are at or below the acknowledged seq; of a close: the epoch has gone on since."""
    GAP = "gap"
    """Its seqs begin above acknowledged + 1; the sender goes back."""
    FENCED = "void"
    """The partition does not own the shard, or a marker that came too late."""
    EXPIRED = "expired"
    """Of an epoch that was forgotten: a dead letter."""
    CLOSED = "closed"
    """A close record that started (or found) its timer."""
    MOVED = "moved"
    """A marker that counts."""
    MALFORMED = "malformed"
    """No header: a dead letter."""


class Verdict(msgspec.Struct, frozen=True):
    """What the dedup state says of one record. Newly covered are the seqs `seq_first` to `seq_last` (accepted only)."""

    outcome: Outcome
    seq_first: int = 0
    seq_last: int = -1


@dataclass(slots=True)
class EpochState:
    """One (device, epoch): its acknowledged seq, and the append time at which it was closed (0: open)."""

    acknowledged: int = 0
    closed_at_ms: int = 0


@dataclass(slots=True)
class _Device:
    epochs: dict[int, EpochState] = field(default_factory=dict)
    forgotten_s: int = -1
    """Latest creation time among the epochs forgotten, or -1."""
    due_ms: int = 0
    """No epoch is forgotten before this append time."""
    encoded: msgspec.Raw | None = None
    """The device's entry in the state's bytes; None: it changed since it was encoded."""


@dataclass(slots=True)
class _Shard:
    owned: bool
    table_number: int
    out_offset: int = -1
    devices: dict[str, _Device] = field(default_factory=dict)


_DeviceEntry = tuple[str, int, list[tuple[int, int, int]]]
_ShardEntry = tuple[int, bool, int, int, list[_DeviceEntry]]
_state_decoder = msgspec.msgpack.Decoder(tuple[int, int, int, msgspec.Raw])
_shards_decoder = msgspec.msgpack.Decoder(list[_ShardEntry])
_shard_decoder = msgspec.msgpack.Decoder(list[_DeviceEntry])
_changes_decoder = msgspec.msgpack.Decoder(tuple[int, list[tuple[int, list[_DeviceEntry]]]])


class PartitionDedup:
    """The state of one partition at `next_offset`, and the function that takes it one record further."""

    def __init__(self, partition: int, table: Sequence[int]) -> None:
        """`table[shard]` is the partition that owns the shard in table 1."""
        self.partition = partition
        self.next_offset = 0
        self._heard: set[str] | None = None
        """Devices that may have changed since `kept`; None: any may have."""
        self._shards = {
            shard: _Shard(owned=owner == partition, table_number=1 if owner == partition else 0)
            for shard, owner in enumerate(table)
        }

    def apply(self, offset: int, append_time_ms: int, header: Header | None, body: bytes = b"") -> Verdict:
        """Deduplicate the record at `offset`, appended at `append_time_ms` by the log's clock.

        `header` is None for a record without a readable header; `body` is needed for IN markers only.
        Raises ValueError for an offset that was deduplicated already: the caller has lost its place.
        """
        if offset < self.next_offset:
            raise ValueError(f"offset {offset} was deduplicated already; next is {self.next_offset}")
        self.next_offset = offset + 1
        if header is None:
            return Verdict(Outcome.MALFORMED)
        if header.kind in (Kind.OUT, Kind.IN):
            self._heard = None
            return self._move(offset, header, body)
        shard = self._shards[shard_of(header.device)]
        if not shard.owned:
            return Verdict(Outcome.FENCED)
        if self._heard is not None:
            self._heard.add(header.device)
        return self._apply(shard, append_time_ms, header)

    @staticmethod
    def _apply(shard: _Shard, append_time_ms: int, header: Header) -> Verdict:
        device = shard.devices.get(header.device)
        if device is None:
            device = shard.devices[header.device] = _Device()
        if append_time_ms >= device.due_ms:
            _forget(device, append_time_ms)
        state = device.epochs.get(header.epoch)
        if state is None:
            if epoch_created_s(header.epoch) <= device.forgotten_s:
                return Verdict(Outcome.EXPIRED)
            state = EpochState()
        if header.kind is Kind.CLOSE:
            if header.seq_last < state.acknowledged:
                return Verdict(Outcome.DUPLICATE)  # of a copy; or read again, when its epoch had gone on after it
            state.closed_at_ms = state.closed_at_ms or append_time_ms
            device.due_ms = min(device.due_ms, state.closed_at_ms + _FORGET_AFTER_MS)
            device.epochs[header.epoch], device.encoded = state, None
            return Verdict(Outcome.CLOSED)
        if header.seq_last <= state.acknowledged:
            return Verdict(Outcome.DUPLICATE)
        if header.seq_first > state.acknowledged + 1:
            return Verdict(Outcome.GAP)
        first, state.acknowledged, state.closed_at_ms = state.acknowledged + 1, header.seq_last, 0
        device.epochs[header.epoch], device.encoded = state, None
        return Verdict(Outcome.ACCEPTED, first, header.seq_last)

    def _move(self, offset: int, header: Header, body: bytes) -> Verdict:
        shard = self._shards[header.shard]
        if header.table_number <= shard.table_number:
            return Verdict(Outcome.FENCED)
        if header.kind is Kind.OUT:
            if not shard.owned:
                return Verdict(Outcome.FENCED)
            shard.owned, shard.table_number, shard.out_offset = False, header.table_number, offset
            return Verdict(Outcome.MOVED)
        try:
            devices = _shard_decoder.decode(batch_body(header, memoryview(body)))
        except (DecodeError, *UNREADABLE):
            return Verdict(Outcome.FENCED)
        came = _restored(True, header.table_number, -1, devices)
        _keep_higher(came, shard)
        self._shards[header.shard] = came
        return Verdict(Outcome.MOVED)

    def read_again(self, table: Sequence[int], others: Iterable[PartitionDedup] = ()) -> None:
        """Deduplicate the log from offset 0 once more, since it was rewound or made anew: shards are where table 1 has
        them, acknowledgements stay the highest that this and the other partitions had, so that nothing is accepted
        again. What is closed the log tells again: a close that it has lost counts for nobody else."""
        self.next_offset, self._heard = 0, None
        for other in others:
            for shard, state in other._shards.items():  # noqa: SLF001 - one of this class
                _keep_higher(self._shards[shard], state)
        for shard, state in self._shards.items():
            state.owned = table[shard] == self.partition
            state.table_number, state.out_offset = int(state.owned), -1
            for device in state.devices.values():
                device.encoded = None
                for epoch in device.epochs.values():
                    epoch.closed_at_ms = 0

    def pass_hole(
        self, later: PartitionDedup, start: int, headers: Iterable[Header], start_ms: int | None = None
    ) -> int:
        """Go on at `start`, behind records that are deleted, with what `later` knows, the dedup state behind `headers`,
        which begin at `start`. The first of them was appended at `start_ms`; None: there is none.

        Without it every later record of an epoch that had any in the hole would be a gap for ever. Returns how many
        seqs were in the hole only (at most: what another partition had of a shard that came over counts too)."""
        ranges: dict[tuple[str, int], list[tuple[int, int]]] = {}
        moved: dict[int, Kind] = {}
        for header in headers:
            if header.kind in (Kind.OUT, Kind.IN):
                if header.table_number > self._shards[header.shard].table_number:
                    moved.setdefault(header.shard, header.kind)
            elif header.kind is not Kind.CLOSE:
                ranges.setdefault((header.device, header.epoch), []).append((header.seq_first, header.seq_last))
        self._heard = None
        known_from_s = ((_NEVER_MS if start_ms is None else start_ms) - _FORGET_AFTER_MS) // 1000
        gone = 0
        for number, came in later._shards.items():
            shard, kind = self._shards[number], moved.get(number)
            if kind is Kind.IN:
                shard.owned = False  # until then, and it brings the rest
                continue
            if kind is Kind.OUT and (came.owned or came.out_offset >= start):
                shard.owned, shard.out_offset = True, -1
            else:  # a repeated OUT is ignored: the one that counted is in the hole
                shard.owned, shard.table_number, shard.out_offset = came.owned, came.table_number, came.out_offset
            gone += _caught_up(shard, came, ranges, known_from_s)
        return gone

    def keep_acknowledged(self, shard: int, other: PartitionDedup) -> None:
        """The shard's acknowledgements here are at least those of `other`."""
        self._heard = None
        _keep_higher(self._shards[shard], other._shards[shard])

    def owns(self, device: str) -> bool:
        """Whether this partition accepts records of `device` now."""
        return self._shards[shard_of(device)].owned

    def owns_shard(self, shard: int) -> bool:
        """Whether this partition accepts records of the shard's devices now."""
        return self._shards[shard].owned

    def table_number(self, shard: int) -> int:
        """Number of the table by which this partition last got or gave up the shard; 0: it never had it."""
        return self._shards[shard].table_number

    def out_offset(self, shard: int) -> int:
        """Offset of the OUT marker that gave the shard up, or -1 while it is owned or was never here."""
        return self._shards[shard].out_offset

    def epochs_of(self, shard: int) -> list[tuple[str, int]]:
        """Every (device, epoch) of the shard that was not forgotten."""
        return [(name, epoch) for name, device in self._shards[shard].devices.items() for epoch in device.epochs]

    def acknowledged(self, device: str, epoch: int) -> int:
        """The highest seq such that all up to it are durable or skipped; 0 for an epoch without any."""
        found = self._shards[shard_of(device)].devices.get(device)
        state = None if found is None else found.epochs.get(epoch)
        return 0 if state is None else state.acknowledged

    def forgotten(self, device: str, epoch: int) -> bool:
        """Whether records of this epoch are expired by now."""
        found = self._shards[shard_of(device)].devices.get(device)
        return found is not None and epoch not in found.epochs and epoch_created_s(epoch) <= found.forgotten_s

    def epochs(self) -> dict[tuple[str, int], EpochState]:
        """Every (device, epoch) of the shards that this partition owns, as a new dict."""
        return {
            (name, epoch): state
            for shard in self._shards.values()
            if shard.owned
            for name, device in shard.devices.items()
            for epoch, state in device.epochs.items()
        }

    def shard_state(self, shard: int) -> bytes:
        """The body of an IN marker for `shard`: its epochs and forgotten times."""
        return msgspec.msgpack.encode(_entries(self._shards[shard]))

    def to_bytes(self, *, changed_later: bool = False) -> bytes:
        """The whole state, canonical: equal states have equal bytes. The inverse is `from_bytes`. `changed_later`: what
        changes from here on may be kept apart."""
        shards = [
            (number, shard.owned, shard.table_number, shard.out_offset, _entries(shard))
            for number, shard in sorted(self._shards.items())
        ]
        version = _CHANGED_LATER if changed_later else _VERSION
        return _sealed(msgspec.msgpack.encode((version, self.partition, self.next_offset, shards)))

    def changes(self) -> bytes | None:
        """What has changed since `kept`; None: keep the whole state."""
        if self._heard is None:
            return None
        shards: dict[int, list[msgspec.Raw]] = {}
        for name in sorted(self._heard):
            number = shard_of(name)
            device = self._shards[number].devices[name]
            if device.epochs or device.forgotten_s >= 0:
                shards.setdefault(number, []).append(device.encoded or _encoded(name, device))
        return _sealed(msgspec.msgpack.encode((self.next_offset, sorted(shards.items()))))

    def kept(self) -> None:
        """The state is kept as it is now; `changes` begin here."""
        self._heard = set()

    def _change(self, data: bytes) -> None:
        """Take in what `changes` gave."""
        try:
            self.next_offset, shards = _changes_decoder.decode(_opened(data))
        except UNREADABLE as error:
            raise DecodeError(f"not changes of a deduplication state: {error}") from None
        for number, entries in shards:
            self._shards[number].devices |= _restored(True, 0, 0, entries).devices

    @classmethod
    def from_bytes(cls, data: bytes) -> PartitionDedup:
        """The state that `to_bytes` wrote, with the `changes` that follow it (see `pieces`); DecodeError when it is
        damaged, StopError when it is of a newer version."""
        whole, *changes = split(data)
        content = _opened(whole)
        stop_at_newer(content, _CHANGED_LATER, "deduplication state")
        try:
            version, partition, next_offset, raw = _state_decoder.decode(content)
            if version not in (_VERSION, _CHANGED_LATER):
                raise DecodeError(f"deduplication state of version {version}; this program reads 2 and 3")
            shards = _shards_decoder.decode(raw)
        except UNREADABLE as error:
            raise DecodeError(f"not a deduplication state: {error}") from None
        if [entry[0] for entry in shards] != list(range(limits.SHARDS)):
            raise RejectError(f"deduplication state has {len(shards)} shards, not {limits.SHARDS}")
        dedup = cls(partition, ())
        dedup.next_offset = next_offset
        dedup._shards = {number: _restored(owned, table, out, devices) for number, owned, table, out, devices in shards}
        for each in changes:
            dedup._change(each)
        return dedup


def _sealed(data: bytes) -> bytes:
    return data + zlib.crc32(data).to_bytes(4, "little")


def _opened(data: bytes) -> bytes:
    if len(data) < 4 or zlib.crc32(data[:-4]).to_bytes(4, "little") != data[-4:]:
        raise DecodeError(f"deduplication state of {len(data)} bytes is damaged: its checksum does not match")
    return data[:-4]


def _forget(device: _Device, append_time_ms: int) -> None:
    """Forget the device's epochs whose time is over. Done before each of its records and at no other moment, so
    that every reader forgets at the same record."""
    device.due_ms = _NEVER_MS
    for epoch, state in list(device.epochs.items()):
        if not state.closed_at_ms:
            continue
        created_s = epoch_created_s(epoch)
        due_ms = max(state.closed_at_ms, created_s * 1000) + _FORGET_AFTER_MS
        if append_time_ms >= due_ms:
            del device.epochs[epoch]
            device.forgotten_s = max(created_s, device.forgotten_s)
            device.encoded = None
        else:
            device.due_ms = min(device.due_ms, due_ms)


def _caught_up(
    shard: _Shard, later: _Shard, ranges: dict[tuple[str, int], list[tuple[int, int]]], known_from_s: int
) -> int:
    """Bring each epoch to the lowest acknowledged seq from which the records that are still there (their seqs, in the
    log's order) lead to what `later` has. The order matters: a late copy of a deleted seq leads to nothing before it.

    Of the epochs that `later` has forgotten, those made after `known_from_s` were still known before these records, and
    it had all that is in them."""
    gone = 0
    for name, device in later.devices.items():
        into = shard.devices.setdefault(name, _Device())
        into.due_ms, into.encoded = 0, None
        landed_s = into.forgotten_s
        into.forgotten_s = max(into.forgotten_s, min(device.forgotten_s, known_from_s))
        forgotten = {
            epoch: EpochState(max(last for _, last in found))
            for (sender, epoch), found in ranges.items()
            if sender == name and epoch not in device.epochs
            if into.forgotten_s < epoch_created_s(epoch) <= device.forgotten_s
        }
        for epoch, state in (device.epochs | forgotten).items():
            if epoch not in into.epochs and epoch_created_s(epoch) <= landed_s:
                continue  # forgotten here, when all of it had been written; the log was truncated since
            below = state.acknowledged
            for first, last in reversed(ranges.get((name, epoch), ())):
                if first <= below <= last:
                    below = first - 1
            known = into.epochs.setdefault(epoch, EpochState())
            gone += max(0, below - known.acknowledged)
            known.acknowledged = max(known.acknowledged, below)
            # Beyond `later` after the log was truncated: the batch that will stop its timer is a duplicate here.
            known.closed_at_ms = state.closed_at_ms if known.acknowledged <= state.acknowledged else 0
    return gone


def _keep_higher(came: _Shard, known: _Shard) -> None:
    """An acknowledgement never goes back: what this partition accepted itself stays accepted, and what one of them has
    forgotten stays so. IN has at least as much as this partition had, unless the log was rewound. Where `known` has
    more, the close that `came` knows is of a copy, and the one that `known` has may be lost with the log."""
    for name, device in known.devices.items():
        into = came.devices.setdefault(name, _Device())
        into.due_ms, into.encoded = 0, None
        for epoch in [each for each in into.epochs if each not in device.epochs]:
            if epoch_created_s(epoch) <= device.forgotten_s:
                del into.epochs[epoch]
        for epoch, state in device.epochs.items():
            if epoch not in into.epochs and epoch_created_s(epoch) <= into.forgotten_s:
                continue
            if epoch not in into.epochs or into.epochs[epoch].acknowledged < state.acknowledged:
                into.epochs[epoch] = EpochState(state.acknowledged)
        into.forgotten_s = max(into.forgotten_s, device.forgotten_s)


def _entries(shard: _Shard) -> list[msgspec.Raw]:
    """A `_DeviceEntry` each, encoded."""
    return [
        device.encoded or _encoded(name, device)
        for name, device in sorted(shard.devices.items())
        if device.epochs or device.forgotten_s >= 0
    ]


def _encoded(name: str, device: _Device) -> msgspec.Raw:
    epochs = [(epoch, state.acknowledged, state.closed_at_ms) for epoch, state in sorted(device.epochs.items())]
    device.encoded = msgspec.Raw(msgspec.msgpack.encode((name, device.forgotten_s, epochs)))
    return device.encoded


def _restored(owned: bool, table_number: int, out_offset: int, entries: list[_DeviceEntry]) -> _Shard:
    devices = {
        name: _Device({epoch: EpochState(acknowledged, closed) for epoch, acknowledged, closed in epochs}, forgotten_s)
        for name, forgotten_s, epochs in entries
    }
    return _Shard(owned, table_number, out_offset, devices)
