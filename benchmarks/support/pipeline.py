"""Start the services between MQTT and the lake with their default settings, from this code or from a release."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from edgewater.limits import SHARDS
from tests.support.ports import free_port
from tests.support.processes import Product, edgewater
from tests.support.required import mosquitto_binary
from tests.support.services.mosquitto import Mosquitto
from tests.support.services.released import released_program, run_by
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.wait import until

__all__ = ["THIS_CODE", "Pipeline", "create_broker", "start_broker"]

THIS_CODE = "this code"
TIMEOUT_S = 60


def create_broker(folder: Path) -> EmbeddedMqtt | Mosquitto:
    """Return a broker for bursts that is not started yet."""
    if mosquitto_binary():
        return Mosquitto(folder / "mosquitto", in_flight_max=10_000, queue_messages_max=2_000_000)
    return EmbeddedMqtt(folder / "run")


def start_broker(broker: EmbeddedMqtt | Mosquitto, version: str, cleanup: ExitStack) -> int:
    """Run the broker until `cleanup` closes, and return its process id. The embedded one has the code of `version`."""
    if isinstance(broker, Mosquitto):
        return cleanup.enter_context(broker).pid

    broker.port = free_port()
    product = _start_service(broker.run_dir, broker.process.name, broker.command(broker.port), version, cleanup)
    product.ready(TIMEOUT_S)
    return product.pid


def _start_service(run_dir: Path, name: str, command: Sequence[str], version: str, cleanup: ExitStack) -> Product:
    product = Product(run_dir, name, command, end_timeout_s=TIMEOUT_S)
    run_by(product, None if version == THIS_CODE else released_program(version))
    product.forked = False
    return cleanup.enter_context(product)


def _are_ready(statuses: Sequence[Mapping[str, Any]]) -> bool:
    """Return True if all services are ready, and several bridges have divided the shards among them."""
    shards = [status.get("shards", 0) for status in statuses]
    is_divided = len(statuses) == 1 or (all(shards) and sum(shards) == SHARDS)
    return is_divided and all(status.get("ready") for status in statuses)


class Pipeline:
    """The embedded log, a worker, and either bridges or the mapping service. They run until `cleanup` closes.

    `version` is THIS_CODE or the commit of a release, and `mapping` is the text of a project file.
    """

    def __init__(
        self,
        folder: Path,
        version: str,
        mqtt_url: str,
        cleanup: ExitStack,
        *,
        mapping: str | None = None,
        bridges: int = 1,
    ) -> None:
        run_dir = folder / "run"
        self.lake = folder / "lake"
        log_server = EmbeddedLog(folder / "log", run_dir)
        log = _start_service(run_dir, "log", log_server.command(log_server.port), version, cleanup)
        log.ready(TIMEOUT_S)

        def start(name: str, *arguments: str | Path) -> Product:
            command = edgewater(*arguments, "--bootstrap-servers", log_server.bootstrap_servers, "--run-dir", run_dir)
            return _start_service(run_dir, name, command, version, cleanup)

        if mapping is None:
            names = [f"bridge-{number}" for number in range(bridges)] if bridges > 1 else ["bridge"]
            subscribers = [start(name, "bridge", "run", "--name", name, "--mqtt", mqtt_url) for name in names]
        else:
            config = folder / "edgewater.toml"
            config.write_text(mapping)
            options = ("--name", "mapping", "--config", config, "--mqtt", mqtt_url)
            subscribers = [start("mapping", "mapping", "run", *options)]
        worker = start("worker", "worker", "run", "--lake", self.lake)

        until(lambda: _are_ready([service.status() or {} for service in subscribers]), TIMEOUT_S, "the subscribers")
        until(lambda: (worker.status() or {}).get("partitions"), TIMEOUT_S, "the worker's partitions")
        self.pids = {service.name: service.pid for service in (*subscribers, log, worker)}
