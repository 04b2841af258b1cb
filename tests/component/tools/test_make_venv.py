"""Check which Python `make demo` and `make test` create their environment with."""

import shutil
import subprocess
import sys

import pytest

from tests.repository.sources import ROOT
from tools.check_wheels import can_run_server, list_supported_pythons

PINNED = (ROOT / ".python-version").read_text().strip()
NEWEST = list_supported_pythons()[-1]
TOO_NEW = f"3.{int(NEWEST.partition('.')[2]) + 1}"


def write_python(path, version, modules=("venv", "ensurepip")):
    """Write a Python that claims `version`, and prints it instead of creating an environment."""
    numbers = (*map(int, version.split(".")), 2)
    prelude = f"import sys; sys.version_info = {numbers}; sys.modules.update(dict.fromkeys({modules}, sys))"

    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(
        "#!/bin/sh\n"
        f'if [ "$1" = -m ]; then echo "created with {version}"; exit; fi\n'
        f'exec "{sys.executable}" -S -c "{prelude}; $2"\n'
    )
    path.chmod(0o755)


def make_venv(folder, versions, *arguments):
    """Run `make venv` on a machine with these Pythons, of which the first is `python3`."""
    programs = folder / "bin"
    write_python(programs / "python3", versions[0])
    for version in versions:
        write_python(programs / f"python{version}", version)
    (programs / "rm").symlink_to(shutil.which("rm"))

    command = [shutil.which("make"), "-f", ROOT / "Makefile", "venv", *arguments]
    return subprocess.run(command, cwd=folder, env={"PATH": str(programs)}, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("version", list(filter(can_run_server, list_supported_pythons())))
def test_supported_python_is_preferred_to_a_newer_default(tmp_path, version):
    assert f"created with {version}" in make_venv(tmp_path, [TOO_NEW, version]).stdout


def test_pinned_python_is_preferred_to_the_default(tmp_path):
    assert f"created with {PINNED}" in make_venv(tmp_path, [NEWEST, "3.11", PINNED]).stdout


@pytest.mark.parametrize("version", ["3.13", TOO_NEW])
def test_without_a_supported_python_one_line_says_what_to_install(tmp_path, version):
    process = make_venv(tmp_path, [version])

    advice, _error_of_make = process.stderr.splitlines()
    assert f"uv python install {PINNED}" in advice
    assert process.returncode != 0
    assert not process.stdout


def test_newer_python_is_used_when_named(tmp_path):
    assert f"created with {TOO_NEW}" in make_venv(tmp_path, [TOO_NEW, NEWEST], "PYTHON=python3").stdout


@pytest.mark.parametrize(
    ("version", "modules", "is_kept"),
    [
        (NEWEST, ["pip"], True),
        ("3.13", ["pip", "aiokafka"], False),
        (TOO_NEW, ["pip"], False),
        (TOO_NEW, ["pip", "aiokafka"], True),
    ],
)
def test_environment_is_replaced_only_if_it_is_too_old_or_would_need_a_compiler(tmp_path, version, modules, is_kept):
    python = tmp_path / ".venv/bin/python"
    write_python(python, version, modules)

    assert make_venv(tmp_path, [NEWEST]).returncode == 0
    assert python.exists() == is_kept
