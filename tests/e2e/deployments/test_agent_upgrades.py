"""Upgrade an installed agent with `edgewater deploy`. tests/e2e/containers has more faults, under real systemd."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from edge_agent.install.paths import user_layout
from edge_agent.install.program_files import python_version
from edgewater.protocol.deployments import AGENT_DEPLOYMENT
from tests.support.data.bundles import bundle_of, fragile_counter
from tests.support.fakes.fake_systemd import FakeSystemd
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.wait import DEADLINE_S

pytestmark = pytest.mark.timeout(600)

PYTHON = str(Path(sys._base_executable).resolve())  # type: ignore[attr-defined]  # of the environment's origin
NOBODY = 65534


class InstalledDevice:
    """The device `pump-7`, with a per-user installation from `bundle`. It is not root's, which could not upgrade."""

    def __init__(self, fleet: Fleet, home: Path, bundle: Path, python: str) -> None:
        self._python = python
        self.fleet = fleet
        self.home = home
        self.ledger = home / "ledger"
        self._user = NOBODY if os.geteuid() == 0 else None
        self._environment = {"PATH": "/usr/bin:/bin", "HOME": str(home), "XDG_RUNTIME_DIR": str(home / "run")}
        self.layout = user_layout(self._environment, 0)
        os.chown(home, self._user or -1, -1)
        (home / "counter.py").write_text(fragile_counter(self.ledger))
        self._bundle = bundle
        token = fleet.run("enroll", "pump-7", "--ca", fleet.ca_dir).splitlines()[0]
        broker = ("--device", "pump-7", "--mqtt", f"mqtts://127.0.0.1:{fleet.mqtt_port}", "--token", token)
        self.install("counter.py", *broker, "--accept-deployments", "--accept-upgrades")
        self.edit_settings("_interval_s = 10", "_interval_s = 0.2")
        self.service = FakeSystemd(self.layout.unit, home, self._user)

    def install(self, *options: str) -> None:
        command = [self._python, "-I", str(self._bundle), "install", "--user", *options]
        done = subprocess.run(
            command, env=self._environment, cwd=self.home, user=self._user, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr

    def edit_settings(self, old: str, new: str) -> None:
        self.layout.settings.write_text(self.layout.settings.read_text().replace(old, new))

    def wait(self, condition: Callable[[], object], what: str) -> None:
        def check() -> object:
            self.service.restart_if_ended()
            return condition()

        try:
            self.fleet.wait(check, what, 4 * DEADLINE_S)
        except AssertionError as error:
            raise AssertionError(f"{error}\n--- the journal\n{self.service}") from None

    def run(self, *words: str | Path, status: int = 0) -> str:
        """Run a command of the operator, and restart the agent meanwhile whenever it exits."""
        with ThreadPoolExecutor(1) as pool:
            command = pool.submit(self.fleet.run, *words, status=status, timeout_s=4 * DEADLINE_S)
            self.wait(command.done, f"the end of {words}")
            assert command.exception() is None, f"{command.exception()}\n--- the journal\n{self.service}"
            return command.result()

    def deploy(self, version: str, fault: str = "", status: int = 0) -> str:
        bundle = bundle_of(version, self.fleet.workspace, fault, python_version(Path(self._python)))
        return self.run("deploy", bundle, "--to", "all", "--trial", "2s", status=status)

    def read_ledger(self) -> list[tuple[str, int]]:
        lines = self.ledger.read_text().splitlines() if self.ledger.exists() else []
        return [(name, int(number)) for name, number in map(str.split, lines)]

    def wait_for_version(self, version: str) -> None:
        """Wait for a new row of the function under this version of the agent."""
        count = len(self.read_ledger())
        self.wait(
            lambda: any(name.split("_")[2] == version for name, _ in self.read_ledger()[count:]), f"version {version}"
        )

    def wait_for_state(self, state: str) -> None:
        self.wait(lambda: self.fleet.get_states(AGENT_DEPLOYMENT)["pump-7"][0] == state, f"the state {state}")

    def check_rows(self) -> None:
        """Stop the agent, and wait until the lake has each row once."""
        assert self.service.stop() == 0
        sql = "SELECT name, value FROM readings WHERE name LIKE 'start_%' ORDER BY ALL"
        expected = [{"name": name, "value": number} for name, number in sorted(self.read_ledger())]
        self.fleet.wait(lambda: self.fleet.query(sql) == expected, "each row once")


@contextmanager
def running_device(
    tmp_path: Path, write_bundle: Callable[[Path], Path], python: str = PYTHON
) -> Iterator[InstalledDevice]:
    """Run a server, and a device with the bundle that `write_bundle` puts into the given folder."""
    # Other users cannot enter `tmp_path`.
    with fleet_under_up(tmp_path) as fleet, tempfile.TemporaryDirectory(prefix="edgewater-home-") as home:
        device = InstalledDevice(fleet, Path(home), write_bundle(Path(home)), python)
        with device.service:
            device.service.start()
            device.wait(lambda: fleet.controller.get_device("pump-7").online, "the first report")
            yield device


@pytest.fixture
def device(tmp_path: Path) -> Iterator[InstalledDevice]:
    with running_device(tmp_path, lambda home: bundle_of("1.0", home)) as device:
        yield device


def test_good_bundle_stays_and_one_that_crashes_comes_back_with_each_row_once(device: InstalledDevice) -> None:
    fleet = device.fleet
    fleet.add_device("pump-8")
    assert "finished; not accepting upgrades: pump-8" in device.deploy("2.0")
    device.wait_for_version("2.0")
    assert "--accept-upgrades" in fleet.run("deployments", "status", AGENT_DEPLOYMENT)
    assert (fleet.devices["pump-8"].status() or {})["deployments"]["deployments"] == []
    device.wait(lambda: ["pump-7", "2.0"] in (line.split()[:2] for line in fleet.run("devices").splitlines()), "2.0")

    output = device.deploy("3.0", "crashes", status=1)
    assert "pump-7: it ended 3 times during its trial" in output
    assert "rolled back to revision 1" in output
    device.wait_for_version("2.0")
    device.wait_for_state("running")
    assert os.readlink(device.layout.current) == "1.0"
    device.check_rows()


@pytest.mark.extended
def test_metered_device_falls_back_with_newer_settings_and_is_upgraded_again(device: InstalledDevice) -> None:
    fleet = device.fleet
    device.edit_settings("[agent]", "[agent]\nsend_interval_s = 600")
    device.service.stop()
    fleet.write("door.py", "from edgewater import every\n\n@every(0.1)\ndef door():\n    return 1\n")
    device.wait_for_version("1.0")
    device.wait(lambda: fleet.controller.get_device("pump-7").online, "the return of the device")
    device.run("deploy", "door.py", "--to", "all", "--now")
    assert "could not fall back" in device.deploy("1.5", "has a new spool format", status=1)
    device.deploy("2.0")
    device.deploy("3.0")
    device.run("deployments", "rollback", AGENT_DEPLOYMENT)
    device.wait_for_version("2.0")
    device.wait_for_state("running")

    device.edit_settings("[agent]", "[agent]\na_setting_of_the_future = 1")
    for module in device.layout.state.glob("agents/*/*/lib/*/site-packages/edge_agent/cli"):
        module.rename(module.with_name("damaged"))
    device.service.stop()
    device.wait_for_version("1.0")
    device.wait_for_state("failed")
    assert "then ended 3 times in a row" in fleet.run("deployments", "status", AGENT_DEPLOYMENT)
    assert fleet.get_states("door")["pump-7"] == ("running", 1)
    device.run("deploy", "2.0.pyz", "--trial", "2s")
    device.wait_for_version("2.0")

    device.edit_settings("a_setting_of_the_future = 1", "")
    device.install("--no-accept-upgrades")
    device.service.stop()
    device.wait_for_version("1.0")
    device.wait_for_state("not accepting")
    assert list(device.layout.state.glob("agents/*")) == []
    device.install("--accept-upgrades")
    device.service.stop()
    device.wait_for_version("2.0")
    device.wait_for_state("running")
    device.run("deployments", "remove", AGENT_DEPLOYMENT, "--from", "all")
    device.wait_for_version("1.0")
    device.check_rows()
