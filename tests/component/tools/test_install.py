"""Install a lock file on a machine where only pip knows where the packages are."""

import hashlib
import os
import subprocess
import sysconfig
import venv
from pathlib import Path

import pytest
import uv

from tests.repository.sources import ROOT
from tests.support.data.wheels import build_wheel


def install_probe(folder, installers, *, is_altered=False):
    """Install one locked wheel into a new environment. Return the finished process and the environment's packages."""
    environment = folder / "environment"
    venv.create(environment, symlinks=True)
    packages = Path(sysconfig.get_path("purelib", "venv", {"base": environment}))
    for name in installers:
        (packages / name).symlink_to(Path(sysconfig.get_path("purelib"), name))
    (environment / "bin" / "uv").symlink_to(uv.find_uv_bin())

    wheel = build_wheel(folder / "wheels", "probe", "1.0")
    lock = folder / "lock.txt"
    lock.write_text(f"probe==1.0 --hash=sha256:{hashlib.sha256(wheel.read_bytes()).hexdigest()}\n")
    if is_altered:
        build_wheel(wheel.parent, "probe", "1.0", requires=["other"])

    configuration = folder / "pip.conf"
    configuration.write_text(f"[install]\nno-index = true\nfind-links = {wheel.parent}\n")
    variables = {"PATH": os.defpath, "HOME": str(folder), "PIP_CONFIG_FILE": str(configuration), "UV_OFFLINE": "1"}

    command = [environment / "bin" / "python", "-m", "tools.install", lock]
    return subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False), packages


@pytest.mark.parametrize(("installers", "expected"), [(["pip", "uv"], "uv"), (["pip"], "pip")])
def test_lock_is_installed_from_pips_source_by_uv_or_else_by_pip(tmp_path, installers, expected):
    process, packages = install_probe(tmp_path, installers)

    assert process.returncode == 0, process.stderr
    assert (packages / "probe-1.0.dist-info" / "INSTALLER").read_text().strip() == expected


def test_neither_installer_accepts_a_wheel_with_another_hash(tmp_path):
    process, packages = install_probe(tmp_path, ["pip", "uv"], is_altered=True)

    assert process.returncode != 0
    assert "Hash mismatch" in process.stderr
    assert not (packages / "probe.py").exists()
