"""Publish the devices that a bridge or mapping has seen, and take over those that its predecessor had seen.

A bridge publishes only the devices of its current shards. When it gains shards, it first reads what was last published
about their devices, so that a silent device stays silent and one that never returns becomes so. A mapping does the same
at its start, for the previous process of its name, and when it becomes a mapping's owner, for the earlier owners.

Limits: a list of N devices is followed by a pause of N / DEVICES_PER_S seconds, but of at most _PAUSE_MAX_S. The topic
is read in a thread, and its history reaches back ROSTER_WINDOW_S.
"""

import contextlib
import logging
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from typing import TYPE_CHECKING

from edgewater.errors import DecodeError, EdgewaterError, SettingsError
from edgewater.protocol.sharding import shard_of
from edgewater.status.decoding import parse_status
from edgewater.status.ingest import MappingStatus
from edgewater.status.status_file import StatusSink
from stream_jobs.presence.tracker import PresenceRecord, PresenceTracker
from stream_jobs.shard_sets import parse_shards
from stream_jobs.shared_status import records
from stream_jobs.shared_status.publisher import DeviceList, StatusPublisher
from stream_jobs.shared_status.stack_id import get_stack_id

if TYPE_CHECKING:
    from stream_jobs.kafka.client import LogRecord

_log = logging.getLogger("edgewater.status")

DEVICES_PER_S = 2500
_PAUSE_MAX_S = 30.0

OwnedMappings = frozenset[tuple[str, tuple[str, ...]]]
"""The name and the source ids of each mapping that a service runs."""


class _Ownership(Enum):
    """The way in which a service comes to be responsible for a device."""

    BY_SHARD = auto()
    """A bridge has the devices of its shards, whichever bridge had them before."""
    BY_NAME = auto()
    """A mapping has the devices that the previous process of its name had."""
    BY_MAPPING = auto()
    """A mapping's new owner has the devices of its earlier owners. The lists do not say which mapping a device has."""


@dataclass(frozen=True)
class _Takeover:
    """The devices whose past is to be read: those of `shards`, of `name` or of the owners of `mappings`."""

    ownership: _Ownership
    name: str
    shards: frozenset[int]
    mappings: OwnedMappings = frozenset()
    own_instance: str = ""

    def includes(self, device: str) -> bool:
        return self.ownership is not _Ownership.BY_SHARD or shard_of(device) in self.shards

    def find_owned(self, status: records.StatusRecord) -> frozenset[int | str]:
        """Return the shards, the name or the mappings of this takeover that the sender of `status` had.

        Raise SettingsError if shards are sought and the sender has none.
        """
        if self.ownership is _Ownership.BY_NAME:
            return frozenset({self.name} & {status.name})
        if self.ownership is _Ownership.BY_MAPPING:
            sender = parse_status(status.name, records.decode_status(status.body))
            if not isinstance(sender, MappingStatus) or status.instance == self.own_instance:
                return frozenset()
            return frozenset(name for name, source_ids in self.mappings if sender.owns_mapping(name, source_ids))
        shard_ranges = records.decode_status(status.body).get("shard_ranges", "")
        return self.shards & parse_shards(str(shard_ranges))


