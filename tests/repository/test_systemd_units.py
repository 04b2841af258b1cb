"""Check the units of deploy/systemd without running them. tests/e2e/containers runs them."""

import subprocess
from pathlib import Path

from tests.support.processes import ROOT
from tests.support.required import requires

UNITS = sorted((ROOT / "deploy" / "systemd").glob("*.service"))


def test_both_units_restart_and_sandbox_their_service_alike() -> None:
    single, template = (unit.read_text().split("\nRestart=")[1] for unit in UNITS)
    assert single == template


def test_systemd_accepts_every_line(tmp_path: Path) -> None:
    requires("systemd-analyze")
    for unit in UNITS:
        (tmp_path / unit.name).write_text(unit.read_text().replace("/srv/edgewater/.venv/bin/edgewater", "/bin/true"))
    command = ["systemd-analyze", "verify", "--man=no", *tmp_path.iterdir()]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, "edgewater" in result.stderr) == (0, False), result.stderr
