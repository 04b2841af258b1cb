"""Run a full pipeline for fault tests: a bridge, a worker, and agents that send known rows."""

import contextlib
import signal
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import lake
from edgewater.status.status_file import read_status
from edgewater.system.error_messages import EXIT_FAILED
from edgewater_server.operations.demo.verify import LedgerComparison, compare_with_ledgers
from tests.support.faults.chaos_runs import RUNS_VARIABLE, RunWatch
from tests.support.processes import Product, edgewater
from tests.support.services.servers import Services
from tests.support.wait import DEADLINE_S, until

FUNCTION = Path(__file__).with_name("known_rows.py")


def check_exit(name: str, product: Product) -> None:
    """Fail with the process's last log lines, unless it is a worker whose exit status asks for a restart."""
    expected = name.startswith("worker") and product.returncode == EXIT_FAILED
    assert expected, f"{name} ended by itself with {product.returncode}:\n{product.tail()}"


class Chain:
    """A bridge, a worker and one agent per device, on top of `services`. Each can be killed and restarted by name."""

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
        """Create the processes without starting them.

        `addresses` (MQTT URL, bootstrap servers) overrides those of `services`. `options` is keyed by `agent`, `bridge`
        or `worker`, and `environment` by those or by process name. `others` names extra processes, such as `bridge-2`,
        that a test may start.
        """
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
        """Return the file that names the crash point at which the process kills itself."""
        return self.directory / f"crash-{name}"

    def environment(self, name: str, kind: str) -> dict[str, str]:
        """Return the environment of the process `name`."""
        return {
            "EDGEWATER_CRASH_POINT": f"@{self.crash_file(name)}",
            **self._environment.get(kind, {}),
            **self._environment.get(name, {}),
        }

    def _product(self, name: str) -> Product:
        kind = name.partition("-")[0]
        destination = ("--mqtt", self._mqtt_url) if kind == "bridge" else ("--lake", self.lake)
        command = edgewater(kind, "run", "--bootstrap-servers", self._log, *destination, "--run-dir", self.run_dir)
        command += ["--name", name, *self._options.get(kind, ())]
        return Product(self.run_dir, name, command, environment=self.environment(name, kind))

    def _agent(self, device: str) -> Product:
        options = ["--dir", self.directory / "agent" / device, "--run-dir", self.run_dir, "--ledger", "true"]
        options += ["--drain-timeout-s", str(1.5 * DEADLINE_S), *self._options.get("agent", ())]
        command = edgewater("agent", "run", self._function, "--device", device, "--mqtt", self._mqtt_url, *options)
        environment = {RUNS_VARIABLE: str(self.runs / device), **self.environment(device, "agent")}
        return Product(self.run_dir, f"agent-{device}", command, environment=environment, end_timeout_s=2 * DEADLINE_S)

    def start(self) -> None:
        """Start the bridge, the worker and the agents, and wait until they are ready."""
        for product in (*self.products.values(), *self.agents.values()):
            product.start()
        for product in (*self.products.values(), *self.agents.values()):
            product.ready()

    def revive(self) -> None:
        """Restart workers that have exited, as a supervisor would. A worker may exit when the log dies.

        Any other exit fails the test; see `check_exit`.
        """
        self.check_services()
        for name, product in (*self.products.items(), *self.others.items()):
            if product.alive or product.returncode is None:
                continue
            check_exit(name, product)
            product.start()

    def check_services(self) -> None:
        """Assert that neither the broker nor the log has exited, except by a test's SIGKILL."""
        for name, server in (("mqtt", self.services.mqtt), ("log", self.services.log)):
            process = getattr(server, "process", None)  # Mosquitto has none.
            if process is not None and process.returncode not in (None, -signal.SIGKILL):
                check_exit(name, process)

    def check_agents(self) -> None:
        """Assert that every agent is still running."""
        for device, agent in self.agents.items():
            assert agent.alive, f"{device} ended by itself with {agent.returncode}:\n{agent.tail()}"

    def accepted_rows(self) -> int:
        """Return the number of rows accepted so far, summed over agent restarts."""
        for device in self.devices:
            status = read_status(self.run_dir, f"agent-{device}") or {}
            if status:
                self._accepted[device, status["pid"]] = int(status["rows_accepted"])
        return sum(self._accepted.values())

    def waiting_batches(self) -> int:
        """Return the number of batches in the spools that are not yet acknowledged."""
        statuses = (read_status(self.run_dir, f"agent-{device}") or {} for device in self.devices)
        return sum(int(status.get("spool_batches", 0)) for status in statuses)

    def spools(self) -> list[Path]:
        """Return the path of each device's spool."""
        return [self.directory / "agent" / device / "spool.sqlite" for device in self.devices]

    def drain(self, timeout_s: float = 2 * DEADLINE_S) -> None:
        """Send SIGTERM to every agent. Each must empty its spool and exit with status 0 within `timeout_s`."""
        for agent in self.agents.values():
            # An agent that is not ready yet would be killed by the signal instead of draining.
            agent.ready()
            agent.signal(signal.SIGTERM)
        for device, agent in self.agents.items():
            until(lambda agent=agent: (self.revive(), not agent.alive)[1], timeout_s, f"the end of {device}")
            assert agent.returncode == 0, f"{device} ended with {agent.returncode}:\n{agent.tail()}"

    def wait_for_lake(self, timeout_s: float = 2 * DEADLINE_S) -> LedgerComparison:
        """Wait until the lake has every accepted row, and return the last comparison even if it shows differences."""
        last: list[LedgerComparison] = []

        def is_conclusive() -> bool:
            self.revive()
            last[:] = [compare_with_ledgers(self.spools(), self.lake)]
            return last[0].equal or last[0].doubled > 0 or last[0].foreign > 0

        with contextlib.suppress(AssertionError):
            until(is_conclusive, timeout_s, "the lake to equal the ledgers", poll_s=0.5)
        return last[0]

    def list_missing_rows(self) -> list[str]:
        """Describe rows that the functions produced but the lake lacks after draining.

        The ledgers cannot reveal these, because a spool that loses a row also leaves it out of its ledger.
        """
        watch = RunWatch()
        with lake.open(self.lake) as data_lake:
            rows = data_lake.snapshot().scan("readings", columns=["device", "name", "value"])
        columns = (rows[name].to_pylist() for name in ("device", "name", "value"))
        return watch.holes(zip(*columns, strict=True)) + watch.lost_ends(self.runs)

    def stop(self) -> None:
        """Kill every process that is still running."""
        for product in (*self.agents.values(), *self.products.values(), *self.others.values()):
            if product.alive:
                product.kill()


@contextlib.contextmanager
def running_chain(services: Services, directory: Path, devices: list[str], **more: Any) -> Iterator[Chain]:
    """Start a chain and kill its processes when the block ends. `more` is passed to `Chain`."""
    chain = Chain(services, directory, devices, **more)
    try:
        chain.start()
        yield chain
    finally:
        chain.stop()
