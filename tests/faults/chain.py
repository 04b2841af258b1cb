"""A whole chain of processes under test: services, bridge, worker, and many devices with known rows.

**Delivery**: every process is ended by its id with the `with` block. **Bounds**: as in the kit.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import lake
from edgewater.cli.error_messages import EXIT_FAILED
from edgewater.system.status_file import read_status
from edgewater_server.demo.verify import Comparison, compare
from tests.kit.chaos_runs import RUNS_VARIABLE, RunWatch
from tests.kit.processes import Product, edgewater
from tests.kit.services import Services
from tests.kit.wait import DEADLINE_S, until

__all__ = ["FUNCTION", "Chain", "check_end", "running_chain"]

FUNCTION = Path(__file__).with_name("known_rows.py")


def check_end(name: str, product: Product) -> None:
    """A worker may end by itself with the status that says "start me again"; every other end, and everybody else's, is
    a fault of the product, and its last lines say which."""
    expected = name.startswith("worker") and product.returncode == EXIT_FAILED
    assert expected, f"{name} ended by itself with {product.returncode}:\n{product.tail()}"


class Chain:
    """`services`, a bridge, a worker, and one agent a device; each may be killed and started again by name."""

    def __init__(
        self,
        services: Services,
        directory: Path,
        devices: list[str],
        *,
        addresses: tuple[str, str] | None = None,
        options: Mapping[str, Sequence[str]] | None = None,
        environment: Mapping[str, Mapping[str, str]] | None = None,
        others: Sequence[str] = (),
        function: Path = FUNCTION,
    ) -> None:
        """`addresses` (MQTT URL, bootstrap servers) where those of `services` are not to be used; `options` by `agent`,
        `bridge` and `worker`, `environment` by these and by the names of processes; `others` (`bridge-2`, `worker-2`)
        are further processes that may be started."""
        self.services = services
        self._function = function
        self._mqtt_url, self._log = addresses or (services.mqtt_url, services.bootstrap_servers)
        self._options = {"worker": ("--session-timeout-s", "3"), **(options or {})}
        self._environment = dict(environment or {})
        self.directory = directory
        self.run_dir = directory / "run"
        self.lake = directory / "lake"
        self.runs = directory / "runs"
        self.devices = devices
        self.products = {name: self._product(name) for name in ("bridge", "worker")}
        self.others = {name: self._product(name) for name in others}
        self.agents = {device: self._agent(device) for device in devices}
        self._accepted: dict[tuple[str, int], int] = {}

    def crash_file(self, name: str) -> Path:
        """What this process reads at each crash point: the name of the one at which to kill itself."""
        return self.directory / f"crash-{name}"

    def environment(self, name: str, kind: str) -> dict[str, str]:
        """The environment of the process `name`."""
        return {"EDGEWATER_CRASH_POINT": f"@{self.crash_file(name)}", **self._environment.get(kind, {}),
                **self._environment.get(name, {})}  # fmt: skip

    def _product(self, name: str) -> Product:
        kind = name.partition("-")[0]
        place = ("--mqtt", self._mqtt_url) if kind == "bridge" else ("--lake", self.lake)
        command = edgewater(
            kind, "run", "--bootstrap-servers", self._log, *place, "--run-dir", self.run_dir, "--name", name,
            *self._options.get(kind, ()),
        )  # fmt: skip
        return Product(self.run_dir, name, command, environment=self.environment(name, kind))

    def _agent(self, device: str) -> Product:
        command = edgewater(
            "agent", "run", self._function, "--device", device, "--mqtt", self._mqtt_url,
            "--dir", self.directory / "agent" / device, "--run-dir", self.run_dir, "--ledger", "true",
            "--drain-timeout-s", str(1.5 * DEADLINE_S), *self._options.get("agent", ()),
        )  # fmt: skip
        environment = {RUNS_VARIABLE: str(self.runs / device), **self.environment(device, "agent")}
        return Product(self.run_dir, f"agent-{device}", command, environment=environment, end_timeout_s=2 * DEADLINE_S)

    def start(self) -> None:
        """Start everything that is not running; returns when all is ready."""
        for product in (*self.products.values(), *self.agents.values()):
            product.start()
        for product in (*self.products.values(), *self.agents.values()):
            product.ready()

    def revive(self) -> None:
        """Start the worker again when it ended by itself, as it may when the log dies under it (its supervisor's part);
        see `check_end` for all others."""
        self.check_services()
        for name, product in (*self.products.items(), *self.others.items()):
            if product.alive or product.returncode is None:
                continue
            check_end(name, product)
            product.start()

    def check_services(self) -> None:
        """Neither broker nor log ended by itself; tests end them with SIGKILL."""
        for name, server in (("mqtt", self.services.mqtt), ("log", self.services.log)):
            process = getattr(server, "process", None)  # Mosquitto is nobody's product
            if process is not None and process.returncode not in (None, -signal.SIGKILL):
                check_end(name, process)

    def check_agents(self) -> None:
        """No agent ended by itself."""
        for device, agent in self.agents.items():
            assert agent.alive, f"{device} ended by itself with {agent.returncode}:\n{agent.tail()}"

    def accepted_rows(self) -> int:
        """Rows that the spools accepted so far: never falls, though an agent's own count starts again with it."""
        for device in self.devices:
            status = read_status(self.run_dir, f"agent-{device}") or {}
            if status:
                self._accepted[device, status["pid"]] = int(status["rows_accepted"])
        return sum(self._accepted.values())

    def waiting_batches(self) -> int:
        """Batches that lie in the spools now: accepted, and not known to be durable."""
        found = (read_status(self.run_dir, f"agent-{device}") or {} for device in self.devices)
        return sum(int(status.get("spool_batches", 0)) for status in found)

    def spools(self) -> list[Path]:
        """Each device's spool."""
        return [self.directory / "agent" / device / "spool.sqlite" for device in self.devices]

    def drain(self, timeout_s: float = 2 * DEADLINE_S) -> None:
        """SIGTERM every agent; each must end with status 0, its spool empty, within this time."""
        for agent in self.agents.values():
            # One that was started a moment ago would die of the signal instead of draining.
            agent.ready()
            agent.signal(signal.SIGTERM)
        for device, agent in self.agents.items():
            until(lambda agent=agent: (self.revive(), not agent.alive)[1], timeout_s, f"the end of {device}")
            assert agent.returncode == 0, f"{device} ended with {agent.returncode}:\n{agent.tail()}"

    def landed(self, timeout_s: float = 2 * DEADLINE_S) -> Comparison:
        """Wait until the lake holds each accepted row; the comparison, equal or not."""
        last: list[Comparison] = []

        def settled() -> bool:
            self.revive()
            last[:] = [compare(self.spools(), self.lake)]
            return last[0].equal or last[0].doubled > 0 or last[0].foreign > 0

        with contextlib.suppress(AssertionError):
            until(settled, timeout_s, "the lake to equal the ledgers", poll_s=0.5)
        return last[0]

    def unstored(self) -> list[str]:
        """What the functions have made, and the lake does not have, when all is drained: the ledgers, which the spools
        write, may lack the same rows."""
        watch = RunWatch()
        with lake.open(self.lake) as here:
            rows = here.snapshot().scan("readings", columns=["device", "name", "value"])
        columns = (rows[name].to_pylist() for name in ("device", "name", "value"))
        return watch.holes(zip(*columns, strict=True)) + watch.lost_ends(self.runs)

    def stop(self) -> None:
        """End everything that still runs."""
        for product in (*self.agents.values(), *self.products.values(), *self.others.values()):
            if product.alive:
                product.kill()


@contextlib.contextmanager
def running_chain(services: Services, directory: Path, devices: list[str], **more: Any) -> Iterator[Chain]:
    """A started chain, ended with the block; `more` as `Chain` takes it."""
    chain = Chain(services, directory, devices, **more)
    try:
        chain.start()
        yield chain
    finally:
        chain.stop()
