"""Test which Python the launcher chooses after a system upgrade. Python 3.99 is only a file name here."""

import hashlib
import io
import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from edge_agent.install import launch, program_files
from edge_agent.install.doctor_system import check_python
from edge_agent.install.open_bundle import machine_architecture, unpack_bundle
from edge_agent.install.paths import system_layout
from edge_agent.install.program_files import THIS_PYTHON
from edge_agent.install.steps import write_file


def add_wheel(bundle: zipfile.ZipFile, name: str, version: str, python: str) -> dict[str, str]:
    abi = python.replace(".", "")
    module = f"{name}/_core.cpython-{abi}-linux-gnu.so" if python else f"edge_agent/{name}.py"
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as wheel:
        wheel.writestr(module, "")
        wheel.writestr(f"{name}-{version}.dist-info/METADATA", f"Name: {name}\nVersion: {version}\n")
        wheel.writestr(f"{name}-{version}.dist-info/RECORD", f"{module},,\n")

    digest = hashlib.sha256(data.getvalue()).hexdigest()
    bundle.writestr(f"wheels/{digest}", data.getvalue())
    return {f"{name}-{version}-cp{abi}.whl": digest}


def provide_python(root: Path, version: str) -> Path:
    (root / f"python{version}").touch()
    (root / "python3").unlink(missing_ok=True)
    (root / "python3").symlink_to(f"python{version}")
    return root / "python3"


def install_and_upgrade_system(root: Path, folder: Path, spare_version: str) -> Path:
    """Install version 1 into `folder`, from a bundle that has `spare_version` of msgspec for the next Python."""
    with zipfile.ZipFile(root / "agent.pyz", "w") as bundle:
        pure = add_wheel(bundle, "edgewater", "1", "") | add_wheel(bundle, "paho_mqtt", "1", "")
        pythons = {
            THIS_PYTHON: pure | add_wheel(bundle, "msgspec", "1", THIS_PYTHON),
            "3.99": pure | add_wheel(bundle, "msgspec", spare_version, "3.99"),
        }
        bundle.writestr("bundle.json", json.dumps({"machine": machine_architecture(), "pythons": pythons}))

    unpacked = root / f"unpacked-{spare_version}"
    unpacked.mkdir()
    unpack_bundle(root / "agent.pyz", unpacked, THIS_PYTHON)
    program_files.install_version(program_files.unpacked_program(unpacked), folder, provide_python(root, THIS_PYTHON))
    launch.switch_version(folder, "1")
    provide_python(root, "3.99")
    return folder / launch.CURRENT


@pytest.fixture(autouse=True)
def without_running_python(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sync", lambda: None)
    monkeypatch.setattr(program_files, "python_version", lambda _: THIS_PYTHON)
    monkeypatch.setattr(program_files, "_compile_bytecode", lambda *_: None)


def test_new_python_is_used_if_the_bundle_covered_it(tmp_path: Path) -> None:
    current = install_and_upgrade_system(tmp_path, tmp_path / "opt/edgewater", "1")

    assert launch.find_python(current) == current / "bin/python3"
    assert (current / "lib/python3.99/site-packages/msgspec/_core.cpython-399-linux-gnu.so").is_file()
    assert "it works" in repr(check_python(system_layout(tmp_path)))


def test_old_python_is_used_until_it_is_removed_and_then_the_launcher_says_what_to_do(tmp_path: Path) -> None:
    current = install_and_upgrade_system(tmp_path, tmp_path / "opt/edgewater", "2")
    assert launch.find_python(current) == current / f"bin/python{THIS_PYTHON}"
    assert "is removed" in repr(check_python(system_layout(tmp_path)))

    (tmp_path / f"python{THIS_PYTHON}").unlink()
    for action in ("run", "command"):
        command = [sys.executable, "-I", launch.__file__, action, str(current.parent), *[str(tmp_path / "none")] * 4]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 1
        assert result.stderr.startswith("edgewater: the system's Python is now python3.99")
        assert "run the install command again" in result.stderr


@pytest.mark.parametrize(("installed", "downloaded", "chosen"), [("1", "2", ""), ("2", "1", "1")])
def test_downloaded_agent_stays_only_if_a_python_runs_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, installed: str, downloaded: str, chosen: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    paths = (tmp_path / "program", tmp_path / "state", tmp_path / "agent.toml")
    install_and_upgrade_system(tmp_path, paths[0], installed)
    for marker in (launch.ACCEPT_DEPLOYMENTS, launch.ACCEPT_UPGRADES):
        (tmp_path / marker).touch()

    folder = launch.find_agents_folder(*paths)
    assert folder is not None
    install_and_upgrade_system(tmp_path, folder, downloaded)
    write_file(folder / launch.REQUEST, "{}", 0o644)
    launch.conclude_trial(folder, {"new": "1"}, "")
    (tmp_path / f"python{THIS_PYTHON}").unlink()

    assert launch.find_agents_folder(*paths) == folder
    assert launch.choose_agent(folder, tmp_path / "run", 0.0)[0]["agent"] == chosen
