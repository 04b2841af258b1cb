"""Derive each service's latest status, and whether it is alive, from the records of `edgewater.status`. No I/O.

A process is known by its random instance id, and is alive while its heartbeats arrive. One that has ended is listed
until a process of the same name starts or an operator forgets it. Otherwise it is listed for REPLACED_S if other
services do its work, and for a day if none does or if it belongs to a host of a cluster.

All times are the log's, unless a name says otherwise.
"""

import bisect
from collections import defaultdict
from dataclasses import dataclass

from edgewater.errors import DecodeError
from edgewater.status.base import Status
from edgewater.status.decoding import make_unreadable_status, parse_status
from stream_jobs.shared_status import records
from stream_jobs.shared_status.records import StatusRecord

from .coverage import is_replaced
from .host_view import ClockOffset, RemoteService

DOWN_AFTER_S = 5 * records.HEARTBEAT_S
REPLACED_S = 3 * records.ROSTER_INTERVAL_S
_CLOCK_WINDOW_S = 10.0


class _ClockHistory:
    """The offsets that a process has reported in its last _CLOCK_WINDOW_S, and the one before. They are by uptime."""

    def __init__(self) -> None:
        self._samples: list[tuple[float, float]] = []

    def add(self, record: StatusRecord) -> None:
        sample = record.uptime_s, record.clock_offset_s
        if sample not in self._samples:
            bisect.insort(self._samples, sample)
        while self._covers_window(first=1):
            del self._samples[0]

    def _covers_window(self, first: int) -> bool:
        uptimes_s = [uptime_s for uptime_s, _ in self._samples[first:]]
        return bool(uptimes_s) and uptimes_s[-1] - uptimes_s[0] >= _CLOCK_WINDOW_S

    def summarize(self) -> ClockOffset | None:
        offsets_s = [offset_s for _, offset_s in self._samples]
        return ClockOffset(min(offsets_s), max(offsets_s)) if self._covers_window(first=0) else None


@dataclass(slots=True)
class _Process:
    record: StatusRecord
    heard_s: float
    started_s: float
    clock: _ClockHistory
    _status: Status | None = None

    @property
    def status(self) -> Status:
        """The status, which is decoded only if it is used."""
        if self._status is None:
            try:
                self._status = parse_status(self.record.name, records.decode_status(self.record.body))
            except DecodeError as error:
                self._status = make_unreadable_status(self.record.name, str(error))
        return self._status

    @property
    def has_stopped(self) -> bool:
        return self.status.state == "stopped"


class RemoteServices:
    """The processes that have published their status."""

    def __init__(self) -> None:
        self._processes: dict[str, _Process] = {}
        self._forgotten: set[str] = set()

    def add_status(self, record: StatusRecord, append_time_s: float) -> None:
        """Apply a STATUS record. The two partitions may be read in any order."""
        known = self._processes.get(record.instance)
        clock = _ClockHistory() if known is None else known.clock
        clock.add(record)
        if known is None or known.heard_s <= append_time_s or known.record.uptime_s < record.uptime_s:
            self._processes[record.instance] = _Process(record, append_time_s, append_time_s - record.uptime_s, clock)

    def forget(self, instance: str) -> None:
        """Stop listing a process, except while it is alive."""
        self._forgotten.add(instance)

    def list_services(self, now_s: float, offset_s: float, *, any_alive: bool = True) -> dict[str, RemoteService]:
        """Return the services by name. The log's clock is `offset_s` ahead of the reader's.

        Processes that share a name are called `name`, `name~2` and so on, the living ones first.
        """
        alive = {
            instance
            for instance, process in self._processes.items()
            if any_alive and now_s - process.heard_s < DOWN_AFTER_S and not process.has_stopped
        }
        live_statuses = [self._processes[instance].status for instance in alive]
        by_name = defaultdict[str, list[_Process]](list)
        for process in self._processes.values():
            by_name[process.record.name].append(process)
        services: dict[str, RemoteService] = {}
        for name, processes in by_name.items():
            has_live_namesake = any(process.record.instance in alive for process in processes)
            last_start_s = max(process.started_s for process in processes)
            listed: list[RemoteService] = []
            for process in sorted(processes, key=lambda item: (item.record.instance not in alive, item.started_s)):
                record = process.record
                unheard_s = now_s - process.heard_s
                is_alive = record.instance in alive
                is_superseded = process.heard_s < last_start_s or (has_live_namesake and process.has_stopped)
                is_superseded |= record.instance in self._forgotten
                replaced = not (is_alive or is_superseded) and is_replaced(process.status, live_statuses)
                listed_s = REPLACED_S if replaced and not record.cluster_host else records.ROSTER_WINDOW_S
                if not is_alive and (is_superseded or unheard_s > listed_s):
                    del self._processes[record.instance]
                    continue
                status = process.status.shift(record.clock_offset_s - offset_s)
                listed.append(
                    RemoteService(
                        record.instance,
                        record.host,
                        status,
                        record.memory_bytes,
                        is_alive,
                        replaced,
                        unheard_s,
                        name,
                        record.stack_id,
                        record.cluster_host,
                        record.release,
                        process.clock.summarize(),
                    )
                )
            services |= {name + (f"~{index + 1}" if index else ""): service for index, service in enumerate(listed)}
        return services
