"""Test that the function files, jobs and settings files which a release's manual shows still pass their checks."""

from __future__ import annotations

import subprocess

import pytest

from tests.support import forked
from tests.support.pages import blocks_of
from tests.support.processes import ROOT, edgewater, python_module
from tests.support.required import requires

CHECKS = {
    "ce631682:README.md": [edgewater("functions", "check", "boiler.py")],
    "ce631682:docs/alarms.md": [edgewater("alarms", "check")],
    "ce631682:docs/control.md": [
        *(edgewater("functions", "check", f"{name}.py") for name in ("boiler", "valve")),
        edgewater("alarms", "check"),
    ],
    "ce631682:docs/functions.md": [
        *(edgewater("functions", "check", f"{name}.py") for name in ("doors", "thermostat", "calculator")),
        python_module("pytest", "test_boiler.py"),
    ],
    "ce631682:docs/jobs.md": [
        *(edgewater("jobs", "check", f"{name}.py") for name in ("quarters", "hours", "alarms", "hot")),
        python_module("pytest", "test_alarms.py"),
    ],
    "ce631682:docs/sources.md": [
        edgewater("mapping", "check", "--config", f"{name}.toml") for name in ("edgewater", "formats", "plant")
    ],
    "ce631682:docs/tutorial.md": [
        edgewater("functions", "check", "boiler.py"),
        edgewater("jobs", "check", "alarms.py"),
    ],
    "7dff7b80:docs/analysis.md": [edgewater("jobs", "check", "spectra.py")],
    "7dff7b80:docs/control.md": [edgewater("functions", "check", "interlock.py"), edgewater("alarms", "check")],
    "7dff7b80:docs/functions.md": [python_module("pytest", "test_boiler.py")],
    "7dff7b80:docs/gateways.md": [edgewater("functions", "check", "meters.py")],
    "7dff7b80:docs/steps.md": [edgewater("jobs", "check", "hot.py"), python_module("pytest", "test_spikes.py")],
    "7dff7b80:docs/vibration.md": [edgewater("functions", "check", "vibration.py")],
    "a9dbad88:docs/vibration.md": [edgewater("check")],
}


@pytest.mark.parametrize("page", CHECKS)
def test_files_of_a_released_page_pass_their_checks(page, tmp_path):
    requires("released-wheels")
    text = subprocess.run(["git", "show", page], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    for block in blocks_of(text):
        if block.title:
            (tmp_path / block.title).parent.mkdir(exist_ok=True)
            (tmp_path / block.title).write_text(block.text)
    for command in CHECKS[page]:
        done = forked.run(command, cwd=tmp_path)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
