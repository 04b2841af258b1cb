"""Run a device's deployment code in one thread, against a controller and a supervisor that the test plays.

    files = ReleaseServer()
    device = DeployedDevice(tmp_path, files)
    device.assign(1, files.add_release({"boiler.py": b"..."}))
    device.run(seconds=10)
    assert device.report.state == "running"

A function file that contains `raise` fails every call, and one that contains `syntax error` does not load.
"""

import io
import zipfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from edge_agent.deployments.downloads import Downloader
from edge_agent.deployments.installer import ReleaseInstaller
from edge_agent.deployments.reconciler import Assignment, Reconciler
from edge_agent.deployments.state import Revision
from edge_agent.deployments.store import ReleaseStore
from edge_agent.deployments.worker import Worker
from edge_agent.functions.supervision.deployed_sources import DeployedSource, DeploymentStatus, FunctionCounters
from edgewater.protocol.deployments import Chunk, ChunkRefusal, ChunkRequest, DeploymentReport, TrialOptions
from edgewater.protocol.releases import Blob, Build, Manifest, Platform, ReleaseFile, describe_blob, encode_manifest
from edgewater.system.clock import Clock, ManualClock

NAME = "boiler"
PLATFORM = Platform("aarch64", "3.11", "glibc", "2.36")
TRIAL = TrialOptions(window_s=15)


def build_wheel(files: Mapping[str, bytes], compression: int = zipfile.ZIP_DEFLATED) -> bytes:
    """Return a zip archive with these members."""
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, content in files.items():
            archive.writestr(zipfile.ZipInfo(name), content, compression)
    return buffer.getvalue()


class ReleaseServer:
    """The controller's files."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.sent_bytes = 0

    def add_blob(self, content: bytes) -> Blob:
        blob = describe_blob(content)
        self.blobs[blob.digest] = content
        return blob

    def add_release(
        self, files: Mapping[str, bytes], wheels: Mapping[str, bytes] | None = None, platform: Platform = PLATFORM
    ) -> Blob:
        """Store a release whose function file is the first of `files`, and return its manifest."""
        builds = (Build(platform, self._add_files(wheels)),) if wheels else ()
        return self.add_blob(encode_manifest(Manifest(next(iter(files)), self._add_files(files), builds)))

    def _add_files(self, files: Mapping[str, bytes]) -> tuple[ReleaseFile, ...]:
        return tuple(ReleaseFile(path, self.add_blob(data).digest, len(data)) for path, data in files.items())

    def answer(self, request: ChunkRequest) -> Chunk | ChunkRefusal:
        if request.digest not in self.blobs:
            return ChunkRefusal(request.digest, 0, "no such file")
        data = self.blobs[request.digest][request.offset : request.offset + request.length]
        self.sent_bytes += len(data)
        return Chunk(request.digest, request.offset, data)

    def create_downloader(self) -> Downloader:
        """Return a downloader whose requests are answered at once."""
        downloader = Downloader(lambda request: downloader.on_reply(self.answer(request)), ManualClock())
        return downloader


class FakeSupervisor:
    """Pretends to call each deployed function once a second."""

    def __init__(self, clock: Clock) -> None:
        self.sources: dict[str, DeployedSource] = {}
        self.started: list[DeployedSource] = []
        self.urgent: list[bool] = []
        self.is_switching = False
        self._clock = clock
        self._runs: dict[str, tuple[float, bytes]] = {}

    def wake(self) -> None:
        """The tests poll."""

    def deploy(self, name: str, deployed: DeployedSource, *, urgent: bool) -> None:
        if self.sources.get(name) != deployed:
            self.sources[name] = deployed
            self.started.append(deployed)
            self.urgent.append(urgent)
            self._runs[name] = (self._clock.monotonic_s(), Path(deployed.path).read_bytes())

    def undeploy(self, name: str) -> None:
        del self.sources[name]

    def deployment_status(self, name: str) -> DeploymentStatus | None:
        if self.is_switching:
            return DeploymentStatus("switching" if name in self.sources else "removing")
        if name not in self.sources:
            return None
        started_s, code = self._runs[name]
        if b"syntax error" in code:
            return DeploymentStatus("failed", load_error="SyntaxError (boiler.py:1)")
        calls = int(self._clock.monotonic_s() - started_s)
        counters = FunctionCounters(calls, calls_with_rows=calls, rows=calls, interval_s=1)
        if b"raise" in code:
            counters = FunctionCounters(calls, failed=calls, last_error="KeyError: 'temp'", interval_s=1)
        return DeploymentStatus("running", functions={name: counters})


class InlineWorker(Worker):
    def __init__(self) -> None:
        super().__init__(lambda: None)

    def _spawn(self, run: Callable[[], None]) -> None:
        run()


class DeployedDevice:
    """One run of an agent's reconciler. Creating another one on the same folder is a restart."""

    def __init__(self, folder: Path, files: ReleaseServer) -> None:
        self.clock = ManualClock()
        self.supervisor = FakeSupervisor(self.clock)
        store = ReleaseStore(folder, PLATFORM)
        installer = ReleaseInstaller(store, files.create_downloader(), InlineWorker(), self.clock)
        self.reconciler = Reconciler(folder, self.supervisor, installer, InlineWorker(), self.clock)

    def assign(self, number: int, release: Blob, options: TrialOptions | None = None, **fields: Any) -> None:
        """Accept a desired state with one deployment. `fields` are those of a Revision."""
        self.reconciler.accept(str(number), {NAME: Assignment(Revision(number, release, **fields), options)})

    def step(self) -> None:
        """Let one second pass."""
        self.clock.advance(1)
        self.reconciler.finish_jobs()
        self.reconciler.step(connected=True)

    def run(self, seconds: int = 12) -> None:
        for _ in range(seconds):
            self.step()

    @property
    def report(self) -> DeploymentReport:
        (report,) = self.reconciler.describe()
        return report

    @property
    def code(self) -> bytes | None:
        """The content of the function file that runs."""
        source = self.supervisor.sources.get(NAME)
        return None if source is None else Path(source.path).read_bytes()
