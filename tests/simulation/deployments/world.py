"""The real controller and real devices' deployment services, on one simulated clock and without a network.

Only signatures, threads and function processes are replaced. A function fails every call if its code contains `raise`,
if one of its values is `BAD`, or if the device's sensor is missing.
"""

import random
import shutil
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from edge_agent.deployments import service
from edge_agent.deployments.downloads import DownloadInterruptedError
from edge_agent.functions.supervision.deployed_sources import DeploymentStatus, FunctionCounters
from edge_agent.settings import AgentSettings
from edgewater.protocol import deployments as protocol
from edgewater.protocol.deployments import ChunkRequest, SignedState
from edgewater.system.clock import ManualClock
from edgewater_server.fleet.controller.fleet import Fleet
from edgewater_server.fleet.controller.health import DeploymentHealth
from edgewater_server.fleet.controller.reconciler import Reconciler
from edgewater_server.fleet.controller.registry import Registry
from edgewater_server.fleet.controller.store import Store, mark_restored
from tests.support.fakes.controlled_fleet import NAME
from tests.support.fakes.deployed_device import PLATFORM, FakeSupervisor, InlineWorker

BAD = "bad"
STEP_S = 2.0
OFFLINE_AFTER_S = 150.0


class _PlainSigner:
    """Trusts every device, and neither signs nor encrypts."""

    def sign(self, _device: str, nonce: bytes, state: bytes) -> SignedState:
        return SignedState(nonce, state, b"", "")

    def encrypt(self, _pem: str, plaintext: bytes) -> bytes:
        return plaintext

    def check_recipient(self, *_: object) -> str:
        return ""

    def is_revoked(self, _pem: str) -> bool:
        return False


class _Supervisor(FakeSupervisor):
    """Calls each function once a second. The calls fail while `has_sensor` is false."""

    def __init__(self, clock: ManualClock, device: SimulatedDevice) -> None:
        super().__init__(clock)
        self._device = device
        self._counted: tuple[object, int, int] = (None, 0, 0)

    def deployment_status(self, name: str) -> DeploymentStatus | None:
        status = super().deployment_status(name)
        if status is None or status.state != "running":
            return status
        source, counters = self.sources[name], status.functions[name]
        run, calls, failed = self._counted if self._counted[0] == len(self.started) else (len(self.started), 0, 0)
        if counters.failed or not self._device.has_sensor or BAD in {**source.config, **source.secrets}.values():
            failed += counters.calls - calls
        self._counted = (run, counters.calls, failed)
        rows = counters.calls - failed
        error = "OSError: no sensor" if failed else ""
        counters = FunctionCounters(
            counters.calls, failed, calls_with_rows=rows, rows=rows, last_error=error, interval_s=1
        )
        return DeploymentStatus("running", functions={name: counters})

    @property
    def content(self) -> tuple[str, dict[str, Any]] | None:
        """The code that was loaded, and its values."""
        source = self.sources.get(NAME)
        return source and (self._runs[NAME][1].decode(), {**source.config, **source.secrets})


class SimulatedDevice:
    """A device's disk and agent, and its link to the controller."""

    problem = ""
    has_worked = False

    def __init__(self, world: World, name: str, folder: Path) -> None:
        self.name = name
        self.folder = folder
        self.has_sensor = True
        self.connected = True
        self._world = world
        folder.mkdir()
        (folder / "certificate.pem").write_text(f"the certificate of {folder.name}")
        self.restart()

    def restart(self) -> None:
        """Lose all that is not on the disk."""
        self.supervisor: Any = _Supervisor(self._world.clock, self)
        settings = AgentSettings(dir=self.folder, identity=str(self.folder), device=self.name, accept_deployments=True)
        self.service = service.DeploymentService(settings, self.supervisor, self, self._world.clock)
        self.set_connected(self.connected)

    @property
    def current_revision(self) -> int:
        return sum(entry["current_revision"] for entry in self.service.get_status_fields()["deployments"])

    def set_connected(self, connected: bool) -> None:
        self.connected = connected
        if connected:
            self.service.on_subscription_result("")

    def send(self, message: Any) -> None:
        is_delivered = self.connected and self._world.receive(self.name, protocol.encode(message))
        # A download would otherwise wait in real time.
        if isinstance(message, ChunkRequest) and not (is_delivered and self._world.deliver(reliably=True)):
            raise DownloadInterruptedError("the link is down")

    def poll(self, _now_s: float) -> None:
        """The link has nothing to do."""

    def on_subscription_result(self, _refused: str) -> None:
        """The broker grants every subscription."""


