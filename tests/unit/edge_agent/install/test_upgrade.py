"""Test which installed versions `edgewater agent upgrade` keeps."""

import os
import shutil
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from edge_agent.install import launch, upgrade
from edge_agent.install.paths import InstallLayout, system_layout
from edge_agent.install.program_files import ProgramFiles
from edgewater.errors import StopError


def install_empty_version(folder: Path, version: str) -> Path:
    (folder / version / "bin").mkdir(parents=True)
    (folder / version / "pyvenv.cfg").touch()
    return folder / version


@pytest.fixture
def layout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> InstallLayout:
    """An installation with three versions, of which 3.0 is in use."""
    layout = system_layout(tmp_path)
    folder = layout.resolve(layout.program)
    for version in ("1.0", "2.0", "3.0"):
        install_empty_version(folder, version)
    launch.switch_version(folder, "3.0")
    shutil.copy(launch.__file__, layout.resolve(layout.launcher))
    monkeypatch.setattr(upgrade, "install_version", lambda *_: install_empty_version(folder, "4.0"))
    monkeypatch.setattr(upgrade, "query_spool_format", lambda _: 1)
    return layout


def upgrade_to_4(layout: InstallLayout, *, rollback: bool = True) -> tuple[set[str], str]:
    """Upgrade, and return the installed versions and the one in use."""
    program = cast("ProgramFiles", SimpleNamespace(version="4.0"))
    assert upgrade.upgrade(layout, program, Path(sys.executable), trial_s=60.0, rollback=rollback) == 0
    folders = {path.name for path in layout.resolve(layout.program).iterdir() if path.is_dir()}
    return folders - {launch.CURRENT}, os.readlink(layout.resolve(layout.current))


@pytest.mark.parametrize(("rollback", "current"), [(True, "3.0"), (False, "4.0")])
def test_upgrade_keeps_only_the_new_and_the_replaced_version(
    layout: InstallLayout, rollback: bool, current: str
) -> None:
    assert upgrade_to_4(layout, rollback=rollback) == ({"3.0", "4.0"}, current)


def test_upgrade_between_a_failed_trial_and_its_rollback_keeps_the_version_that_worked(layout: InstallLayout) -> None:
    folder = layout.resolve(layout.program)
    trial = {"id": "t", "old": "2.0", "new": "3.0", "tries": 1, "state": "failed", "trial_s": 60.0, "reason": ""}
    launch.write_json(folder / launch.TRIAL, trial)
    assert upgrade_to_4(layout) == ({"2.0", "4.0"}, "2.0")
    assert launch.read_trial(folder)["old"] == "2.0"


def test_upgrade_with_a_launcher_that_cannot_read_its_trial_is_refused(layout: InstallLayout) -> None:
    layout.resolve(layout.launcher).write_text("TRIES_MAX = 3\n")
    with pytest.raises(StopError, match="BUNDLE install"):
        upgrade_to_4(layout)
    assert not layout.resolve(layout.program / launch.TRIAL).exists()


@pytest.mark.parametrize("version", ["3.0", "4.0"])
def test_upgrade_discards_downloaded_agents_even_if_its_version_is_installed(
    layout: InstallLayout, version: str
) -> None:
    marker = layout.resolve(layout.upgrades_marker)
    marker.parent.mkdir(parents=True)
    marker.write_text("before")
    program = cast("ProgramFiles", SimpleNamespace(version=version))
    assert upgrade.upgrade(layout, program, Path(sys.executable), trial_s=60.0, rollback=True) == 0
    assert marker.read_text() != "before"
