"""Merge the device lists in `edgewater.status` into one tracker, which then reports them as a bridge would. No I/O.

If two services list a device, the one that has seen it last counts, and an import is no sighting. A device that no
service has listed for UNLISTED_S is dropped.

Limits: a device takes about 900 bytes.
"""

import sys
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from edgewater.status.ingest import DeviceEntry, DevicesStatus
from stream_jobs.presence.expectations import Expectations
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shared_status import records
from stream_jobs.shared_status.records import StatusRecord

UNLISTED_S = 900.0
_SWEEP_INTERVAL_S = 60.0


class _Source(NamedTuple):
    """Who listed a device and when, and when it was seen by the clocks of that service, the log and the reader."""

    service: str
    instance: str
    listed_s: float
    service_seen_us: int
    log_seen_us: int
    local_seen_us: int
    indirect: bool


@dataclass(slots=True)
class _Stream:
    """The lists of one process. `expected` is the (number, part) that comes next, or None after a gap."""

    expected: tuple[int, int] | None = None
    complete_at_s: float | None = None
    """The log's time at which all of its devices were as they are shown."""
    heard_s: float = 0.0


class RemoteDevices:
    """The devices of all bridges and mappings, with their times by the reader's clock."""

    def __init__(self) -> None:
        self._tracker = PresenceTracker(sys.maxsize)
        self._sources: dict[str, _Source] = {}
        self._streams: dict[str, _Stream] = {}
        self._swept_s = 0.0

    def add_list(self, record: StatusRecord, append_time_s: float, offset_s: float) -> None:
        """Apply a DEVICES record. The log's clock is `offset_s` ahead. Raise DecodeError if it is invalid."""
        devices = records.decode_devices(record.body)
        to_log_us = round(record.clock_offset_s * 1e6)
        to_local_us = -round(offset_s * 1e6)
        for device in devices:
            previous = self._sources.get(device.device)
            log_seen_us = device.seen_us + to_log_us
            local_seen_us = log_seen_us + to_local_us
            if previous is not None and (
                device.seen_us == previous.service_seen_us or log_seen_us == previous.log_seen_us
            ):
                # A change of a clock must not make an old sighting look new, which would end the device's alarm.
                log_seen_us = previous.log_seen_us
                local_seen_us = previous.local_seen_us
            elif previous is not None and previous.instance != record.instance:  # Names may repeat.
                rank = (not device.indirect, log_seen_us)
                if rank < (not previous.indirect, previous.log_seen_us):
                    continue
            self._sources[device.device] = _Source(
                record.name, record.instance, append_time_s, device.seen_us, log_seen_us, local_seen_us, device.indirect
            )
            self._tracker.mirror(device.shift(local_seen_us - device.seen_us))
        self._advance_stream(record, append_time_s)

    def _advance_stream(self, record: StatusRecord, append_time_s: float) -> None:
        stream = self._streams.setdefault(record.instance, _Stream())
        stream.heard_s = append_time_s
        if stream.expected != (record.number, record.part) and not (record.is_complete and record.part == 0):
            stream.expected = None
        elif record.part + 1 < record.parts:
            stream.expected = record.number, record.part + 1
        else:
            stream.expected = record.number + 1, 0
            stream.complete_at_s = record.at_s + record.clock_offset_s

    def get_complete_time(self, instances: Iterable[str], now_s: float) -> float | None:
        """Return the log's time up to which every sighting by these processes is known, or None if there is none."""
        times = [self._streams.get(instance, _Stream()).complete_at_s for instance in instances]
        return None if None in times else min([now_s, *filter(None, times)])

    def sweep(self, now_s: float) -> None:
        """Drop the devices that nobody lists any more, if that is due."""
        if abs(now_s - self._swept_s) < _SWEEP_INTERVAL_S:
            return
        self._swept_s = now_s
        for name in [name for name, source in self._sources.items() if now_s - source.listed_s > UNLISTED_S]:
            del self._sources[name]
            self._tracker.forget(name)
        self._streams = {key: stream for key, stream in self._streams.items() if now_s - stream.heard_s <= UNLISTED_S}

    def summarize(self, expectations: Expectations, local_now_s: float) -> DevicesStatus:
        """Return the summary that a bridge would write. Each device's `part` names the service that lists it."""
        self._tracker.expectations = expectations
        summary = DevicesStatus(**self._tracker.status_fields(round(local_now_s * 1e6)))
        self._add_services(summary.devices)
        return summary

    def list_all(self) -> list[DeviceEntry]:
        entries = self._tracker.list_all()
        self._add_services(entries)
        return entries

    def _add_services(self, entries: Iterable[DeviceEntry]) -> None:
        for entry in entries:
            entry["part"] = self._sources[entry["device"]].service


def skip_outdated_lists(entries: Sequence[tuple[StatusRecord, float]]) -> list[tuple[StatusRecord, float]]:
    """Return the (record, append time) pairs without the device lists that a later complete one replaces."""
    latest = {
        record.instance: record.number
        for record, _ in entries
        if record.kind == records.DEVICES and record.is_complete and record.part + 1 == record.parts
    }
    return [
        (record, append_time_s)
        for record, append_time_s in entries
        if record.kind != records.DEVICES or record.number >= latest.get(record.instance, 0)
    ]
