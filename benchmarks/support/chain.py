"""Start the broker, Kafka server, bridge and worker for a benchmark, each as one process on loopback.

with chain("real", folder) as running:      # Mosquitto and Apache Kafka; or "embedded"
    running.pids()                          # part -> head of its processes
    running.landed()                        # readings that a query sees
"""

import resource
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import lake
from edgewater.errors import EdgewaterError
from edgewater_server.brokers.kafka.jars import missing_prerequisites
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt, Kafka, Server
from tests.support.wait import until

KINDS = {"embedded": "embedded", "real": "Mosquitto + Kafka"}
COMMIT_INTERVAL_S = 0.5


def raise_file_limit() -> int:
    """Allow this process and its children as many open files as the system does, and return that number."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


def available(kind: str) -> str:
    """Return what is missing to run this kind of services here, or an empty string."""
    if kind == "embedded":
        return ""
    missing = [] if mosquitto_binary() else ["mosquitto (apt-get install mosquitto)"]
    return "; ".join([*missing, *missing_prerequisites()])


@dataclass
class Chain:
    """The running services. `products` are the bridge, the worker and any other process that is measured."""

    kind: str
    folder: Path
    mqtt: EmbeddedMqtt | Mosquitto
    log: EmbeddedLog | Kafka
    products: dict[str, Product] = field(default_factory=dict)

    @property
    def run_dir(self) -> Path:
        return self.folder / "run"

    @property
    def lake(self) -> Path:
        return self.folder / "lake"

    def pids(self) -> dict[str, int]:
        """Return the id of each service's first process."""
        servers: dict[str, Server] = {"broker": self.mqtt, "log": self.log}
        server_pids = {name: server.pid for name, server in servers.items()}
        return {**server_pids, **{name: product.pid for name, product in self.products.items()}}

    def status(self, part: str) -> dict[str, Any]:
        """Return the latest status of a service."""
        return self.products[part].status() or {}

    def sql(self, query: str) -> list[tuple[Any, ...]]:
        """Return the rows of a query on the latest snapshot."""
        table = lake.open(self.lake).snapshot().query(query).arrow()
        return list(zip(*(column.to_pylist() for column in table.columns), strict=True))

    def landed(self) -> int:
        """Return the number of readings that a query sees."""
        try:
            return int(self.sql("SELECT count(*) FROM readings")[0][0])
        except EdgewaterError:
            return 0

    def wait_landed(self, rows: int, timeout_s: float) -> int:
        """Wait until the lake has `rows` readings or the time is over, and return how many it has."""
        deadline = time.monotonic() + timeout_s
        while (count := self.landed()) < rows and time.monotonic() < deadline:
            time.sleep(0.2)
        return count

    def start(self, part: str, *arguments: str | Path, **environment: str) -> Product:
        """Start an `edgewater` command, and wait for its status file."""
        command = edgewater(*arguments, "--run-dir", self.run_dir)
        service = self.products[part] = Product(
            self.run_dir, part, command, environment=environment, end_timeout_s=150
        )  # fmt: skip
        service.start()
        service.ready(60)
        return service

    def start_bridge(self) -> None:
        """Start the bridge, and wait until it takes messages."""
        address = ("--mqtt", self.mqtt.url, "--bootstrap-servers", self.log.bootstrap_servers)
        self.start("bridge", "bridge", "run", "--name", "bridge", *address)
        until(lambda: self.status("bridge").get("ready"), 60, "the bridge ready")

    def start_worker(self) -> None:
        """Start the worker, which writes to `lake`."""
        self.start(
            "worker", "worker", "run", "--name", "worker", "--bootstrap-servers", self.log.bootstrap_servers,
            "--lake", self.lake, "--commit-interval-s", str(COMMIT_INTERVAL_S), "--session-timeout-s", "3",
        )  # fmt: skip

    def stop(self) -> None:
        """Stop the services in the reverse order of their start."""
        for product in reversed(self.products.values()):
            if product.alive:
                product.terminate()


@contextmanager
def chain(
    kind: str,
    folder: Path,
    *,
    connections_max: int = 1000,
    services_only: bool = False,
) -> Iterator[Chain]:
    """Start all four services, or with `services_only` just the broker and the log."""
    run_dir = folder / "run"
    with ExitStack() as ending:
        mqtt: EmbeddedMqtt | Mosquitto
        log: EmbeddedLog | Kafka
        if kind == "embedded":
            mqtt = EmbeddedMqtt(run_dir, "--connections-max", str(connections_max))
            mqtt.process.end_timeout_s = 60.0  # it ends connection by connection
            log = EmbeddedLog(folder / "log", run_dir)
        else:
            mqtt = Mosquitto(folder / "mosquitto", connections_max=connections_max)
            log = Kafka(folder / "kafka", run_dir)
        running = Chain(kind, folder, ending.enter_context(mqtt), ending.enter_context(log))
        ending.callback(running.stop)
        if not services_only:
            running.start_bridge()
            running.start_worker()
        yield running
