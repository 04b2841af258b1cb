"""A function file that was written for the server's Python, on a device that has an older one."""

import os
import subprocess

import pytest

from tests.support.processes import ROOT
from tests.support.required import requires
from tests.support.services.device_python import DEVICE_PYTHON, fetch_device_libraries
from tests.support.wait import DEADLINE_S

TYPED = """from typing import TYPE_CHECKING, NamedTuple
from edgewater import every
if TYPE_CHECKING:
    from datetime import datetime

class Door(NamedTuple):
    opened: datetime | None
    angle: float

@every(1)
def door() -> Door: ...
"""


def run_on_device(folder, source, *arguments):
    """Save `source` as door.py, and return the output of the device's Python."""
    requires("device-python")
    (folder / "door.py").write_text(source)
    result = subprocess.run(
        [DEVICE_PYTHON, "-B", "-P", *arguments],
        cwd=folder,
        env={"PYTHONPATH": f"{ROOT}{os.pathsep}{fetch_device_libraries()}"},
        input="",
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    return result.stdout + result.stderr


def load_on_device(folder, source):
    return run_on_device(folder, source, "-m", "edge_agent.install.load_check", str(folder / "door.py"))


@pytest.fixture
def version(tmp_path):
    major, minor = map(int, run_on_device(tmp_path, "", "-c", "import sys; print(*sys.version_info[:2])").split())
    if (major, minor) >= (3, 14):
        pytest.skip(f"{DEVICE_PYTHON} is as new as the server's Python")
    return f"{major}.{minor}"


def test_syntax_error_names_the_devices_python(tmp_path, version):
    source = TYPED + "try: ...\nexcept KeyError, IndexError: ...\n"
    cause = f"this is Python {version}, which may be too old for that syntax"

    assert cause in load_on_device(tmp_path, source)
    assert cause in run_on_device(tmp_path, source, "-m", "edgewater", "functions", "check", "door.py")


def test_undefined_name_is_explained_only_if_it_is_in_a_type_hint(tmp_path, version):
    assert f"'datetime' is not defined; this is Python {version}, which evaluates" in load_on_device(tmp_path, TYPED)
    assert load_on_device(tmp_path, "limit: int = top") == "NameError: name 'top' is not defined (door.py:1)"


def test_advised_import_makes_the_file_load_with_its_column_types(tmp_path):
    source = f"""from __future__ import annotations
{TYPED}
from edge_agent.functions.rows.annotated_types import get_annotated_types
print(get_annotated_types(Door), flush=True)
"""
    assert load_on_device(tmp_path, source) == "{'opened': 'timestamp', 'angle': 'float64'}\n"
