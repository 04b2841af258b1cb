"""Run the launcher's choices and the agent's upgrader in one thread, with tiny bundles and on a manual clock.

    device = UpgradedDevice(tmp_path, files)
    device.assign(1, add_bundle(files, "good 1"))
    device.run(600)
    assert (device.code, device.report.state) == ("good 1", "running")

An agent whose code contains "crashes" exits at once, and one with "is mute" gets no answers. The test plays systemd and
the watcher. Call `pretend_to_be_installed` first.
"""

import json
import os
import sys
from pathlib import Path

import msgspec
import pytest

from edge_agent.deployments.agent_upgrades import AgentUpgrader, Launch
from edge_agent.deployments.state import STATE_FORMAT
from edge_agent.install import launch
from edge_agent.install.open_bundle import machine_architecture
from edge_agent.install.program_files import THIS_PYTHON
from edge_agent.spool_file import VERSION
from edgewater.protocol.deployments import AGENT_DEPLOYMENT, DeploymentReport, DesiredDeployment, TrialOptions
from edgewater.protocol.releases import Blob, describe_blob
from edgewater.system.clock import ManualClock
from tests.support.fakes.deployed_device import TRIAL, InlineWorker, ReleaseServer, build_wheel

INSTALLED = "the installed agent"


def pretend_to_be_installed(monkeypatch: pytest.MonkeyPatch, folder: Path) -> None:
    """Make this process look like an agent that the launcher has started, and not as root."""
    (folder / "python3").symlink_to(Path(sys.executable).resolve())
    monkeypatch.setattr(sys, "executable", str(folder / "python3"))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)


def _list_modules(code: str) -> dict[str, bytes]:
    return {
        "edge_agent/__init__.py": b"",
        "edge_agent/agent.py": f"# {code}".encode(),
        "edge_agent/spool_file.py": b"VERSION = %d" % VERSION,
        "edge_agent/deployments/agent_upgrades.py": b"",
        "edge_agent/deployments/state.py": b"STATE_FORMAT = %d" % STATE_FORMAT,
    }


def add_bundle(
    files: ReleaseServer, code: str, changes: dict[str, bytes | None] | None = None, **manifest: str
) -> Blob:
    """Store a bundle and return its release. `changes` replaces or deletes modules."""
    contents = {name: data for name, data in (_list_modules(code) | (changes or {})).items() if data is not None}
    record = "\n".join(f"{name},," for name in contents).encode()
    for name in ("edgewater", "msgspec", "paho_mqtt"):
        contents[f"{name}-2.dist-info/METADATA"] = f"Name: {name}\nVersion: 2\n".encode()
    wheel = build_wheel(contents | {"edgewater-2.dist-info/RECORD": record})
    digest = describe_blob(wheel).digest
    index = {"version": "2", "machine": machine_architecture(), "pythons": {THIS_PYTHON: {"a.whl": digest}}} | manifest
    bundle = build_wheel({"bundle.json": json.dumps(index).encode(), f"wheels/{digest}": wheel})
    return files.add_release({"agent.pyz": bundle})


class UpgradedDevice:
    """A device that has just booted. `state` is the folder that survives a power cut, by default in `folder`."""

    def __init__(self, folder: Path, files: ReleaseServer, state: Path | None = None) -> None:
        self.clock = ManualClock()
        self.is_link_up = True
        self.obstacle = ""
        self.starts: list[str] = []
        """The code of each agent that was started."""
        self.crashing: set[str] = set()
        self.program = folder / "program"
        self.state = state or folder / "state"
        self.settings = folder / "agent.toml"
        self.run_dir = folder / "run"
        self._files = files
        self._desired: DesiredDeployment | None = None
        (self.program / "1" / "bin").mkdir(parents=True)
        launch.switch_version(self.program, "1")
        for name in (launch.ACCEPT_DEPLOYMENTS, launch.ACCEPT_UPGRADES):
            (folder / name).touch()
        self._start()

    def _start(self) -> None:
        folder = launch.find_agents_folder(self.program, self.state, self.settings)
        assert folder is not None
        self.folder = folder
        variable, self._trial = launch.choose_agent(folder, self.run_dir, self.clock.monotonic_s())
        start = msgspec.convert(variable, Launch)
        self.code = self._read_code(folder / start.agent) if start.agent else INSTALLED
        self.starts.append(self.code)
        self._started_s = self.clock.monotonic_s()
        self._has_answer = self._is_exiting = False
        self.upgrader = AgentUpgrader(
            start,
            self._files.create_downloader(),
            InlineWorker(),
            self.clock,
            lambda: {"connected": self._is_connected, "bridge_answered": self._is_connected, "functions": []},
            lambda: setattr(self, "_is_exiting", True),
        )

    @staticmethod
    def _read_code(environment: Path) -> str:
        """Return the code of an agent, after checking each of its modules."""
        packages = environment / "lib" / f"python{THIS_PYTHON}" / "site-packages"
        modules = {str(path.relative_to(packages)): path.read_bytes() for path in packages.rglob("*.py")}
        code = modules.get("edge_agent/agent.py", b"").decode(errors="replace").removeprefix("# ")
        assert modules == _list_modules(code), f"{environment} is incomplete"
        assert (environment / "bin" / "python3").exists()
        return code

    @property
    def _is_connected(self) -> bool:
        return self.is_link_up and "is mute" not in self.code

    def assign(self, number: int, release: Blob | None, options: TrialOptions | None = TRIAL) -> None:
        """Make this the desired state, which each start of the agent gets once it is connected."""
        self._desired = DesiredDeployment(AGENT_DEPLOYMENT, number, release, trial=options)
        self._has_answer = False

    def restart(self) -> None:
        launch.record_clean_stop(self.run_dir)
        self._start()

    def step(self) -> None:
        """Let five seconds pass."""
        self.clock.advance(5)
        if "crashes" in self.code or self.code in self.crashing:
            self._start()
            return
        if self._is_connected and not self._has_answer and self._desired is not None:
            self._has_answer = True
            self.upgrader.accept(self._desired)
        self.upgrader.worker.finish()
        self.upgrader.step(self.obstacle if self._has_answer else "the controller")
        elapsed_s = self.clock.monotonic_s() - self._started_s
        if self._is_exiting:
            self.restart()
        elif self._trial and self._is_connected and elapsed_s >= self._trial["window_s"]:
            launch.conclude_trial(self.folder, self._trial, "")
            self._trial = {}
        elif self._trial and elapsed_s >= self._trial["trial_s"]:
            launch.conclude_trial(self.folder, self._trial, "no bridge answered it")
            self.restart()

    def run(self, seconds: int = 600) -> None:
        for _ in range(seconds // 5):
            self.step()

    @property
    def report(self) -> DeploymentReport:
        (report,) = self.upgrader.describe()
        return report
