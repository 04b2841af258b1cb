"""The controller without a network, on a manual clock, with scripted devices.

    fleet = ControlledFleet(tmp_path)
    fleet.add("pump-7", site="north")
    fleet.deploy("v1", to="site=north")      # the device now has it on trial
    fleet.finish_trials()

A device accepts each state at once. Its trial ends when the test says so.
"""

import asyncio
import os
import random
import time
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from edgewater.protocol import deployments as protocol
from edgewater.protocol.deployments import DeploymentReport, DesiredDeployment, Report, ReportRequest, SignedState
from edgewater.protocol.releases import Manifest, Platform, ReleaseFile, describe_blob, encode_manifest
from edgewater.system.clock import ManualClock
from edgewater_server.fleet.controller import changes, views
from edgewater_server.fleet.controller.api_types import ChangeResult, ConfigRequest, DeploymentStatus, DeployRequest
from edgewater_server.fleet.controller.files import FileStore
from edgewater_server.fleet.controller.fleet import Fleet
from edgewater_server.fleet.controller.reconciler import Reconciler
from edgewater_server.fleet.controller.registry import Registry
from edgewater_server.fleet.controller.signing import Signer
from edgewater_server.fleet.controller.store import Store
from tests.support.data.certificates import Authority

NAME = "boiler"


def build_release(source: str) -> tuple[str, dict[str, bytes]]:
    """Return the digest of a release whose function file is `source`, and its manifest and file by digest."""
    blob = describe_blob(source.encode())
    manifest = encode_manifest(Manifest("boiler.py", (ReleaseFile("boiler.py", blob.digest, blob.size),)))
    digest = describe_blob(manifest).digest
    return digest, {digest: manifest, blob.digest: source.encode()}


def upload(files: FileStore, digest: str, content: bytes) -> None:
    async def read() -> AsyncIterator[bytes]:
        yield content

    asyncio.run(files.add(digest, read()))


@dataclass
class ScriptedDevice:
    name: str
    certificate: str
    broker: int = 0
    online: bool = True
    knows_origins: bool = True
    """An agent of ce631682 does not."""
    problem: str = ""
    """If this is set, the device refuses every state for that reason."""
    nonce: bytes = field(default_factory=lambda: os.urandom(protocol.NONCE_BYTES))
    state_id: str = ""
    desired: dict[str, DesiredDeployment] = field(default_factory=dict)
    reports: dict[str, DeploymentReport] = field(default_factory=dict)
    received: list[Any] = field(default_factory=list)

    def accept(self, signed: SignedState) -> None:
        state = protocol.decode_state(signed.state)
        self.state_id, self.nonce = state.id, os.urandom(protocol.NONCE_BYTES)
        for entry in state.deployments:
            old, report = self.desired.pop(entry.name, None), self.reports.pop(entry.name, None)
            if entry.release is None:
                continue
            current = report.current_revision if report else 0
            is_same = old and (old.release, old.config, len(old.secrets)) == (
                entry.release,
                entry.config,
                len(entry.secrets),
            )
            if not (report and is_same and (report.revision, report.attempt) == (entry.revision, entry.attempt)):
                has_trial = entry.trial and not (is_same and report and report.state == protocol.RUNNING)
                state_name, current = (protocol.TRIAL, current) if has_trial else (protocol.RUNNING, entry.revision)
                report = DeploymentReport(entry.name, entry.revision, state_name, entry.attempt, current)
            self.desired[entry.name], self.reports[entry.name] = entry, report

    def build_report(self) -> Report:
        platform = Platform("x86_64", "3.11")
        report = Report(self.nonce, platform, self.state_id, (*self.reports.values(),), self.certificate, self.problem)
        origins = {name: entry.origins for name, entry in self.desired.items() if self.knows_origins}
        return replace(report, origins=origins)


