"""Test that the generated systemd unit is valid and sandboxes the agent."""

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from edge_agent.install.paths import UNIT, InstallLayout, system_layout, user_layout
from edge_agent.install.systemd_unit import render_timer, render_unit
from tests.support.cases import as_extended
from tests.support.required import requires

EXPOSURE_MAX = 2.0
"""The limit for systemd's exposure score, which runs from 0 to 10. An unrestricted service scores about 10."""
SYSTEM = system_layout()
USER = user_layout({"HOME": "/srv/a home", "XDG_STATE_HOME": "relative"}, 1000)


@pytest.mark.parametrize("layout", [SYSTEM, USER], ids=["system", "user"])
@pytest.mark.parametrize("version", [257, "once", *as_extended(252)])
def test_unit_passes_systemd_analyze_verify(layout: InstallLayout, version: int | str, tmp_path: Path) -> None:
    """Warnings about the restart backoff options are ignored, because an older systemd does not know them."""
    requires("systemd-analyze")
    unit = tmp_path / UNIT
    paths = (Path("/bin/sh"), Path("/mnt/usb stick/100%"))
    timer = unit.with_suffix(".timer")
    timer.write_text(render_timer(3600))
    if isinstance(version, int):
        unit.write_text(render_unit(layout, *paths, version))
    else:
        unit.write_text(render_unit(layout, *paths, 252, hardware_groups=["dialout"], once=True))
    scope = [] if layout.system else ["--user"]
    environment = {**os.environ, "XDG_RUNTIME_DIR": str(tmp_path), "SYSTEMD_LOG_LEVEL": "warning"}
    done = subprocess.run(
        ["systemd-analyze", *scope, "verify", "--man=no", unit, timer],
        capture_output=True,
        text=True,
        check=False,
        env=environment,
    )
    newer = "'RestartSteps'", "'RestartMaxDelaySec'"
    output = [
        line for line in done.stderr.splitlines() if unit.stem in line and not any(name in line for name in newer)
    ]
    assert (done.returncode, output) == (0, []), done.stderr


def test_system_unit_has_a_low_exposure_score(tmp_path: Path) -> None:
    requires("systemd-analyze")
    unit = tmp_path / UNIT
    unit.write_text(render_unit(SYSTEM, Path("/bin/sh"), SYSTEM.spool, 252))
    done = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", "--no-pager", unit],
        capture_output=True,
        text=True,
        check=False,
    )
    found = re.search(r"Overall exposure level for \S+: ([0-9.]+)", done.stdout)
    assert found is not None, done.stdout + done.stderr
    print(f"figure: exposure of {UNIT}: {found[1]} of 10")
    assert float(found[1]) <= EXPOSURE_MAX


def test_spaces_and_percent_signs_in_paths_are_escaped() -> None:
    text = render_unit(USER, Path("/bin/python3"), Path("/mnt/100%"), 252)
    line = next(line for line in text.splitlines() if line.startswith("ExecStart="))
    words = shlex.split(line.removeprefix("ExecStart="))
    assert words[:4] == ["/bin/python3", "-I", "/srv/a home/.local/share/edgewater/launch.py", "run"]
    assert "RequiresMountsFor=/mnt/100%%\n" in text


def test_external_spool_is_a_required_mount_and_writable() -> None:
    text = render_unit(SYSTEM, Path("/usr/bin/python3"), Path("/mnt/ssd/spool"), 254)
    assert "RequiresMountsFor=/mnt/ssd/spool" in text
    assert "ReadWritePaths=/mnt/ssd/spool" in text
    assert "RestartMaxDelaySec=60" in text


def test_user_layout_ignores_a_relative_xdg_state_home() -> None:
    assert USER.state == Path("/srv/a home/.local/state/edgewater")
