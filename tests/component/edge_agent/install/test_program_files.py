"""Test installing a version of the agent next to the others."""

import os
import subprocess
import sys
import zipfile
from email import message_from_bytes
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from edge_agent.install import program_files
from edge_agent.install.bundle import PLATFORMS
from edge_agent.install.open_bundle import machine_architecture, unpack_bundle
from edgewater.server_packages import SERVER_PACKAGES
from tests.support.cases import as_extended


def test_version_is_complete_synced_and_readable_before_it_is_renamed_into_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = tmp_path / "source"
    source.write_text("x = 1")
    given = SimpleNamespace(version="9", files=lambda part: [(f"{part}/x.py", source)])
    synced: list[list[str]] = []
    folder = tmp_path / "program"

    def sync() -> None:
        synced.append(sorted(path.parent.name for path in folder.rglob("x.py")))
        assert [path.name for path in folder.iterdir() if path.name[0] != "."] == ["9"] * (len(synced) - 1)

    monkeypatch.setattr(os, "sync", sync)
    monkeypatch.setattr(program_files, "python_version", lambda _: program_files.THIS_PYTHON)
    monkeypatch.setattr("edge_agent.install.program_files._compile_bytecode", lambda *_: None)
    for _ in range(2):
        final = program_files.install_version(cast("Any", given), folder, Path(sys.executable))
        assert final == folder / "9"
        assert sorted(path.name for path in folder.iterdir()) == ["9"]
        files = sorted(final.rglob("x.py"))
        assert [(path.parent.name, path.read_text()) for path in files] == [
            (part, "x = 1") for part in program_files.DISTRIBUTIONS
        ]
        assert {path.stat().st_mode & 0o777 for path in files} == {0o644}
    assert synced == [[*program_files.DISTRIBUTIONS], sorted([*program_files.DISTRIBUTIONS] * 2)]


@pytest.fixture(scope="module")
def device(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The site-packages of a real installation."""
    folder = tmp_path_factory.mktemp("device")
    version = program_files.install_version(program_files.running_program(), folder, Path(sys.executable).resolve())
    return next(version.glob("lib/*/site-packages"))


def run_on(device: Path, *words: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    command = [device.parents[2] / "bin" / "python3", "-E", "-s", "-m", "edge_agent.cli", *words]
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "words", ["agent install --help", "import --help", *as_extended("--help", "settings", "completion bash")]
)
def test_device_commands_work_without_the_server_packages(device: Path, tmp_path: Path, words: str) -> None:
    assert not any((device / package).exists() for package in SERVER_PACKAGES)
    result = run_on(device, *words.split(), cwd=tmp_path)
    assert (result.returncode, result.stderr) == (0, "")
    assert "agent" in result.stdout or "import" in result.stdout


@pytest.mark.parametrize("shell", ["bash", *as_extended("zsh", "fish")])
def test_completion_on_a_device_has_only_the_commands_that_work_there(device: Path, tmp_path: Path, shell: str) -> None:
    script = run_on(device, "completion", shell, cwd=tmp_path).stdout
    assert "spool-policy" in script
    assert "dead-letters" not in script


@pytest.mark.parametrize("words", ["up", "settings bridge", *as_extended("query", "jobs")])
def test_server_command_on_a_device_says_what_to_install(device: Path, tmp_path: Path, words: str) -> None:
    (tmp_path / "lake.py").write_text("raise SystemExit('the file of the user ran')")
    result = run_on(device, *words.split(), cwd=tmp_path)
    assert result.returncode == 1
    assert "is not installed on a device" in result.stderr
    assert "pip install '.[all]'" in result.stderr


def test_check_on_a_device_loads_a_function_file(device: Path, tmp_path: Path) -> None:
    (tmp_path / "pump.py").write_text("import no_such_driver\n")
    result = run_on(device, "check", "pump.py", cwd=tmp_path)
    assert result.returncode == 1
    assert "no_such_driver" in result.stderr


def test_doctor_on_a_device_looks_for_the_agent(device: Path, tmp_path: Path) -> None:
    assert "no agent is installed here" in run_on(device, "doctor", "--root", str(tmp_path), cwd=tmp_path).stderr
    assert "is not installed on a device" in run_on(device, "doctor", "--security", cwd=tmp_path).stderr


def test_wheel_declares_extras_only_if_it_has_the_server_packages(device: Path, tmp_path: Path) -> None:
    whole = zipfile.Path(program_files.write_wheel(program_files.running_program(), "edgewater", tmp_path))
    (dist_info,) = (path for path in whole.iterdir() if path.name.endswith(".dist-info"))
    assert "all" in message_from_bytes((dist_info / "METADATA").read_bytes()).get_all("Provides-Extra", [])

    (platform,) = (name for name, (machine, _) in PLATFORMS.items() if machine == machine_architecture())
    options = ("--platform", platform, "--python", program_files.THIS_PYTHON, "--out", "agent.pyz")
    result = run_on(device, "agent", "bundle", *options, cwd=tmp_path)
    assert result.returncode == 0, result.stderr
    unpack_bundle(tmp_path / "agent.pyz", tmp_path, program_files.THIS_PYTHON)
    assert (tmp_path / "edge_agent" / "agent.py").is_file()
    small = message_from_bytes((tmp_path / dist_info.name / "METADATA").read_bytes())
    assert small["Provides-Extra"] is None
    assert sorted(line.split("<")[0] for line in small.get_all("Requires-Dist", [])) == ["msgspec", "paho-mqtt"]


@pytest.mark.parametrize(("module", "has_lake"), [("server_packages", False), ("errors", True)])
def test_server_packages_are_left_out_unless_the_version_expects_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, module: str, has_lake: bool
) -> None:
    source = tmp_path / "source"
    source.touch()
    given = SimpleNamespace(version="9", files=lambda _: [(f"edgewater/{module}.py", source), ("lake/api.py", source)])
    monkeypatch.setattr(os, "sync", lambda: None)
    monkeypatch.setattr(program_files, "python_version", lambda _: program_files.THIS_PYTHON)
    monkeypatch.setattr(program_files, "_compile_bytecode", lambda *_: None)
    final = program_files.install_version(cast("Any", given), tmp_path / "program", Path(sys.executable))
    assert any(final.rglob(f"{module}.py"))
    assert any(final.rglob("lake")) is has_lake
