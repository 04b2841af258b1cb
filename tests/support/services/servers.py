"""Start an MQTT broker and a Kafka server for a test. The embedded and the real servers have the same interface.

    with embedded_services(tmp_path) as services:      # or real_services(tmp_path)
        services.mqtt_url, services.bootstrap_servers
        services.mqtt.kill(); services.mqtt.start()    # same port, same directory
        services.log.kill(); services.log.start()

A server has 60 s to become ready. Apache Kafka has 180 s, which includes downloading its jars.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol, Self

from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.mosquitto import Mosquitto
from tests.support.wait import DEADLINE_S


class Server(Protocol):
    """The interface of all test servers. A restarted server uses the same address."""

    @property
    def pid(self) -> int:
        """The id of the process last started."""
        ...

    def start(self) -> Self:
        """Start the server and wait until it is ready."""
        ...

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        ...

    def stop(self) -> None:
        """Send SIGTERM and wait for the process to exit."""
        ...


class ProductServer:
    """A server that runs as a product process and reports its port in a status file."""

    def __init__(self, name: str, run_dir: Path, ready_timeout_s: float = DEADLINE_S) -> None:
        self.host = "127.0.0.1"
        self.port = 0
        self.run_dir = run_dir
        self._ready_timeout_s = ready_timeout_s
        self.process = Product(run_dir, name, [])

    def command(self, port: int) -> list[str]:
        """Return the command line that serves on `port`. Port 0 means any free port."""
        raise NotImplementedError

    @property
    def pid(self) -> int:
        """The id of the process last started."""
        return self.process.pid

    def start(self) -> Self:
        """Start the server and wait until it is ready. A restarted server uses its previous port."""
        self.process.command = self.command(self.port)
        self.process.start()
        self.port = int(self.process.ready(self._ready_timeout_s)["port"])
        return self

    def status(self) -> dict[str, Any]:
        """Return the latest status."""
        return self.process.status() or {}

    def kill(self) -> None:
        self.process.kill()

    def stop(self) -> None:
        if self.process.alive:
            self.process.terminate()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()


class EmbeddedMqtt(ProductServer):
    """Runs `edgewater mqtt run`. `options` are additional command line arguments."""

    def __init__(self, run_dir: Path, *options: str) -> None:
        super().__init__("mqtt", run_dir)
        self.port = free_port()  # An ephemeral port could be taken by a connection during a restart.
        self._options = options

    def command(self, port: int) -> list[str]:
        return edgewater(
            "mqtt", "run", "--host", self.host, "--port", str(port), "--run-dir", self.run_dir, *self._options
        )

    @property
    def url(self) -> str:
        return f"mqtt://{self.host}:{self.port}"


class EmbeddedLog(ProductServer):
    """Runs the embedded Kafka server. `options` are additional command line arguments."""

    def __init__(self, directory: Path, run_dir: Path, *options: str) -> None:
        super().__init__("log", run_dir)
        self.port = free_port()
        self.directory = directory
        self._options = options

    def command(self, port: int) -> list[str]:
        return edgewater(
            "log",
            "run",
            "--dir",
            self.directory,
            "--port",
            str(port),
            "--run-dir",
            self.run_dir,
            *self._options,
        )

    @property
    def bootstrap_servers(self) -> str:
        return f"{self.host}:{self.port}"


class Kafka(ProductServer):
    """Runs Apache Kafka with `edgewater kafka run`. `kill` also kills the nodes, which die with their parent."""

    def __init__(self, directory: Path, run_dir: Path, *options: str) -> None:
        super().__init__("kafka", run_dir, ready_timeout_s=3 * DEADLINE_S)
        self.directory = directory
        self._options = options
        self.process.end_timeout_s = 30.0

    def command(self, port: int) -> list[str]:
        return edgewater(
            "kafka", "run", "--dir", self.directory, "--port", str(port), "--run-dir", self.run_dir, *self._options
        )

    @property
    def bootstrap_servers(self) -> str:
        return str(self.status()["bootstrap_servers"])


@dataclass(frozen=True, kw_only=True)
class Services:
    """A broker and a log, embedded or real. `kind` is `embedded` or `real`."""

    kind: str
    directory: Path
    mqtt: EmbeddedMqtt | Mosquitto
    log: EmbeddedLog | Kafka

    @property
    def mqtt_url(self) -> str:
        return self.mqtt.url

    @property
    def bootstrap_servers(self) -> str:
        return f"{self.log.host}:{self.log.port}"


@contextmanager
def embedded_services(directory: Path) -> Iterator[Services]:
    """Start a new embedded broker and log server in `directory`."""
    run_dir = directory / "run"
    with EmbeddedMqtt(run_dir) as mqtt, EmbeddedLog(directory / "log", run_dir) as log:
        yield Services(kind="embedded", directory=directory, mqtt=mqtt, log=log)


@contextmanager
def real_services(directory: Path) -> Iterator[Services]:
    """Start a new Mosquitto and one Kafka node in `directory`. Skip the test if they cannot run."""
    requires("mosquitto")
    requires("kafka")
    run_dir = directory / "run"
    with Mosquitto(directory / "mosquitto") as mqtt, Kafka(directory / "kafka", run_dir) as log:
        yield Services(kind="real", directory=directory, mqtt=mqtt, log=log)
