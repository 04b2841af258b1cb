"""Go through the life of a deployment from a laptop, with each service on its own behind Mosquitto."""

import json
import re
from pathlib import Path

import pytest

from tests.support.data.wheels import build_wheel
from tests.support.services.fleet import fleet_on_mosquitto

pytestmark = pytest.mark.timeout(600)

BOILER = """\
# /// script
# dependencies = ["gauge>=2"]
# [tool.edgewater]
# include = ["model.txt", "lib/*.py"]
# config = { limit = 90 }
# ///
from pathlib import Path

import gauge
from edgewater import config, every
from lib import scale


@every(0.1)
def boiler():
    sensor = {"temperature": scale.apply(float(Path("model.txt").read_text()))}
    print("measured", sensor["temperature"])
    return {"limit": config["limit"], "gauge": float(gauge.VERSION), "key": len(config.get("api_key", "")), **sensor}
"""
TRIAL = ("--trial", "2s")


def test_deploy_configure_fail_roll_back_and_remove_with_a_device_that_is_away(tmp_path: Path) -> None:
    with fleet_on_mosquitto(tmp_path) as fleet:
        for name in ("pump-7", "pump-8", "pump-19"):
            fleet.add_device(name, site="north")
        fleet.add_device("pump-2", site="south")
        fleet.devices["pump-19"].terminate()
        fleet.wait(lambda: not fleet.controller.get_device("pump-19").online, "pump-19 to count as offline")
        fleet.write("boiler.py", BOILER)
        fleet.write("model.txt", "35.5")
        fleet.write("lib/scale.py", "def apply(value):\n    return 2 * value\n")
        build_wheel(fleet.workspace / "wheels", "gauge", "2.4")
        deploy = ("deploy", "boiler.py", "--find-links", "wheels")

        assert "pump-2 " not in fleet.run(*deploy, "--to", "site=north", "--dry-run")
        assert "nothing is deployed" in fleet.run("deployments", "list")
        output = fleet.run(*deploy, "--to", "site=north", *TRIAL)
        heading = re.match(r"boiler revision 1, version (\w{16}): 3 devices, 1 offline \(pump-19\)\n", output)
        assert heading, output
        assert "gauge 2.4" in output
        assert re.findall(r"(?m)^stage (\d/\d) .* passed", output) == ["1/2", "2/2"]
        for reading, value in {"temperature": 71.0, "gauge": 2.4, "limit": 90}.items():
            fleet.wait_for_latest(reading, {"pump-7": value, "pump-8": value})
        assert fleet.query("SELECT DISTINCT function_version AS version FROM readings") == [{"version": heading[1]}]
        assert "measured 71.0" in fleet.run("logs", "pump-7")

        assert "revision 2" in fleet.run("config", "set", "boiler", "limit=85", "--to", "site=north", *TRIAL)
        fleet.wait_for_latest("limit", {"pump-7": 85, "pump-8": 85})
        assert "revision 3" in fleet.run("secrets", "set", "boiler", "api_key", "--to", "pump-7", *TRIAL, stdin="abcde")
        fleet.wait_for_latest("key", {"pump-7": 5, "pump-8": 0})

        fleet.write("boiler.py", BOILER.replace('sensor["temperature"]', 'sensor["temp"]'))
        output = fleet.run(*deploy, *TRIAL, status=1)
        assert "KeyError: 'temp' (boiler.py:17)" in output
        assert re.search(r"rolled back to revision 3: revision 4 failed 3 times on pump-[78]", output), output
        running = {"pump-7": ("running", 3), "pump-8": ("running", 3)}
        fleet.wait(lambda: fleet.get_states("boiler") == {**running, "pump-19": ("offline", None)}, "revision 3")
        assert re.search(r"pump-19 +3 +- +offline for", fleet.run("deployments", "status", "boiler"))
        history = map(json.loads, fleet.run("deployments", "history", "boiler", "--json").splitlines())
        assert [(entry["revision"], entry["user"], entry["state"]) for entry in history] == [
            (4, "anna", "rolled back"),
            *((revision, "anna", "complete") for revision in (3, 2, 1)),
        ]

        fleet.devices["pump-19"].start()
        fleet.wait(lambda: fleet.get_states("boiler")["pump-19"] == ("running", 3), "pump-19 to catch up")
        fleet.wait_for_latest("limit", {"pump-7": 85, "pump-8": 85, "pump-19": 85})
        assert not fleet.query("SELECT ts FROM readings WHERE device = 'pump-19' AND name = 'limit' AND value = 90")

        fleet.run("deployments", "rollback", "boiler", "1")
        fleet.wait_for_latest("limit", {"pump-7": 90, "pump-8": 90, "pump-19": 90})
        fleet.run("deployments", "remove", "boiler", "--from", "pump-8")
        fleet.wait(lambda: (fleet.devices["pump-8"].status() or {})["functions"] == [], "pump-8 to run nothing")
        remaining = {"pump-7": ("running", 6), "pump-19": ("running", 6)}
        fleet.wait(lambda: fleet.get_states("boiler") == remaining, "the others to report revision 6")