class ControlledFleet:
    """`state` is the controller's `Fleet`. Messages to an offline device are lost."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.authority = Authority()
        self.identity = self.authority.identity(directory / "identity", protocol.SIGNER_NAME)
        self.clock = ManualClock(time.time_ns() // 1000)
        self.devices: dict[str, ScriptedDevice] = {}
        self.registry = Registry()
        self.is_connected = self.is_registry_current = True
        self._to_devices = deque[tuple[int, str, bytes]]()
        self.start()

    def start(self, *, with_registry: bool = True) -> None:
        self.state = Fleet(Store(self.directory / "store"), Signer(self.identity), self.clock, offline_after_s=150)
        self.state.set_registry(self.registry if with_registry else None)
        self.reconciler = Reconciler(self.state, lambda *message: self._to_devices.append(message), random.Random(0))
        for broker in (0, 1):
            self.reconciler.on_connect(broker)

    def kill(self) -> None:
        """Lose all that is not in the store."""
        self.state.store.close()
        self._to_devices.clear()

    def add(self, name: str, *, broker: int = 0, **values: str) -> ScriptedDevice:
        folder = self.authority.identity(self.directory / name, name, hosts=["localhost"])
        device = self.devices[name] = ScriptedDevice(name, (folder / "certificate.pem").read_text("ascii"), broker)
        if values:
            self.register(name, **values)
        self.report(device)
        self.run()
        return device

    def register(self, name: str, **values: str) -> None:
        self.registry = replace(self.registry, devices={**self.registry.devices, name: values})
        self.state.set_registry(self.registry)

    def send(self, device: ScriptedDevice, message: Any) -> None:
        self.reconciler.on_message(device.broker, protocol.reported_topic(device.name), protocol.encode(message))

    def report(self, device: ScriptedDevice) -> None:
        self.send(device, device.build_report())

    def deliver(self) -> None:
        """Deliver messages, and the answers to them, until there are no more."""
        while self._to_devices:
            broker, topic, payload = self._to_devices.popleft()
            device = self.devices[topic.removeprefix(protocol.DESIRED_TOPIC_PREFIX)]
            if self.is_connected and device.online and device.broker == broker:
                device.received.append(message := protocol.decode_from_controller(payload))
                if isinstance(message, SignedState) and message.nonce == device.nonce and not device.problem:
                    device.accept(message)
                if isinstance(message, SignedState | ReportRequest):
                    self.report(device)

    def run(self, seconds: float = 0.0) -> None:
        """Let the controller and the devices work until nothing happens, while `seconds` pass."""
        steps = int(seconds // 5) + 3
        for _ in range(steps):
            self.deliver()
            self.clock.advance(seconds / steps)
            self.reconciler.tick(is_connected=self.is_connected, is_registry_current=self.is_registry_current)
        self.deliver()

    def upload(self, source: str) -> str:
        digest, files = build_release(source)
        for item in files.items():
            upload(self.state.store.files, *item)
        return digest

    def deploy(self, source: str, name: str = NAME, **options: Any) -> ChangeResult:
        result = changes.deploy(self.state, name, "anna", DeployRequest(release=self.upload(source), **options))
        self.run()
        return result

    def configure(self, **options: Any) -> ChangeResult:
        result = changes.configure(self.state, NAME, "anna", ConfigRequest(**options))
        self.run()
        return result

    def list_on_trial(self) -> list[ScriptedDevice]:
        return [d for d in self.devices.values() if NAME in d.reports and d.reports[NAME].state == protocol.TRIAL]

    def end_trial(self, device: ScriptedDevice, state: str = protocol.RUNNING, reason: str = "") -> None:
        report = device.reports[NAME]
        current = report.revision if state == protocol.RUNNING else report.current_revision
        device.reports[NAME] = replace(report, state=state, reason=reason, current_revision=current)
        self.report(device)

    def finish_trials(self) -> None:
        """Pass every trial, in all stages."""
        while on_trial := [device for device in self.list_on_trial() if device.online]:
            for device in on_trial:
                self.end_trial(device)
            self.run()

    def get_status(self) -> DeploymentStatus:
        return views.describe_deployment(self.state, self.state.deployments[NAME])

    def get_sources(self) -> dict[str, str]:
        """Return the function file that each device was last told to run, if it is "v1" to "v9"."""
        sources = {build_release(f"v{number}")[0]: f"v{number}" for number in range(1, 10)}
        releases = {
            name: device.desired[NAME].release for name, device in self.devices.items() if NAME in device.desired
        }
        return {name: sources[release.digest] for name, release in releases.items() if release}
