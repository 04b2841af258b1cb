"""Restore a server from a backup that is older than what its device runs."""

import re
import time
from pathlib import Path

import pytest

from edgewater_server.operations.backup.folder import backups_in
from edgewater_server.stack_files.manifest import read_manifest
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.fleet import fleet_under_up

pytestmark = [pytest.mark.extended, pytest.mark.timeout(300)]

TANK = """\
from edgewater import config, every

@every(0.2)
def tank():
    return {"total": config.get("a", 0) + config.get("b", 0)}
"""


def test_device_keeps_newer_changes_until_they_are_repeated_or_overwritten(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:
        for name in ("tank-1", "tank-2"):
            fleet.add_device(name)
        fleet.write("tank.py", TANK)
        fleet.run("deploy", "tank.py", "--to", "all", "--now")
        fleet.run("config", "set", "tank", "a=1", "--now")
        fleet.run("backup", tmp_path / "copies")
        fleet.run("config", "set", "tank", "b=10", "--now")

        up = fleet.services["up"]
        up.terminate()
        fleet.data_dir.rename(tmp_path / "before")
        (backup,) = backups_in(tmp_path / "copies")
        output = fleet.run("restore", backup)
        assert time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(read_manifest(backup).at)) in output
        for word in ("revocations", "replacements", "erasures", "registry", "passwords", "secrets", "--overwrite"):
            assert word in output
        assert (fleet.data_dir / "controller" / "restored").exists()
        up.start()
        fleet.wait(lambda: "Ctrl-C ends" in up.stderr_path.read_text("utf-8"), "the restored server")

        def wait_for_states(*states: str) -> None:
            fleet.wait(lambda: tuple(state for state, _ in fleet.get_states("tank").values()) == states, str(states))

        wait_for_states("unknown revision", "unknown revision")
        status = edgewater("status", "--dir", fleet.data_dir)
        fleet.wait(lambda: re.search("tank-1.*--overwrite", run(status).stdout), "the device in `status`")
        fleet.wait_for_latest("total", {"tank-1": 11, "tank-2": 11})

        fleet.run("config", "set", "tank", "b=20", "--to", "tank-1", "--now")
        wait_for_states("running", "unknown revision")
        fleet.wait_for_latest("total", {"tank-1": 21, "tank-2": 11})
        fleet.run("deploy", "tank.py", "--to", "tank-2", "--overwrite", "--now")
        fleet.wait_for_latest("total", {"tank-1": 21, "tank-2": 1})