class World:
    """A server and its devices. `loss` is the share of messages that do not arrive."""

    def __init__(self, folder: Path, generator: random.Random) -> None:
        self.folder = folder
        self.clock = ManualClock(1_800_000_000_000_000)
        self.devices: dict[str, SimulatedDevice] = {}
        self.registry = Registry()
        self.loss = 0.0
        self._generator = generator
        self._to_devices = deque[tuple[int, str, bytes]]()
        self._hardware_count = 0
        self._backup_registry = self.registry
        self._start_controller()

    def _start_controller(self) -> None:
        signer: Any = _PlainSigner()
        self.fleet = Fleet(Store(self.folder / "store"), signer, self.clock, OFFLINE_AFTER_S)
        self.fleet.set_registry(self.registry)
        self._to_devices.clear()
        self._reconciler = Reconciler(self.fleet, lambda *message: self._to_devices.append(message), self._generator)
        self._reconciler.on_connect(0)

    def kill_controller(self) -> None:
        self.fleet.store.close()
        self._start_controller()

    def close(self) -> None:
        self.fleet.store.close()

    def back_up(self) -> None:
        shutil.rmtree(self.folder / "backup", ignore_errors=True)
        shutil.copytree(self.folder / "store", self.folder / "backup")
        self._backup_registry = self.registry

    def restore(self) -> None:
        self.fleet.store.close()
        shutil.rmtree(self.folder / "store")
        shutil.copytree(self.folder / "backup", self.folder / "store")
        mark_restored(self.folder / "store")
        self.registry = self._backup_registry
        self._start_controller()

    def install(self, name: str) -> SimulatedDevice:
        """Start new hardware under this name."""
        self._hardware_count += 1
        self.devices[name] = SimulatedDevice(self, name, self.folder / f"hardware-{self._hardware_count}")
        return self.devices[name]

    def move(self, name: str, site: str) -> None:
        self.registry = replace(self.registry, devices={**self.registry.devices, name: {"site": site}})
        self.fleet.set_registry(self.registry)

    def receive(self, name: str, payload: bytes) -> bool:
        """Pass a device's message to the controller, unless it is lost."""
        if self._generator.random() < self.loss:
            return False
        self._reconciler.on_message(0, protocol.reported_topic(name), payload)
        return True

    def deliver(self, *, reliably: bool = False) -> bool:
        """Pass the controller's messages to the devices. Return True if one of them was part of a download."""
        has_chunk = False
        while self._to_devices:
            _, topic, payload = self._to_devices.popleft()
            device = self.devices[topic.removeprefix(protocol.DESIRED_TOPIC_PREFIX)]
            if device.connected and (reliably or self._generator.random() >= self.loss):
                device.service.on_message(payload)
                has_chunk = isinstance(protocol.decode_from_controller(payload), protocol.Chunk | protocol.ChunkRefusal)
        return has_chunk

    def step(self) -> None:
        """Let STEP_S pass."""
        self.clock.advance(STEP_S)
        self._reconciler.tick(is_connected=True, is_registry_current=True)
        self.deliver()
        for device in self.devices.values():
            device.service.poll()
            device.service.poll()  # This takes in the result of a worker, as after its wake-up call.

    def list_problems(self) -> list[str]:
        """Return what `edgewater status` says about deployments."""
        health = DeploymentHealth()
        health.update(self.fleet)
        return [problem["text"] for problem in health.get_status_fields()["deployment_problems"]]


def _decrypt(data: bytes, _identity: Path) -> dict[str, str]:
    return protocol.decode_secrets(data) if data else {}


@contextmanager
def simulated_world(folder: Path, generator: random.Random) -> Iterator[World]:
    replacements = {
        "Worker": lambda _wake: InlineWorker(),
        "verify_state": lambda signed, *_: protocol.decode_state(signed.state),
        "decrypt_secrets": _decrypt,
        "detect_platform": lambda: PLATFORM,
        "resolve_device_name": lambda settings: settings.device,
    }
    with ExitStack() as exits:
        exits.enter_context(patch.multiple(service, **replacements))
        world = World(folder, generator)
        exits.callback(world.close)
        yield world
