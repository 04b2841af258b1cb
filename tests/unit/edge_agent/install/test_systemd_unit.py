"""The unit is what systemd takes, and keeps the agent apart from the rest of the device."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from edge_agent.install.paths import UNIT, Layout, system_layout, user_layout
from edge_agent.install.systemd_unit import unit_text
from tests.kit.required import requires

EXPOSURE_MAX = 2.0
"""systemd's own measure, 0 to 10; 10 is a service without any limits."""
SYSTEM = system_layout()
USER = user_layout({"HOME": "/srv/a home", "XDG_STATE_HOME": "relative"}, 1000)


@pytest.mark.slow
@pytest.mark.parametrize("layout", [SYSTEM, USER], ids=["system", "user"])
@pytest.mark.parametrize("version", [252, 257])
def test_systemd_finds_nothing_wrong(layout: Layout, version: int, tmp_path: Path) -> None:
    """`systemd-analyze verify` says nothing, but that an older one does not know the back-off."""
    requires("systemd-analyze")
    unit = tmp_path / UNIT
    unit.write_text(unit_text(layout, Path("/bin/sh"), Path("/mnt/usb stick/100%"), version))
    scope = [] if layout.system else ["--user"]
    environment = {**os.environ, "XDG_RUNTIME_DIR": str(tmp_path), "SYSTEMD_LOG_LEVEL": "warning"}
    done = subprocess.run(
        ["systemd-analyze", *scope, "verify", "--man=no", unit],
        capture_output=True,
        text=True,
        check=False,
        env=environment,
    )
    newer = "'RestartSteps'", "'RestartMaxDelaySec'"
    said = [line for line in done.stderr.splitlines() if UNIT in line and not any(name in line for name in newer)]
    assert (done.returncode, said) == (0, []), done.stderr


@pytest.mark.slow
def test_the_agent_is_kept_apart(tmp_path: Path) -> None:
    """`systemd-analyze security` rates the system's unit as well protected."""
    requires("systemd-analyze")
    unit = tmp_path / UNIT
    unit.write_text(unit_text(SYSTEM, Path("/bin/sh"), SYSTEM.spool, 252))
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


def test_paths_with_spaces_are_one_word() -> None:
    """A home with a space in its name, and a % that is no specifier."""
    text = unit_text(USER, Path("/bin/python3"), Path("/mnt/100%"), 252)
    line = next(line for line in text.splitlines() if line.startswith("ExecStart="))
    words = shlex.split(line.removeprefix("ExecStart="))
    assert words[:4] == ["/bin/python3", "-I", "/srv/a home/.local/share/edgewater/launch.py", "run"]
    assert "RequiresMountsFor=/mnt/100%%\n" in text


def test_the_spool_may_lie_elsewhere() -> None:
    """A folder on another disk is waited for, and may be written."""
    text = unit_text(SYSTEM, Path("/usr/bin/python3"), Path("/mnt/ssd/spool"), 254)
    assert "RequiresMountsFor=/mnt/ssd/spool" in text
    assert "ReadWritePaths=/mnt/ssd/spool" in text
    assert "RestartMaxDelaySec=60" in text


def test_the_state_folder_ignores_relative_paths() -> None:
    """As the XDG specification wants it."""
    assert USER.state == Path("/srv/a home/.local/state/edgewater")
