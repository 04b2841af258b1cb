"""Publish the devices that a bridge or mapping has seen, and take over those that its predecessor had seen.

A bridge publishes only the devices of its current shards. When it gains shards, it first reads what was last published
about their devices, so that a silent device stays silent and one that never returns becomes so. A mapping does the same
at its start, for the previous process of its name.

Limits: a list of N devices is followed by a pause of N / DEVICES_PER_S seconds, but of at most _PAUSE_MAX_S. The topic
is read in a thread, and its history reaches back ROSTER_WINDOW_S.
"""

from __future__ import annotations

import contextlib
import logging
import queue
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from edgewater.errors import DecodeError, EdgewaterError, SettingsError
from edgewater.protocol.sharding import shard_of
from edgewater.system.status_file import StatusSink
from stream_jobs.bridge.settings import parse_shards
from stream_jobs.shared_status import records
from stream_jobs.shared_status.publisher import DeviceList, StatusPublisher

from .tracker import PresenceRecord, PresenceTracker

if TYPE_CHECKING:
    from stream_jobs.kafka_client import LogRecord

__all__ = ["SharedPresence", "share_presence"]

_log = logging.getLogger("edgewater.status")

DEVICES_PER_S = 2500
_PAUSE_MAX_S = 30.0


class SharedPresence:
    """Connects the tracker of the service `name` to the topic. `get_shards` is None for a mapping."""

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
        self._get_shards = get_shards
        self._shards: frozenset[int] = frozenset()
        """The shards whose devices have been taken over, or are being read."""
        self._has_started = self._is_reading = False
        self._results: queue.SimpleQueue[list[PresenceRecord]] = queue.SimpleQueue()
        self._due_s = self._complete_due_s = 0.0
        tracker.track_changes()

    def exchange(self, now_us: int) -> None:
        """Take over devices and queue a list, as far as either is due. Call this in the tracker's thread."""
        if not self._results.empty():
            self._tracker.take_over(self._results.get(), now_us)
            self._is_reading = False
            self._due_s = self._complete_due_s = 0.0
        if self._is_reading or not self._publisher.accepts_devices:
            return
        shards = frozenset() if self._get_shards is None else self._get_shards()
        gained = shards - self._shards
        self._shards = shards
        if gained or not (self._has_started or self._get_shards):
            self._has_started = self._is_reading = True
            threading.Thread(target=self._read_previous, args=(gained, now_us), name="presence", daemon=True).start()
        elif time.monotonic() >= self._due_s:
            self._queue_list(now_us)

    def _queue_list(self, now_us: int) -> None:
        now_s = time.monotonic()
        is_complete = self._publisher.needs_complete_list or now_s >= self._complete_due_s
        if is_complete:
            self._complete_due_s = now_s + records.COMPLETE_LIST_INTERVAL_S
        devices = self._tracker.take_records(now_us, only_changed=not is_complete)
        if self._get_shards is not None:
            devices = [device for device in devices if shard_of(device.device) in self._shards]
        self._publisher.put_devices(DeviceList(devices, now_us / 1e6, is_complete))
        self._due_s = now_s + min(len(devices) / DEVICES_PER_S, _PAUSE_MAX_S)

    def _read_topic(self, partition: int, window_s: float) -> Iterator[LogRecord]:
        from stream_jobs.kafka_client.status_topic import StatusReader

        with contextlib.closing(StatusReader(self._publisher.connection)) as reader:
            yield from reader.read(partition, window_s)

    def _find_predecessor_time(self, shards: frozenset[int]) -> float | None:
        """Return the log's time since which every last owner of the devices has been heard, if the roster has one."""
        heard_s: dict[int | str, float] = {}
        for entry in self._read_topic(records.ROSTER, records.ROSTER_WINDOW_S):
            with contextlib.suppress(DecodeError, SettingsError):
                record = records.decode_record(entry.value)
                if record.kind == records.STATUS and record.instance != self._publisher.instance:
                    owned = shards & _parse_owned_shards(record) if shards else {self._name} & {record.name}
                    heard_s.update(dict.fromkeys(owned, entry.append_time_ms / 1000))
        return min(heard_s.values(), default=None)

    def _read_previous(self, shards: frozenset[int], now_us: int) -> None:
        devices: list[PresenceRecord] = []
        try:
            offset_s = self._publisher.log_clock.get_offset_s()
            window_s = records.LIVE_WINDOW_S
            merged, is_complete = _merge_device_lists(self._read_topic(records.LIVE, window_s), shards, self._name)
            if not is_complete and (heard_s := self._find_predecessor_time(shards)) is not None:
                window_s += max(0.0, now_us / 1e6 + offset_s - heard_s)  # Nobody has listed them for a while.
                merged, _ = _merge_device_lists(self._read_topic(records.LIVE, window_s), shards, self._name)
            shift_us = -round(offset_s * 1e6)
            devices = [device.shift(shift_us) for device in merged]
        except EdgewaterError as error:
            _log.warning("devices that are silent now may not be reported, since their past is unknown: %s", error)
        finally:
            self._results.put(devices)


def share_presence(
    sink: StatusSink, name: str, tracker: PresenceTracker, get_shards: Callable[[], frozenset[int]] | None
) -> SharedPresence | None:
    """Return the tracker's connection to the topic, if `sink` publishes there."""
    return SharedPresence(sink, name, tracker, get_shards) if isinstance(sink, StatusPublisher) else None


def _parse_owned_shards(record: records.StatusRecord) -> frozenset[int]:
    return parse_shards(str(records.decode_status(record.body).get("shard_ranges", "")))


def _merge_device_lists(
    entries: Iterable[LogRecord], shards: frozenset[int], name: str
) -> tuple[Iterable[PresenceRecord], bool]:
    """Return the latest record of each device, in the log's time, and whether a complete list was among the entries.

    The devices are those of `shards` that a bridge has listed, or without shards those that the service `name` has.
    """
    latest: dict[str, PresenceRecord] = {}
    owners: set[str] = set()
    is_complete = False
    for entry in entries:
        # Readers of the status report damaged records. A service without shards raises SettingsError.
        with contextlib.suppress(DecodeError, SettingsError):
            record = records.decode_record(entry.value)
            if record.kind == records.STATUS and shards and record.instance not in owners:
                if shards & _parse_owned_shards(record):
                    owners.add(record.instance)
            elif record.kind == records.DEVICES and (record.instance in owners if shards else record.name == name):
                shift_us = round(record.clock_offset_s * 1e6)
                for device in records.decode_devices(record.body):
                    other = latest.get(device.device)
                    is_newer = other is None or other.seen_us <= device.seen_us + shift_us
                    if is_newer and (not shards or shard_of(device.device) in shards):
                        latest[device.device] = device.shift(shift_us)
                        is_complete |= record.is_complete and record.part == 0
    return latest.values(), is_complete