class SharedPresence:
    """Connects the tracker of the service `name` to the topic. A mapping has no shards, and so no `get_shards`."""

    def __init__(
        self,
        publisher: StatusPublisher,
        name: str,
        tracker: PresenceTracker,
        get_shards: Callable[[], frozenset[int]] | None,
    ) -> None:
        self._publisher = publisher
        self._name = name
        self._tracker = tracker
        self._ownership = _Ownership.BY_NAME if get_shards is None else _Ownership.BY_SHARD
        self._get_shards: Callable[[], frozenset[int]] = get_shards or frozenset
        self._shards: frozenset[int] = frozenset()
        """The shards whose devices have been taken over, or are being read."""
        self._mappings: OwnedMappings = frozenset()
        self._has_started = bool(get_stack_id())  # `up` has its files, and a namesake may be another site's.
        self._is_reading = False
        self._results: queue.SimpleQueue[list[PresenceRecord]] = queue.SimpleQueue()
        self._due_s = 0.0
        self._complete_due_s = 0.0
        tracker.track_changes()

    def exchange(self, now_us: int, owned_mappings: OwnedMappings = frozenset()) -> None:
        """Take over devices and queue a list, as far as either is due. Call this in the tracker's thread."""
        self._mappings &= owned_mappings
        if not self._results.empty():
            self._finish_takeover(now_us)
        if self._is_reading or not self._publisher.accepts_devices:
            return
        shards = self._get_shards()
        gained_shards = shards - self._shards
        if shards != self._shards and get_stack_id():
            self._forget_other_shards(shards)
        self._shards = shards
        is_new_mapping = self._ownership is _Ownership.BY_NAME and not self._has_started
        if gained_shards or is_new_mapping:
            self._start_takeover(_Takeover(self._ownership, self._name, gained_shards), now_us)
        elif gained_mappings := owned_mappings - self._mappings:
            self._mappings = owned_mappings
            instance = self._publisher.instance
            self._start_takeover(
                _Takeover(_Ownership.BY_MAPPING, self._name, shards, gained_mappings, instance), now_us
            )
        elif time.monotonic() >= self._due_s:
            self._queue_list(now_us)

    def _forget_other_shards(self, shards: frozenset[int]) -> None:
        """`up` prints problems from its status files alone, in which another bridge's devices would fall silent."""
        for entry in self._tracker.list_all():
            if shard_of(entry["device"]) not in shards:
                self._tracker.forget(entry["device"])

    def _start_takeover(self, takeover: _Takeover, now_us: int) -> None:
        self._has_started = True
        self._is_reading = True
        threading.Thread(target=self._read_previous, args=(takeover, now_us), name="presence", daemon=True).start()

    def _finish_takeover(self, now_us: int) -> None:
        self._tracker.take_over(self._results.get(), now_us)
        self._is_reading = False
        # Readers learn of the new owner from a complete list, so one is due at once.
        self._due_s = 0.0
        self._complete_due_s = 0.0

    def _queue_list(self, now_us: int) -> None:
        now_s = time.monotonic()
        is_complete = self._publisher.needs_complete_list or now_s >= self._complete_due_s
        if is_complete:
            self._complete_due_s = now_s + records.COMPLETE_LIST_INTERVAL_S
        devices = self._tracker.take_records(now_us, only_changed=not is_complete)
        if self._ownership is _Ownership.BY_SHARD:
            devices = [device for device in devices if shard_of(device.device) in self._shards]
        self._publisher.put_devices(DeviceList(devices, now_us / 1e6, is_complete))
        pause_s = min(len(devices) / DEVICES_PER_S, _PAUSE_MAX_S)
        self._due_s = now_s + pause_s

    def _read_topic(self, partition: int, window_s: float) -> Iterator[LogRecord]:
        from stream_jobs.kafka.client.status_topic import StatusReader

        with contextlib.closing(StatusReader(self._publisher.connection)) as reader:
            yield from reader.read(partition, window_s)

    def _find_predecessor_time(self, takeover: _Takeover) -> float | None:
        """Return the log's time since which every last owner of the devices has been heard, if the roster has one."""
        last_heard_s: dict[int | str, float] = {}
        for entry in self._read_topic(records.ROSTER, records.ROSTER_WINDOW_S):
            with contextlib.suppress(DecodeError, SettingsError):
                record = records.decode_record(entry.value)
                if record.kind == records.STATUS and record.instance != self._publisher.instance:
                    for shard_or_name in takeover.find_owned(record):
                        last_heard_s[shard_or_name] = entry.append_time_ms / 1000
        return min(last_heard_s.values(), default=None)

    def _read_previous(self, takeover: _Takeover, now_us: int) -> None:
        devices: list[PresenceRecord] = []
        try:
            log_offset_s = self._publisher.log_clock.get_offset_s()
            window_s = records.LIVE_WINDOW_S
            merged, is_complete = _merge_device_lists(self._read_topic(records.LIVE, window_s), takeover)
            if not is_complete:
                # Nobody has listed the devices for a while. Read back to the time when their owners were last heard.
                heard_s = self._find_predecessor_time(takeover)
                if heard_s is not None:
                    log_now_s = now_us / 1e6 + log_offset_s
                    window_s += max(0.0, log_now_s - heard_s)
                    merged, _ = _merge_device_lists(self._read_topic(records.LIVE, window_s), takeover)
            to_local_us = -round(log_offset_s * 1e6)
            devices = [device.shift(to_local_us) for device in merged]
        except EdgewaterError as error:
            _log.warning("devices that are silent now may not be reported, since their past is unknown: %s", error)
        finally:
            self._results.put(devices)  # `exchange` publishes nothing until it has a result, even an empty one.


def share_presence(
    sink: StatusSink, name: str, tracker: PresenceTracker, get_shards: Callable[[], frozenset[int]] | None
) -> SharedPresence | None:
    """Return the tracker's connection to the topic, if `sink` publishes there."""
    return SharedPresence(sink, name, tracker, get_shards) if isinstance(sink, StatusPublisher) else None


def _merge_device_lists(entries: Iterable[LogRecord], takeover: _Takeover) -> tuple[Iterable[PresenceRecord], bool]:
    """Return the latest record of each device, in the log's time, and whether a complete list was among the entries."""
    latest: dict[str, PresenceRecord] = {}
    is_complete = False
    for record in _select_predecessor_lists(entries, takeover):
        to_log_us = round(record.clock_offset_s * 1e6)
        starts_complete_list = record.is_complete and record.part == 0
        with contextlib.suppress(DecodeError):  # Readers of the status report damaged records.
            for device in records.decode_devices(record.body):
                previous = latest.get(device.device)
                is_newer = previous is None or previous.seen_us <= device.seen_us + to_log_us
                if is_newer and takeover.includes(device.device):
                    latest[device.device] = device.shift(to_log_us)
                    is_complete |= starts_complete_list
    return latest.values(), is_complete


def _select_predecessor_lists(entries: Iterable[LogRecord], takeover: _Takeover) -> Iterator[records.StatusRecord]:
    """Yield the device lists of the services that had any device of the takeover."""
    owner_instances: set[str] = set()
    for entry in entries:
        try:
            record = records.decode_record(entry.value)
            if takeover.ownership is _Ownership.BY_NAME:
                is_predecessor = record.name == takeover.name
            elif record.instance in owner_instances:
                is_predecessor = True
            else:
                # A list does not name its shards or mappings. Only an earlier status of the same process does.
                is_predecessor = False
                if record.kind == records.STATUS and takeover.find_owned(record):
                    owner_instances.add(record.instance)
        except DecodeError, SettingsError:
            continue  # Readers of the status report damaged records, and a service without shards is no predecessor.
        if is_predecessor and record.kind == records.DEVICES:
            yield record
