"""An in-memory `edgewater.status` with a manual clock, and fake services that publish to it.

cluster = FakeCluster(tmp_path)
bridge = cluster.start("bridge-1", **BRIDGE)
reader = cluster.add_reader()
cluster.run(12)
reader.report()
"""

import dataclasses
import itertools
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from edgewater.system.clock import ManualClock
from edgewater_server.status.host_view import Membership
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import StatusReport
from edgewater_server.status.topic_view import TopicView
from stream_jobs.kafka.client import LogRecord
from stream_jobs.presence.expectations import Expectations
from stream_jobs.presence.tracker import PresenceRecord
from stream_jobs.shared_status import records
from tests.support.data.statuses import parse_statuses

BRIDGE = {"kind": "bridge", "durable_rows": 0, "ready": True, "shard_ranges": "0-255"}
WORKER = {"kind": "worker", "rows_landed": 0, "job": "readings"}


class FakeService:
    """Sends its `fields` every two seconds while it `runs`. Its clock is `skew_s` ahead of the log's."""

    def __init__(self, cluster: FakeCluster, name: str, instance: str, skew_s: float, fields: dict[str, Any]) -> None:
        self.runs = True
        self.instance = instance
        self._stack_id = fields.pop("stack_id", "")
        self._cluster_host = fields.pop("cluster_host", "")
        self.fields = fields
        self.skew_s = skew_s
        self.number = 0
        self._cluster = cluster
        self._name = name
        self._started_s = cluster.now_s
        self._started_at = self.now_s
        self._roster_due_s = 0.0

    @property
    def now_s(self) -> float:
        return self._cluster.now_s + self.skew_s

    def _encode(self, kind: str, body: bytes, **more: Any) -> bytes:
        uptime_s = self._cluster.now_s - self._started_s
        more["stack_id"] = self._stack_id
        if self._cluster_host:
            more |= {"cluster_host": self._cluster_host, "release": "0.8.0"}
        return records.encode_record(
            records.StatusRecord(1, kind, self._name, self.instance, "box", uptime_s, -self.skew_s, 7, body, **more)
        )

    def describe(self) -> dict[str, Any]:
        return {"name": self._name, "pid": 1, "started_at": self._started_at, "at": self.now_s, **self.fields}

    def beat(self) -> None:
        value = self._encode(records.STATUS, records.compress(json.dumps(self.describe()).encode()))
        self._cluster.append(records.LIVE, value)
        if self._cluster.now_s >= self._roster_due_s:
            self._roster_due_s = self._cluster.now_s + records.ROSTER_INTERVAL_S
            self._cluster.append(records.ROSTER, value)

    def stop(self) -> None:
        self.fields, self._roster_due_s, self.runs = self.fields | {"state": "stopped"}, 0.0, False
        self.beat()

    def list_devices(self, devices: Sequence[PresenceRecord], *, is_complete: bool = True, lost: int = -1) -> None:
        """Publish a device list, without its part number `lost`."""
        self.number += 1
        bodies = records.split_devices(devices)
        more = {"at_s": self.now_s, "number": self.number, "parts": len(bodies), "is_complete": is_complete}
        for part, body in enumerate(bodies):
            if part != lost:
                self._cluster.append(records.LIVE, self._encode(records.DEVICES, body, part=part, **more))


class FakeReader:
    """A real `TopicView` that polls every second while it `is_connected`. It is also a source for `observe_stack`."""

    def __init__(self, cluster: FakeCluster, skew_s: float) -> None:
        self.clock = ManualClock(round((cluster.now_s + skew_s) * 1e6))
        self.view = TopicView(self.clock)
        self.is_connected = True
        self.expectations = Expectations()
        self.membership: Membership | None = None
        self.records_read = 0
        self._cluster = cluster
        self._positions: dict[int, int] = {}

    def read(self, partition: int, window_s: float) -> Iterator[LogRecord]:
        stored = self._cluster.partitions[partition]
        recent = (item.offset for item in stored if item.append_time_ms >= stored[-1].append_time_ms - window_s * 1000)
        start = self._positions[partition] if partition in self._positions else next(recent, 0)
        self._positions[partition] = len(stored)
        self.records_read += len(stored) - start
        yield from stored[start:]

    def close(self) -> None:
        self.is_connected = False

    def observe(self, files: dict[str, Any] | None = None, alive: dict[str, bool] | None = None) -> StackObservation:
        local = StackObservation(
            str(self._cluster.directory), self.clock.time_us() / 1e6, parse_statuses(files or {}), alive or {}, {}, {}
        )
        return self.view.merge(dataclasses.replace(local, membership=self.membership), lambda: self.expectations, "")

    def report(self) -> StatusReport:
        return build_status_report(self.observe(), None)

    def get_states(self) -> dict[str, str]:
        return {process["name"]: process["state"] for process in self.report()["processes"]}


class FakeCluster:
    """The topic and its clock."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.now_s = 1_700_000_000.0
        self.partitions: dict[int, list[LogRecord]] = {records.LIVE: [], records.ROSTER: []}
        self._services: list[FakeService] = []
        self._readers: list[FakeReader] = []
        self._instances = itertools.count()

    def append(self, partition: int, value: bytes) -> None:
        stored = self.partitions[partition]
        stored.append(LogRecord(len(stored), round(self.now_s * 1000), None, value))

    def start(self, name: str, skew_s: float = 0.0, **fields: Any) -> FakeService:
        service = FakeService(self, name, f"instance-{next(self._instances)}", skew_s, fields)
        self._services.append(service)
        service.beat()
        return service

    def add_reader(self, skew_s: float = 0.0) -> FakeReader:
        """Return a reader that is ready."""
        reader = FakeReader(self, skew_s)
        self._readers.append(reader)
        while not reader.view.is_ready:
            self.run(1)
        return reader

    def run(self, seconds: int, step_s: int = 1) -> None:
        """Let time pass. Longer steps, with one heartbeat each, pass hours quickly."""
        for _ in range(seconds // step_s):
            self.now_s += step_s
            for service in self._services:
                if service.runs and (step_s > 1 or self.now_s % 2 == 0):
                    service.beat()
            for reader in self._readers:
                reader.clock.advance(step_s)
                if reader.is_connected:
                    reader.view.poll(reader)
