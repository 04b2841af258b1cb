"""Derive each service's latest status, and whether it is alive, from the records of `edgewater.status`. No I/O.

A process is known by its random instance id, and is alive while its heartbeats arrive. One that has ended is listed
until a process of the same name starts or an operator forgets it. Otherwise it is listed for REPLACED_S if other
services do its work, and for a day if none does.

All times are the log's, unless a name says otherwise.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from dataclasses import dataclass

from edgewater.errors import DecodeError
from stream_jobs.shared_status import records
from stream_jobs.shared_status.records import StatusRecord

from .coverage import is_replaced
from .raw_values import RemoteService, StatusFields, as_number

__all__ = ["DOWN_AFTER_S", "REPLACED_S", "RemoteServices"]

DOWN_AFTER_S = 5 * records.HEARTBEAT_S
REPLACED_S = 3 * records.ROSTER_INTERVAL_S


@dataclass(slots=True)
class _Process:
    record: StatusRecord
    heard_s: float
    started_s: float
    _status: StatusFields | None = None

    @property
    def status(self) -> StatusFields:
        """The status, which is decoded only if it is used. It is empty if it is damaged."""
        if self._status is None:
            self._status = {}
            with contextlib.suppress(DecodeError):
                self._status = records.decode_status(self.record.body)
        return self._status

    @property
    def has_stopped(self) -> bool:
        return self.status.get("state") == "stopped"


class RemoteServices:
    """The processes that have published their status."""

    def __init__(self) -> None:
        self._processes: dict[str, _Process] = {}
        self._forgotten: set[str] = set()

    def add_status(self, record: StatusRecord, append_time_s: float) -> None:
        """Apply a STATUS record. The two partitions may be read in any order."""
        known = self._processes.get(record.instance)
        if known is None or known.heard_s <= append_time_s or known.record.uptime_s < record.uptime_s:
            self._processes[record.instance] = _Process(record, append_time_s, append_time_s - record.uptime_s)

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
                if not is_alive and (
                    is_superseded or unheard_s > (REPLACED_S if replaced else records.ROSTER_WINDOW_S)
                ):
                    del self._processes[record.instance]
                    continue
                status = _shift_times(process.status, record.clock_offset_s - offset_s)
                listed.append(
                    RemoteService(
                        record.instance, record.host, status, record.memory_bytes, is_alive, replaced, unheard_s
                    )
                )
            services |= {name + (f"~{index + 1}" if index else ""): service for index, service in enumerate(listed)}
        return services


def _shift_times(status: StatusFields, shift_s: float) -> StatusFields:
    """Return the status with `shift_s` added to its own times and to those of its alerts, failures and last drop."""

    def shift(value: object) -> object:
        if not isinstance(value, dict):
            return value
        times = {key: as_number(value.get(key)) for key in ("at", "started_at")}
        return value | {key: at_s + shift_s for key, at_s in times.items() if at_s is not None}

    if not shift_s:
        return status
    shifted = shift(
        {key: [*map(shift, value)] if isinstance(value, list) else shift(value) for key, value in status.items()}
    )
    assert isinstance(shifted, dict)
    return shifted
