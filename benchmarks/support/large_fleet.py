"""Roll out a release to more devices than one machine can connect, on a simulated clock. `deployments.py` runs it.

The controller's logic, store, signatures and certificate checks are real. MQTT and TLS are left out: a message takes
LATENCY_S, and then waits until the controller is free. The clock advances by the CPU time that the controller takes, so
the result is that of a core of its own, whatever the machine's load.

The devices report, download and try the release as often and as long as agents do, and `edgewater deploy` follows.
"""

import heapq
import itertools
import os
import random
import resource
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from benchmarks.support.simulated_devices import device_name
from edge_agent.deployments.device_platform import detect_platform
from edge_agent.deployments.service import PROGRESS_INTERVAL_S, REPORT_GAP_S
from edgewater.protocol import deployments as protocol
from edgewater.protocol.releases import Blob, decode_manifest, describe_blob, release_version
from edgewater_server.cli.rollout_progress import compute_poll_delay_s
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import DeployRequest
from edgewater_server.fleet.controller.fleet import Fleet
from edgewater_server.fleet.controller.health import DeploymentHealth
from edgewater_server.fleet.controller.reconciler import Reconciler
from edgewater_server.fleet.controller.registry import Registry
from edgewater_server.fleet.controller.settings import ControllerSettings
from edgewater_server.fleet.controller.signing import Signer
from edgewater_server.fleet.controller.store import Store
from tests.support.data.certificates import Authority
from tests.support.fakes.controlled_fleet import NAME, build_release, upload

LATENCY_S = 0.05
_TICK_S = 0.25
_POLL_S = 2.0
_LIMIT_S = 4 * 3600
_PLATFORM = detect_platform()


class RolloutCost(NamedTuple):
    """What a rollout has cost the controller. `delay_s` is the longest time that a message has waited for it."""

    seconds: float
    cpu_s: Counter[str]
    messages: int
    delay_s: float
    memory_mb: float


