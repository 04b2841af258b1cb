"""Hold what one connection has read from `edgewater.status`, and merge it into the observation of a directory.

Guarantees: a service counts as alive only if its heartbeats are read. While the topic cannot be read, none does.

Limits: the first poll reads a day of the roster and LIVE_WINDOW_S of the live partition. The view is ready once a new
record has shown the log's time, or after _FIRST_RECORD_S without one.
"""

import dataclasses
import math
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Protocol

from edgewater.errors import DecodeError, StopError
from edgewater.protocol.topics import LOG_STATUS
from edgewater.status.ingest import DeviceEntry, SourceStatus
from edgewater.system.clock import Clock
from stream_jobs.presence.expectations import Expectations
from stream_jobs.shared_status import records
from stream_jobs.shared_status.log_clock import LogClock
from stream_jobs.shared_status.records import StatusRecord

from .host_merge import HostSelection, select_hosts
from .observation import CLUSTER_DEVICES, ClusterView, StackObservation
from .remote_devices import RemoteDevices, skip_outdated_lists
from .remote_services import DOWN_AFTER_S, RemoteServices
from .stack_merge import select_services

if TYPE_CHECKING:
    from stream_jobs.kafka.client import LogRecord

_FIRST_RECORD_S = 2.5 * records.HEARTBEAT_S
_PRECISE_S = 1.5
"""A record whose arrival is known to within this time shows the log's time well enough."""


class TopicReader(Protocol):
    """The interface of `StatusReader`."""

    def read(self, partition: int, window_s: float) -> Iterator[LogRecord]: ...

    def close(self) -> None: ...


class TopicView:
    """One thread calls `poll()`, and any thread may call `merge()`."""

    def __init__(self, clock: Clock) -> None:
        self.is_ready = False
        self._clock = clock
        self._log_clock = LogClock(clock)
        self._services = RemoteServices()
        self._devices = RemoteDevices()
        self._pending: list[tuple[StatusRecord, float]] = []
        self._current_at_s = -math.inf
        """The monotonic time before which every record has been read."""
        self._ready_by_s = math.inf
        self._has_seen_append = False
        self._skipped = "", 0.0
        self._lock = threading.Lock()

    def poll(self, reader: TopicReader) -> None:
        """Read and apply the new records."""
        started_s = self._clock.monotonic_s()
        self._pending += self._decode(reader.read(records.ROSTER, records.ROSTER_WINDOW_S))
        live = self._decode(reader.read(records.LIVE, records.LIVE_WINDOW_S))
        self._pending += live
        now_s = self._clock.monotonic_s()
        self._ready_by_s = min(self._ready_by_s, now_s + _FIRST_RECORD_S)
        with self._lock:
            if live:
                self._log_clock.observe(live[-1][1], self._current_at_s)
                self._has_seen_append |= self._current_at_s > -math.inf
            self.is_ready |= now_s >= self._ready_by_s or bool(live and now_s - self._current_at_s < _PRECISE_S)
            if self.is_ready:
                self._apply_pending()
            self._current_at_s = started_s

    def _decode(self, log_records: Iterable[LogRecord]) -> list[tuple[StatusRecord, float]]:
        entries = []
        for log_record in log_records:
            try:
                entries.append((records.decode_record(log_record.value), log_record.append_time_ms / 1000))
            except (DecodeError, StopError) as error:
                self._skipped = str(error), log_record.append_time_ms / 1000
        return entries

    def _apply_pending(self) -> None:
        entries = skip_outdated_lists(self._pending)
        self._pending = []
        offset_s = self._log_clock.get_offset_s()
        for record, append_time_s in entries:
            if record.kind == records.STATUS:
                self._services.add_status(record, append_time_s)
            elif record.kind == records.FORGET:
                self._services.forget(record.instance)
            elif record.kind == records.DEVICES:
                try:
                    self._devices.add_list(record, append_time_s, offset_s)
                except DecodeError as error:
                    self._skipped = str(error), append_time_s
        self._devices.sweep(self._log_clock.convert_monotonic(self._clock.monotonic_s()))

    def merge(
        self, local: StackObservation, get_expectations: Callable[[], Expectations], error: str
    ) -> StackObservation:
        """Return `local` with the services and devices in the topic. `error` is the last failure to read it, if any."""
        with self._lock:
            now_s = self._clock.monotonic_s()
            is_current = self.is_ready and now_s - self._current_at_s < DOWN_AFTER_S
            log_now_s = self._log_clock.convert_monotonic(self._current_at_s if is_current else now_s)
            offset_s = self._log_clock.get_offset_s()
            services = self._services.list_services(log_now_s, offset_s, any_alive=is_current and self._has_seen_append)
        problem = "" if is_current else error or f"the log has not answered for {DOWN_AFTER_S:g} s"
        if local.membership is not None:
            selection = select_hosts(local, local.membership, services.values(), problem)
        else:
            chosen = select_services(local, services)
            selection = None if chosen is None else HostSelection(*chosen, problem)
        if selection is None:
            return dataclasses.replace(local, sharing_problem=error or local.sharing_problem)

        sources = [
            item.instance for item in services.values() if item.is_alive and isinstance(item.status, SourceStatus)
        ]
        local, services, problem = selection
        statuses = {name: service.status for name, service in services.items()}
        expectations = get_expectations()
        with self._lock:
            summary = self._devices.summarize(expectations, local.at_s)

        def list_devices() -> tuple[list[DeviceEntry], float | None]:
            with self._lock:
                complete_at_s = self._devices.get_complete_time(sources, log_now_s)
                return [*self._devices.list_all()], None if complete_at_s is None else complete_at_s - offset_s

        skipped, skipped_at_s = self._skipped
        return dataclasses.replace(
            local,
            files={**local.files, **statuses, CLUSTER_DEVICES: summary},
            alive={**local.alive, **{name: item.is_alive for name, item in services.items()}, CLUSTER_DEVICES: True},
            memory_bytes={
                **local.memory_bytes,
                **{name: service.memory_bytes if service.is_alive else None for name, service in services.items()},
            },
            cluster=ClusterView(
                problem,
                f"a record of {LOG_STATUS} was skipped: {skipped}"
                if log_now_s - skipped_at_s < records.LIVE_WINDOW_S
                else "",
                services,
                list_devices,
            ),
        )
