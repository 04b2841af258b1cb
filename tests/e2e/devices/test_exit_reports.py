"""The server's commands say why an agent exits, with a real agent, broker and bridge."""

import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.processes import edgewater
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.wait import DEADLINE_S, until


def print_status(fleet: Fleet) -> str:
    command = edgewater("status", "--dir", fleet.data_dir)
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False).stdout


@pytest.mark.extended
def test_status_and_devices_name_the_error_of_an_agent_that_exits(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:
        function = fleet.write(
            "tank.py", "from edgewater import every\n@every(1)\ndef tank():\n    return {'level': 1}\n"
        )
        agent = fleet.add_device("well-1", function, accepts=False)
        assert agent.terminate() == 0

        with closing(sqlite3.connect(tmp_path / "devices/well-1/spool/spool.sqlite")) as spool:
            (version,) = spool.execute("PRAGMA user_version").fetchone()
            spool.execute("PRAGMA user_version = 99")
        assert agent.start().wait() == 1
        until(lambda: "device well-1 has a problem: the agent exits: spool" in print_status(fleet), what="the reason")
        until(lambda: "has version 99" in fleet.run("devices"), what="the device list")

        # This agent connects before it fails, and no exit report is due, so its own last report must have the reason.
        with closing(sqlite3.connect(tmp_path / "devices/well-1/spool/spool.sqlite")) as spool:
            spool.execute(f"PRAGMA user_version = {version}")
        function.write_text("import time\ntime.sleep(2)\nimport missing_driver\n")
        assert agent.start().wait() == 1
        until(
            lambda: "device well-1 has a problem: the agent exits: no function could be loaded" in print_status(fleet),
            what="the second reason",
        )