class _Simulation:
    """The queue of events, and the controller's clock."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.cpu_s = Counter[str]()
        self.delay_s = 0.0
        self._events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._numbers = itertools.count()
        self._started_at = time.time()
        self._busy_until_s = 0.0
        self._call_cpu_s: float | None = None

    def monotonic_s(self) -> float:
        return self._busy_until_s + (0.0 if self._call_cpu_s is None else time.thread_time() - self._call_cpu_s)

    def time_us(self) -> int:
        return round((self._started_at + self.monotonic_s()) * 1e6)

    def schedule(self, at_s: float, action: Callable[..., None], *arguments: Any) -> None:
        heapq.heappush(self._events, (at_s, next(self._numbers), action, arguments))

    def run_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            self.now_s, _, action, arguments = heapq.heappop(self._events)
            if self.now_s > _LIMIT_S:
                raise SystemExit(f"the rollout has not ended after {_LIMIT_S:,} simulated seconds")
            action(*arguments)

    def run_in_controller(self, kind: str, work: Callable[..., Any], *arguments: Any) -> Any:
        """Do `work` when the controller is free, and keep it busy for the CPU time that this takes."""
        self.delay_s = max(self.delay_s, self._busy_until_s - self.now_s)
        self._busy_until_s = max(self._busy_until_s, self.now_s)
        self._call_cpu_s = time.thread_time()
        result = work(*arguments)
        took_s = time.thread_time() - self._call_cpu_s
        self._call_cpu_s = None
        self._busy_until_s += took_s
        self.cpu_s[kind] += took_s
        return result


class _Device:
    """An agent without threads, files or functions. It checks the digests of its downloads."""

    def __init__(self, name: str, certificate: str, world: _World) -> None:
        self.name = name
        self.deployment: protocol.DeploymentReport | None = None
        self._certificate = certificate
        self._certificate_id = protocol.identify_certificate(certificate)
        self._is_certificate_stored = False
        self._world = world
        self._nonce = os.urandom(protocol.NONCE_BYTES)
        self._state_id = ""
        self._desired: protocol.DesiredDeployment | None = None
        self._missing: list[Blob] = []
        self._reported_s = -REPORT_GAP_S
        self._report_at_s = float("inf")

    def report_by(self, at_s: float) -> None:
        if (at_s := max(at_s, self._reported_s + REPORT_GAP_S)) < self._report_at_s:
            self._report_at_s = at_s
            self._world.schedule(at_s, self._report)

    def _report(self) -> None:
        if self._world.now_s != self._report_at_s:
            return  # An earlier report has replaced this one.
        deployments = () if self.deployment is None else (self.deployment,)
        report = protocol.Report(
            self._nonce, state_id=self._state_id, deployments=deployments, certificate_id=self._certificate_id
        )
        if not self._is_certificate_stored:
            report = msgspec.structs.replace(report, certificate=self._certificate, platform=_PLATFORM)
        self._world.send_to_controller(self.name, report)
        self._reported_s = self._world.now_s
        self._report_at_s = float("inf")
        is_busy = self.deployment is not None and self.deployment.state != protocol.RUNNING
        self.report_by(self._reported_s + (PROGRESS_INTERVAL_S if is_busy else protocol.REPORT_INTERVAL_S))

    def receive(self, payload: bytes) -> None:
        message = protocol.decode_from_controller(payload)
        if isinstance(message, protocol.CertificateReceipt):
            self._is_certificate_stored = True
        elif isinstance(message, protocol.ChunkRefusal):
            self._world.schedule(self._world.now_s + message.retry_after_s, self._request_file)
        elif isinstance(message, protocol.Chunk):
            self._store_file(message.data)
        else:
            if isinstance(message, protocol.SignedState) and message.nonce == self._nonce:
                self._accept_state(protocol.decode_state(message.state))
            self.report_by(self._world.now_s)

    def _accept_state(self, state: protocol.DesiredState) -> None:
        self._state_id = state.id
        self._nonce = os.urandom(protocol.NONCE_BYTES)
        if state.deployments and self._desired is None:
            self._desired = state.deployments[0]
            assert self._desired.release is not None, "the benchmark removes nothing"
            self._missing = [self._desired.release]
            self._set_state(protocol.DOWNLOADING)
            self._request_file()

    def _request_file(self) -> None:
        blob = self._missing[0]
        self._world.send_to_controller(self.name, protocol.ChunkRequest(blob.digest, 0, blob.size))

    def _store_file(self, content: bytes) -> None:
        assert self._desired is not None, "it has asked for the file"
        if describe_blob(content) != (blob := self._missing.pop(0)):
            raise SystemExit(f"the file {blob.digest} arrived with the wrong digest")
        if blob == self._desired.release:
            self._missing = [file.blob for file in decode_manifest(content).files]
        if self._missing:
            self._request_file()
        else:
            self._set_state(protocol.TRIAL)
            trial_s = 0.0 if self._desired.trial is None else self._desired.trial.window_s
            self._world.schedule(self._world.now_s + trial_s, self._set_state, protocol.RUNNING)

    def _set_state(self, state: str) -> None:
        desired = self._desired
        assert desired is not None, "it has a state"
        assert desired.release is not None, "the benchmark removes nothing"
        current = desired.revision if state == protocol.RUNNING else 0
        version = "" if state == protocol.DOWNLOADING else release_version(desired.release.digest)
        self.deployment = protocol.DeploymentReport(NAME, desired.revision, state, desired.attempt, current, version)
        self._is_certificate_stored &= state != protocol.RUNNING  # New origins need a complete report.
        self.report_by(self._world.now_s)


class _World(_Simulation):
    """The controller, its devices and the command that follows the rollout."""

    def __init__(self, folder: Path, count: int) -> None:
        super().__init__()
        authority = Authority()
        names = [device_name(number) for number in range(count)]
        self.devices = {name: _Device(name, authority.sign_client(name), self) for name in names}
        self.messages = 0
        self.is_finished = False
        self.baseline_mb = _read_peak_mb()
        signer = Signer(authority.identity(folder / "identity", protocol.SIGNER_NAME))
        self.fleet = Fleet(Store(folder / "store"), signer, self, ControllerSettings().offline_after_s, count)
        self.fleet.set_registry(Registry({name: {"site": "north"} for name in names}))
        self._reconciler = Reconciler(self.fleet, self._send_to_device, random.Random(0))
        self._health = DeploymentHealth()
        self._reconciler.on_connect(0)
        for number, device in enumerate(self.devices.values()):
            device.report_by(protocol.REPORT_INTERVAL_S * number / count)
        self.schedule(0.0, self._tick)

    def send_to_controller(self, name: str, message: protocol.Report | protocol.ChunkRequest) -> None:
        self.messages += 1
        arguments = (0, protocol.reported_topic(name), protocol.encode(message))
        self.schedule(
            self.now_s + LATENCY_S, self.run_in_controller, "messages", self._reconciler.on_message, *arguments
        )

    def _send_to_device(self, _broker: int, topic: str, payload: bytes) -> None:
        device = self.devices[topic.removeprefix(protocol.DESIRED_TOPIC_PREFIX)]
        self.schedule(self.monotonic_s() + LATENCY_S, device.receive, payload)

    def _tick(self) -> None:
        self.run_in_controller("rollout", self._tick_reconciler)
        self.run_in_controller("status", self._health.update_if_due, self.fleet)
        self.schedule(self.monotonic_s() + _TICK_S, self._tick)

    def _tick_reconciler(self) -> None:
        self._health.is_outdated |= self._reconciler.tick(is_connected=True, is_registry_current=True)

    def follow_rollout(self) -> None:
        asked_s = self.now_s
        self.run_in_controller("status", self._describe_deployment)
        took_s = self.monotonic_s() - asked_s
        self.schedule(self.monotonic_s() + compute_poll_delay_s(_POLL_S, took_s), self.follow_rollout)

    def _describe_deployment(self) -> None:
        status = views.describe_deployment(self.fleet, self.fleet.deployments[NAME])
        msgspec.json.encode(status)
        self.is_finished = status.rollout.state == "complete" and status.states == {"running": len(self.devices)}


def _read_peak_mb() -> float:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def simulate_rollout(folder: Path, count: int) -> RolloutCost:
    """Deploy in stages until the controller knows that all devices run the release. Call this in a new process."""
    world = _World(folder, count)
    with closing(world.fleet.store):
        world.run_until(lambda: len(world.fleet.devices.by_name) == count)
        release, files = build_release("def read():\n    return 1\n")
        for digest, content in files.items():
            upload(world.fleet.store.files, digest, content)
        started_s = world.now_s
        world.cpu_s.clear()
        world.messages = 0
        world.delay_s = 0.0
        request = DeployRequest(release=release, to="site=north")
        world.run_in_controller("rollout", changes.deploy, world.fleet, NAME, "operator", request)
        world.follow_rollout()
        world.run_until(lambda: world.is_finished)
    for device in world.devices.values():
        if device.deployment is None or device.deployment.state != protocol.RUNNING:
            raise SystemExit(f"{device.name} does not run the release: {device.deployment}")
    memory_mb = _read_peak_mb() - world.baseline_mb
    return RolloutCost(world.monotonic_s() - started_s, world.cpu_s, world.messages, world.delay_s, memory_mb)
