"""Provide the `dependencies` of a function file for `agent install`, from the system's packages or with pip.

A requirement without a version is satisfied by a package of the system, such as Debian's python3-spidev. All others are
installed by pip, from wheels only. Without pip, the system must have them, and their versions cannot be checked.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from edgewater.errors import StopError
from edgewater.scripts.header import ScriptHeader

from .program_files import DISTRIBUTIONS, THIS_PYTHON, running_program, write_wheel
from .steps import run_system_command

PIP_TIMEOUT_S = 1800.0
_NAME = re.compile(r"[A-Za-z0-9._-]*")
_PYTHON_MIN = re.compile(r">=\s*(\d+)\.(\d+)")
_LIST_PACKAGES = "from importlib import metadata; print(*(each.metadata['Name'] for each in metadata.distributions()))"


def install_packages(header: ScriptHeader, script: Path, folder: Path, python: Path, *, prefer_system: bool) -> None:
    """Install into `folder` the dependencies of `script` that `python` lacks. Raise StopError if that fails.

    With `prefer_system`, nothing is installed if the system has all of them, in whatever versions.
    """
    minimum = _PYTHON_MIN.search(header.requires_python)
    if minimum and tuple(map(int, minimum.groups())) > sys.version_info[:2]:
        raise StopError(f"{script} requires Python {header.requires_python}, and the agent runs {THIS_PYTHON}")
    requirements = [text.strip() for text in header.dependencies if _package_name(text) not in DISTRIBUTIONS]
    if not requirements:
        return
    present = set(map(_package_name, run_system_command(python, "-I", "-c", _LIST_PACKAGES).split()))
    to_install = [text for text in requirements if not (_NAME.fullmatch(text) and _package_name(text) in present)]
    if not to_install:
        return
    if prefer_system and present.issuperset(map(_package_name, to_install)):
        print(f"  {script} has no [tool.edgewater], so the system's versions are used for {', '.join(to_install)}")
        return
    if pip_python := next(filter(_has_pip, (Path(sys.executable), python)), None):
        with TemporaryDirectory(prefix="edgewater-constraints-") as temporary:
            _run_pip(pip_python, to_install, _write_constraints(Path(temporary)), script, folder)
        return
    # A requirement with a marker may not apply here. If it does, the file fails to load.
    if missing := [text for text in to_install if ";" not in text and _package_name(text) not in present]:
        raise StopError(
            f"{script} needs {', '.join(missing)}, and there is no pip here. Install the packages or python3-pip with "
            "apt-get, or install with --accept-deployments and no file, and send it with `edgewater deploy`"
        )
    print(f"  there is no pip, so the system's packages are used without checking: {', '.join(to_install)}")


def _package_name(requirement: str) -> str:
    """Return the normalized name (PEP 503) with which a requirement starts."""
    return re.sub(r"[-_.]+", "-", _NAME.findall(requirement.strip())[0]).lower()


def _has_pip(python: Path) -> bool:
    return subprocess.run([python, "-I", "-c", "import pip"], capture_output=True, check=False).returncode == 0


def _write_constraints(folder: Path) -> Path:
    """Give pip this Edgewater for a package that depends on it. On a public index, that name is not ours."""
    wheel = write_wheel(running_program(), "edgewater", folder)
    constraints = folder / "constraints.txt"
    constraints.write_text(f"edgewater @ {wheel.as_uri()}\n", "utf-8")
    return constraints


def _run_pip(python: Path, requirements: list[str], constraints: Path, script: Path, folder: Path) -> None:
    options = ["--quiet", "--no-input", "--disable-pip-version-check", "--only-binary=:all:", "--target", str(folder)]
    try:
        result = subprocess.run(
            [python, "-I", "-m", "pip", "install", *options, "--constraint", constraints, "--", *requirements],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PIP_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise StopError(f"pip did not install the packages of {script} within {PIP_TIMEOUT_S:g} s") from None
    if result.returncode != 0:
        raise StopError(
            f"pip cannot install the packages of {script}: {result.stderr.strip()[-600:]}\nOnly wheels are used. Name "
            "a folder of wheels in PIP_FIND_LINKS, or install the package with apt-get and name it without a version"
        )
