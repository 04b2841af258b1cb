"""Install a device, replace its hardware and retire it, with a real server and real agents."""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

import pytest

from edge_agent.install.paths import user_layout
from edgewater_server.status.reader import observe_stack
from edgewater_server.status.report import build_status_report
from tests.support.fakes.fake_systemd import FakeSystemd
from tests.support.processes import Product, edgewater
from tests.support.services.fleet import Fleet, fleet_under_up
from tests.support.wait import DEADLINE_S, until

COUNTER = """
import itertools
from edgewater import config, every

numbers = itertools.count()

@every(0.1)
def counter():
    return {"number": next(numbers), "key_length": len(config.get("key", ""))}
"""
SENSOR = """
# /// script
# [tool.edgewater]
# include = ["mydriver.py"]
# ///
import mydriver
from edgewater import every

@every(0.2)
def sensor():
    return {"address": mydriver.ADDRESS}
"""


def read_status(fleet: Fleet) -> dict[str, Any]:
    return dict(build_status_report(observe_stack(fleet.data_dir), None))


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_installed_device_runs_its_own_module_and_accepts_deployments_after_the_opt_in(tmp_path: Path) -> None:
    layout = user_layout({"HOME": str(tmp_path / "home")}, os.getuid())
    python = Path(sys._base_executable).resolve()  # type: ignore[attr-defined]  # of the environment's origin
    options = ("--user", "--no-start", "--python", python)
    with fleet_under_up(tmp_path) as fleet:

        def has_rows(name: str) -> bool:
            return bool(fleet.query("FROM readings WHERE name = ? LIMIT 1", [name]))

        fleet.write("mydriver.py", "ADDRESS = 72\n")
        line = re.findall(r"--join (\S+)", fleet.run("enroll"))[0]
        fleet.run("agent", "install", fleet.write("sensor.py", SENSOR), "--join", line, "--device", "pump-7", *options)
        fleet.run("agent", "install", "--accept-deployments", *options)
        # The status file goes into the test's folder, and rows are not held back.
        for file in (layout.settings, layout.unit):
            file.write_text(
                file.read_text().replace(str(layout.run), str(tmp_path / "run")).replace("_s = 10", "_s = 0.2")
            )
        with FakeSystemd(layout.unit, tmp_path) as service:
            service.start()
            service.wait_for_notification("READY=1")
            until(lambda: has_rows("address"), what=f"rows of the installed file: {service}")
            fleet.run("deploy", fleet.write("counter.py", COUNTER), "--to", "pump-7", "--now")
            until(lambda: has_rows("number"), what=f"rows of the deployed file: {service}")
            findings = json.loads(fleet.run("agent", "doctor", "--user", "--json"))["findings"]
            assert [finding["status"] for finding in findings if finding["name"] == "deploy"] == ["ok"], findings
            assert not [problem for problem in read_status(fleet)["problems"] if "pump-7" in problem]
            service.stop()


@pytest.mark.timeout(600)
def test_new_hardware_continues_the_device_until_it_is_retired(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:

        def spools_with_secret() -> int:
            return len(fleet.query("SELECT DISTINCT epoch FROM readings WHERE name = 'key_length' AND value = 6"))

        old = fleet.add_device("pump-7", site="north")
        until(
            lambda: (
                "pump-7" in fleet.run("deploy", fleet.write("counter.py", COUNTER), "--to", "site=north", "--dry-run")
            )
        )
        fleet.run("deploy", "counter.py", "--to", "site=north", "--now")
        fleet.run("secrets", "set", "counter", "key", "--to", "pump-7", "--now", stdin="s3cret")
        until(lambda: spools_with_secret() == 1, what="rows of the old hardware")

        line = re.findall(r"--join (\S+)", fleet.run("devices", "replace", "pump-7", "--yes"))[0]
        until(lambda: not (old.status() or {})["connected"], what="the old hardware to be locked out")
        folder = tmp_path / "new"
        command = edgewater(
            "agent", "run", "--join", line, "--device", "pump-7", "--accept-deployments", "--dir", folder,
            "--run-dir", folder, "--http-port", "0",
        )  # fmt: skip
        with Product(folder, "agent-pump-7", command) as new:
            new.ready()
            until(
                lambda: spools_with_secret() == 2, 2 * DEADLINE_S, "the deployment and its secret on the new hardware"
            )
            assert not (old.status() or {})["connected"]
            (last,) = fleet.query("SELECT arg_max(epoch, ts) AS epoch FROM readings")
            rows = fleet.query(
                "SELECT value FROM readings WHERE name = 'number' AND epoch = ? ORDER BY ts", [last["epoch"]]
            )
            assert [row["value"] for row in rows] == [*range(len(rows))]

            fleet.run("devices", "remove", "pump-7", "--yes")
            until(lambda: not (new.status() or {})["connected"], what="the new hardware to be locked out")
        until(lambda: read_status(fleet)["devices"]["known"] == 0, what="a status without the device")
        assert not [problem for problem in read_status(fleet)["problems"] if "pump-7" in problem]
        until(lambda: "pump-7" not in fleet.run("deployments", "status", "counter"), what="a deployment without it")
        (listed,) = map(json.loads, fleet.run("devices", "--json").splitlines())
        assert (listed["register"], listed["trouble"]) == ({"site": "north", "expected": "retired"}, "")
        assert spools_with_secret() == 2


@pytest.mark.extended
def test_silent_device_is_no_problem_once_it_is_not_expected(tmp_path: Path) -> None:
    with fleet_under_up(tmp_path) as fleet:

        def problems() -> list[str]:
            return [problem for problem in read_status(fleet)["problems"] if problem.startswith("device old")]

        agent = fleet.add_device("old", accepts=False)
        until(lambda: any(entry["reported_at"] for entry in read_status(fleet)["devices"]["devices"]), what="a report")
        agent.kill()
        until(problems, 2 * DEADLINE_S, "its silence")
        fleet.run("devices", "set", "old", "expected=no", "--new")
        until(lambda: not problems(), what="the problem to end")
        assert read_status(fleet)["devices"]["silent"] == 0
