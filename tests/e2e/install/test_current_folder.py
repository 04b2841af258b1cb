"""Test that installed programs import nothing from the current folder, where a function may have left a module."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from edge_agent.install.paths import InstallLayout, user_layout
from edge_agent.install.steps import is_systemd_running
from tests.support.ports import free_port
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S

pytestmark = pytest.mark.skipif(is_systemd_running(), reason="the installation would start a real service")

MARKER_MODULE = "open(__file__ + '.imported', 'w').close()\n"
FUNCTION = """
from edgewater import every

from calibration import INTERVAL_S

@every(INTERVAL_S)
def boiler():
    return {"temperature": 71.5}
"""


class Device:
    """A real installation below a home folder. Nothing listens at its broker's address."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._environment = {"PATH": "/usr/bin:/bin", "HOME": str(home), "XDG_RUNTIME_DIR": str(home / "run")}
        self.layout: InstallLayout = user_layout(self._environment, os.getuid())
        self.layout.run.mkdir(parents=True)

    def run(self, *command: str | Path, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command,
            cwd=cwd or self._home,
            env=self._environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=4 * DEADLINE_S,
            check=False,
        )


@pytest.fixture(scope="module")
def device(tmp_path_factory: pytest.TempPathFactory) -> Device:
    device = Device(tmp_path_factory.mktemp("home"))
    options = ("--user", "--device", "pump-7", "--mqtt", f"mqtt://127.0.0.1:{free_port()}")
    result = device.run(*edgewater("agent", "install", *options, "--python", Path(sys.executable).resolve()))
    assert result.returncode == 0, result.stdout
    return device


@pytest.fixture
def marked_folder(tmp_path: Path) -> Path:
    """Return a folder whose modules leave a file `*.imported` there when they are imported."""
    for module in ("edge_agent", "edgewater", "argparse", "msgspec", "pip"):
        (tmp_path / f"{module}.py").write_text(MARKER_MODULE)
    return tmp_path


def test_command_ignores_modules_in_the_current_folder(device: Device, marked_folder: Path) -> None:
    result = device.run(device.layout.command, "agent", "doctor", "--user", cwd=marked_folder)

    assert list(marked_folder.glob("*.imported")) == []
    assert "not running" in result.stdout


def test_launcher_starts_an_agent_that_ignores_the_current_folder(device: Device, marked_folder: Path) -> None:
    layout = device.layout
    settings = marked_folder / "agent.toml"
    settings.write_text("[agent]\nends_the_agent = true\n")
    paths = (layout.program, layout.state, layout.run, settings, layout.functions)

    result = device.run(sys.executable, "-I", layout.launcher, "run", *paths, cwd=marked_folder)

    assert list(marked_folder.glob("*.imported")) == []
    assert "ends_the_agent" in result.stdout


def test_bundle_does_not_take_pip_from_the_current_folder(device: Device, marked_folder: Path) -> None:
    command = (sys.executable, "-P", "-m", "edgewater", "agent", "bundle", "--platform", "aarch64", "--python", "3.12")
    result = device.run("env", "PIP_NO_INDEX=1", f"PIP_CONFIG_FILE={os.devnull}", *command, cwd=marked_folder)

    assert list(marked_folder.glob("*.imported")) == []
    assert "No matching distribution" in result.stdout


def test_named_function_file_imports_the_modules_beside_it(device: Device, tmp_path: Path) -> None:
    (tmp_path / "boiler.py").write_text(FUNCTION)
    (tmp_path / "calibration.py").write_text("INTERVAL_S = 17\n")

    result = device.run(device.layout.command, "functions", "check", "boiler.py", cwd=tmp_path)

    assert result.returncode == 0, result.stdout
    assert "@every(17)" in result.stdout


def test_doctor_warns_of_an_old_command_until_it_is_installed_again(device: Device) -> None:
    command = device.layout.command
    command.write_text(f"#!/bin/sh\nexec '{device.layout.current}/bin/python3' -m edge_agent.cli \"$@\"\n")
    warning = "imports modules from the current folder"
    assert warning in device.run(command, "agent", "doctor", "--user").stdout

    result = device.run(command, "agent", "install", "--user")
    assert result.returncode == 0, result.stdout
    assert warning not in device.run(command, "agent", "doctor", "--user").stdout
