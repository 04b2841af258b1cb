"""Two bridges and a mapping, reduced to their real trackers, device files and sharing, on a manual clock."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from edgewater.protocol.sharding import shard_of
from edgewater.system.clock import ManualClock
from edgewater_server.status import reader
from stream_jobs.kafka.client import status_topic
from stream_jobs.presence.expectations import Expectations, write_expectations
from stream_jobs.presence.tracker import PresenceTracker
from stream_jobs.shard_sets import format_shard_ranges
from stream_jobs.shared_status import presence_files as files
from stream_jobs.shared_status import presence_sharing as sharing
from stream_jobs.shared_status.log_clock import LogClock
from stream_jobs.shared_status.publisher import DeviceList
from tests.support.fakes.status_topic import BRIDGE, FakeCluster, FakeReader


class _Service:
    """One process, which is also its own publisher. In a cluster it has no files, like a new container."""

    def __init__(self, harness: PresenceHarness, name: str) -> None:
        self.tracker = PresenceTracker(100_000)
        self.heartbeat = harness.cluster.start(name, **BRIDGE | {"shard_ranges": ""})
        self.instance = self.heartbeat.instance
        self.connection = None
        self.log_clock = LogClock(ManualClock())
        self.accepts_devices = self.needs_complete_list = True
        get_shards = None if name == "mapping" else lambda: harness.shards[name]
        publisher: Any = self
        self.shared = sharing.SharedPresence(publisher, name, self.tracker, get_shards)
        run_dir = "" if harness.is_cluster else str(harness.directory / "run")
        self.files = files.PresenceFiles(run_dir, name, self.tracker, harness.now_us)

    def put_devices(self, listed: DeviceList) -> None:
        self.needs_complete_list = False
        self.heartbeat.list_devices(listed.devices, is_complete=listed.is_complete)


class PresenceHarness:
    """`observe_stack(directory)` shows these services, through files or through the status topic."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch, *, is_cluster: bool) -> None:
        self.directory = directory
        self.is_cluster = is_cluster
        self.cluster = FakeCluster(directory)
        self.shards = {"bridge-1": frozenset(range(256)), "bridge-2": frozenset[int]()}
        self._expectations = Expectations()
        clock = SimpleNamespace(monotonic=lambda: self.cluster.now_s, thread_time=lambda: 0.0)
        monkeypatch.setattr(files, "time", clock)
        monkeypatch.setattr(sharing, "time", clock)
        inline = SimpleNamespace(Thread=lambda target, args, **_: SimpleNamespace(start=lambda: target(*args)))
        monkeypatch.setattr(sharing, "threading", inline)
        monkeypatch.setattr(status_topic, "StatusReader", lambda _: FakeReader(self.cluster, 0))
        (directory / "run").mkdir()
        self._start()
        if is_cluster:
            source = SimpleNamespace(wait_until_ready=lambda: None, merge=lambda _: self._reader.observe())
            monkeypatch.setitem(reader.REMOTE_SOURCES, directory, source)

    @property
    def now_us(self) -> int:
        return round(self.cluster.now_s * 1e6)

    def _start(self) -> None:
        self.services = {name: _Service(self, name) for name in (*self.shards, "mapping")}
        self._reader = self.cluster.add_reader()
        self.expect(self._expectations)
        self.run(2)

    def get_bridge(self, device: str) -> PresenceTracker:
        return next(self.services[name].tracker for name, shards in self.shards.items() if shard_of(device) in shards)

    def expect(self, expectations: Expectations) -> None:
        self._expectations = self._reader.expectations = expectations
        write_expectations(self.directory / "run", expectations)

    def run(self, seconds: int) -> None:
        """Let each service publish its devices, and let time pass."""
        for name, service in self.services.items():
            service.heartbeat.fields["shard_ranges"] = format_shard_ranges(self.shards.get(name, frozenset()))
            service.heartbeat.beat()
            if self.is_cluster:
                service.shared.exchange(self.now_us)  # This one may only read what it takes over.
                service.shared.exchange(self.now_us)
            else:
                service.files.write(self.now_us)
        self.cluster.run(seconds, 2)

    def restart(self, *, is_reboot: bool) -> None:
        """Kill all services, or stop them for an hour and lose shared memory. The reader is new too."""
        self._reader.close()
        for service in self.services.values():
            service.heartbeat.runs = False
            if is_reboot:
                service.files.write_last(self.now_us)
                service.heartbeat.stop()
        if is_reboot:
            for path in self.directory.glob("run/**/*.json"):
                path.resolve().unlink(missing_ok=True)
            self.cluster.run(3600, 3600)
        self._start()
