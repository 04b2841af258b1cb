"""Run devices, a bridge, a worker and a lake while shards move between partitions, and check the result."""

import subprocess
import threading
from itertools import pairwise
from pathlib import Path
from types import TracebackType
from typing import Any, Protocol, Self

import lake
from edgewater import limits
from edgewater.protocol.topics import LOG_BATCHES
from stream_jobs.kafka.client import LogClient
from tests.support.data.lake_rows import landed_rows
from tests.support.fakes.bridge_device import ScriptedDevice
from tests.support.fakes.worker_fakes import readings_message, value_of
from tests.support.forked import run
from tests.support.processes import ROOT, Product, edgewater
from tests.support.wait import DEADLINE_S, until

PARTITIONS = 3
ROWS = 3
_PACE_S = 0.1


class Addresses(Protocol):
    """The addresses of the broker and the log, as `tests.support.services.servers.Services` provides them."""

    @property
    def mqtt_url(self) -> str: ...

    @property
    def bootstrap_servers(self) -> str: ...


class ReadingsDevice(ScriptedDevice):
    """A scripted device whose batches are readings."""

    def message(self, seq: int) -> bytes:
        return readings_message(self.name, seq, rows=ROWS, epoch_id=self.epoch)


class ShardsChain:
    """A bridge, a worker and devices that run during a `with` block. The devices send batches until `quiet`."""

    def __init__(self, services: Addresses, directory: Path, devices: int = 40, options: tuple[str, ...] = ()) -> None:
        self.services = services
        self.directory = directory
        self.run_dir = directory / "run"
        self.lake = directory / "lake"
        self.devices = [ReadingsDevice(services.mqtt_url, f"dev-{n}", window=20) for n in range(devices)]
        self.bridge = self.bridge_named("bridge", *options)
        self.worker = self.worker_named("worker")
        self._others: list[Product] = []
        self._quiet = threading.Event()
        self._paused = threading.Event()
        self._accepting = threading.Thread(target=self._accept, name="accept", daemon=True)

    def bridge_named(self, name: str, *options: str, run_dir: Path | None = None) -> Product:
        """Return a bridge process that has not been started."""
        run_dir = run_dir or self.run_dir
        arguments = ["--mqtt", self.services.mqtt_url, "--bootstrap-servers", self.services.bootstrap_servers]
        arguments += ["--run-dir", run_dir, "--name", name, "--partitions", str(PARTITIONS)]
        arguments += ["--checkpoint-interval-s", "1", "--delivery-timeout-s", "5"]
        command = edgewater("bridge", "run", *arguments, *options)
        return Product(run_dir, name, command)

    def worker_named(self, name: str) -> Product:
        """Return a worker process that has not been started."""
        arguments = ["--bootstrap-servers", self.services.bootstrap_servers, "--lake", self.lake]
        arguments += ["--run-dir", self.run_dir, "--name", name]
        command = edgewater("worker", "run", *arguments, "--session-timeout-s", "3", "--commit-interval-s", "0.5")
        return Product(self.run_dir, name, command)

    def start_process(self, product: Product) -> Product:
        """Start another process, which is stopped when the block ends."""
        self._others.append(product.start())
        return product

    def _accept(self) -> None:
        while not self._quiet.wait(_PACE_S):
            for device in self.devices:
                if device.accepted - device.trimmed < 40 and not self._paused.is_set():
                    device.accept(1)

    def shards(self, *arguments: str, timeout_s: float = DEADLINE_S) -> str:
        """Run `edgewater shards ...`, which must succeed, and return its output."""
        command = edgewater("shards", *arguments, "--bootstrap-servers", self.services.bootstrap_servers)
        done = run(command, timeout=timeout_s)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def start_shards_command(self, *arguments: str) -> subprocess.Popen[str]:
        """Start `edgewater shards ...` in the background."""
        command = edgewater("shards", *arguments, "--bootstrap-servers", self.services.bootstrap_servers)
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=ROOT)

    def run_until_killed(self, point: str, timeout_s: float = DEADLINE_S) -> None:
        """Replace the bridge with one that kills itself at `point`, and wait until it does."""
        self.bridge.environment = {"EDGEWATER_CRASH_POINT": point}
        self.bridge.start()
        until(lambda: not self.bridge.alive, timeout_s, f"the bridge to die at {point}")
        assert self.bridge.returncode == -9, self.bridge.tail()
        self.bridge.environment = {}

    def partitions(self) -> tuple[int, ...]:
        """Return the current shard table."""
        client = LogClient(self.services.bootstrap_servers)
        try:
            tables = client.tables()
            assert tables is not None
            return tables[1].partitions
        finally:
            client.close()

    def ends(self) -> list[int]:
        """Return the end offset of each partition of the batches topic."""
        client = LogClient(self.services.bootstrap_servers)
        try:
            return [client.offsets(LOG_BATCHES, n)[1] for n in range(client.partition_count(LOG_BATCHES))]
        finally:
            client.close()

    def count_lake_rows(self) -> int:
        """Return the number of rows in the lake."""
        return landed_rows(self.lake)

    def _query(self, sql: str) -> list[dict[str, Any]]:
        with lake.open(self.lake) as data_lake:
            rows: list[dict[str, Any]] = data_lake.snapshot().query(sql).arrow().to_pylist()
            return rows

    def drain(self) -> None:
        """Pause the devices until `resume`, and wait until all their batches are acknowledged."""
        self._paused.set()
        until(lambda: all(device.drained for device in self.devices), what="devices to drain")

    def burst(self, batches: int) -> None:
        """Drain, give each device `batches` more batches, and drain again.

        This loads all devices equally. Otherwise each sends as fast as it is acknowledged, which evens out only over
        time.
        """
        self.drain()
        for device in self.devices:
            device.accept(batches)
        self.drain()

    def drain_to_lake(self) -> int:
        """Drain, wait until all accepted rows are in the lake, and return their number."""
        self.drain()
        rows = sum(device.accepted for device in self.devices) * ROWS
        until(lambda: self.count_lake_rows() >= rows, what=f"{rows} rows in the lake", poll_s=0.2)
        return rows

    def resume(self) -> None:
        """Let the devices produce batches again after `drain`."""
        self._paused.clear()

    def quiet(self, others_of: ScriptedDevice | None = None) -> None:
        """Stop producing batches, and wait until every device except `others_of` has all its batches acknowledged."""
        self._quiet.set()
        self._accepting.join(DEADLINE_S)
        until(
            lambda: all(device.drained for device in self.devices if device is not others_of),
            what=f"devices to drain: {[(d.name, d.trimmed, d.accepted) for d in self.devices if not d.drained]}",
        )

    def restart_producing(self) -> None:
        """Let the devices produce batches again after `quiet`."""
        self._quiet.clear()
        self._accepting = threading.Thread(target=self._accept, name="accept", daemon=True)
        self._accepting.start()

    def check(self) -> int:
        """Assert that the lake has every row exactly once, in seq order per device. Return the number of rows."""
        expected = sorted(
            (device.name, device.epoch, seq, row, value_of(device.name, seq, row))
            for device in self.devices
            for seq in range(1, device.accepted + 1)
            for row in range(ROWS)
        )
        until(lambda: self.count_lake_rows() >= len(expected), what=f"{len(expected)} rows in the lake", poll_s=0.3)
        rows = self._query("SELECT device, epoch, seq, row, value, received_at FROM readings ORDER BY ALL")
        assert [(r["device"], r["epoch"], r["seq"], r["row"], r["value"]) for r in rows] == expected
        for before, after in pairwise(rows):
            if (before["device"], before["epoch"]) == (after["device"], after["epoch"]):
                assert before["received_at"] <= after["received_at"], (before, after)
        return len(expected)

    def __enter__(self) -> Self:
        self.bridge.start()
        self.worker.start()
        until(lambda: (self.bridge.status() or {}).get("ready"), what="the bridge to be ready")
        self.worker.ready()
        for device in self.devices:
            device.__enter__()
        self._accepting.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._quiet.set()
        for device in self.devices:
            device.__exit__()
        for product in (self.bridge, self.worker, *self._others):
            if product.alive:
                product.kill()


assert PARTITIONS < limits.SHARDS
