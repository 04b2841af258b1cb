"""Install, upgrade, roll back and uninstall the agent from its bundle, under real systemd."""

import json
import re
import sys
from pathlib import Path

import pytest

from edge_agent.install.bundle import build_bundle
from edge_agent.install.open_bundle import machine_architecture, unpack_bundle
from edge_agent.install.program_files import running_program
from edge_agent.install.upgrade import open_upgrade_source
from tests.support.services.container_images import IMAGE_PYTHON, server_image
from tests.support.services.containers import Container, Podman
from tests.support.services.released import released_program, wheel_of
from tests.support.services.systemd_machine import SystemdMachine, counter_function, read_counted_rows
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

UNIT = "edgewater-agent.service"
EXPOSURE_MAX = 2.0
LEDGER = "/ledger/rows"
DROP_IN = "[Service]\nReadWritePaths=/ledger\nRestartSec=1\n"
EXITS = ("def rotate_client_id(", "def missing_method(")
REACHES_NO_BROKER = ("url,\n            client_id=", '"mqtt://127.0.0.1:9", client_id=')
DEPLOYED = """
import ctypes, os
from edgewater import every

@every(1)
def sandbox():
    return {
        "is_root": os.geteuid() == 0,
        "can_write_elsewhere": os.access("/run/lock", os.W_OK),
        "can_ask_the_clock": ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(256)) >= 0,
    }
"""
HARDWARE = """
# /// script
# [tool.edgewater]
# include = ["offset.txt"]
# ///
import os
from edgewater import every

os.mkfifo(f".pipe-{os.getpid()}")  # lgpio does this on import.

@every(1)
def port():
    with open("/dev/ttyTEST0"), open("offset.txt") as file:
        return {"offset": int(file.read())}
"""
TIMER = "edgewater-agent.timer"


def build_versions(folder: Path) -> None:
    """Write the bundles agent.pyz and good.pyz (version 9.2), and the wheels of two versions that do not work."""
    target = (machine_architecture(), (IMAGE_PYTHON,))
    build_bundle(running_program(), *target, folder / "agent.pyz")
    wheel_of("9.0", folder, EXITS)
    wheel_of("9.1", folder, REACHES_NO_BROKER)
    with open_upgrade_source(str(wheel_of("9.2", folder)), Path(sys.prefix)) as program:
        build_bundle(program, *target, folder / "good.pyz")


class Device:
    """The steps of the scenario, on a device and its server."""

    def __init__(self, machine: SystemdMachine, server: Container) -> None:
        self.machine = machine
        self.server = server

    def wait_until_running(self, version: str) -> None:
        """Wait until the function has returned rows in a new start of this version, which has reached the broker."""

        def is_connected() -> bool:
            unit = self.machine.show(UNIT)
            return unit["ActiveState"] == "active" and unit["StatusText"].startswith("pump-7: connected to")

        until(is_connected, 2 * DEADLINE_S, "the agent's connection")
        mapped_files = self.machine.exec("cat", f"/proc/{self.machine.show(UNIT)['MainPID']}/maps")
        assert f"/opt/edgewater/{version}/" in mapped_files
        self.wait_for_a_row()

    def wait_for_a_row(self) -> None:
        before = self.machine.read_ledger(LEDGER)
        until(lambda: self.machine.read_ledger(LEDGER) != before, what="a row of the function")

    def install(self, *options: str) -> None:
        self.machine.write(f"/etc/systemd/system/{UNIT}.d/test.conf", DROP_IN)
        self.machine.exec("install", "--directory", "--mode", "777", "/ledger")
        self.machine.write("/srv/counter.py", counter_function(LEDGER))
        printed = until(lambda: self.server.attempt("edgewater", "enroll").stdout, 3 * DEADLINE_S, "a token", poll_s=1)
        until(lambda: "Ctrl-C ends" in self.server.logs(), 3 * DEADLINE_S, "the server's start")
        token = re.findall(r"--join (\S+)", printed)[0]
        command = ("python3", "/files/agent.pyz", "install", "/srv/counter.py", "--join", "-", "--device", "pump-7")
        assert "the server has heard from pump-7" in self.machine.exec(*command, *options, stdin=token)

    def check_health(self) -> None:
        assert self.machine.check_unit(UNIT) <= EXPOSURE_MAX
        pinged = self.machine.show(UNIT)["WatchdogTimestampMonotonic"]
        until(lambda: self.machine.show(UNIT)["WatchdogTimestampMonotonic"] != pinged, what="a ping of the watchdog")
        findings = json.loads(self.machine.attempt("edgewater", "agent", "doctor", "--json").stdout)["findings"]
        statuses = {finding["name"]: finding["status"] for finding in findings}
        checks = ("rights", "broker", "agent", "bridge", "spool", "deploy")
        assert statuses.items() >= dict.fromkeys(checks, "ok").items(), findings
        assert statuses["memory"] in ("ok", "warn"), findings
        assert int(self.machine.show(UNIT)["MemoryMax"]) > 256 * 2**20, "the limit grows with the machine"

    def deploy(self) -> None:
        self.server.exec("sh", "-c", "cat > sandbox.py", stdin=DEPLOYED)
        self.server.exec("edgewater", "deploy", "sandbox.py", "--to", "pump-7", "--now")

    def read_sandbox(self) -> dict[str, float]:
        sql = "SELECT DISTINCT name, value FROM readings WHERE name NOT LIKE 'start_%'"
        rows = map(json.loads, self.server.exec("edgewater", "query", sql, "--format", "json").splitlines())
        return {row["name"]: row["value"] for row in rows}

    def fail_to_upgrade(self, version: str, *options: str) -> str:
        wheel = f"/files/edgewater-{version}-py3-none-any.whl"
        result = self.machine.attempt("edgewater", "agent", "upgrade", "--to", wheel, *options)
        assert result.returncode == 1, result.stdout + result.stderr
        assert self.machine.exec("readlink", "/opt/edgewater/current").strip() == running_program().version
        return result.stderr

    def refuse_to_uninstall(self) -> None:
        self.server.stop()
        self.wait_for_a_row()
        refused = self.machine.attempt("edgewater", "agent", "uninstall")
        assert (refused.returncode, "not sent yet" in refused.stderr) == (1, True), refused.stdout + refused.stderr
        self.server.podman.run("start", self.server.id)

    def uninstall(self) -> None:
        self.machine.exec("edgewater", "agent", "uninstall")
        assert self.machine.show(UNIT)["LoadState"] == "not-found"
        left = self.machine.exec("find", "/", "/run", "-xdev", "-name", "*edgewater*")
        assert left.split() == [f"/etc/systemd/system/{UNIT}.d"], "only the user's drop-in stays"
        assert "edgewater" not in self.machine.exec("cat", "/etc/passwd", "/etc/group")


def test_every_row_arrives_once_through_install_upgrades_rollbacks_and_uninstall(
    podman: Podman, tmp_path: Path
) -> None:
    build_versions(tmp_path)
    first = running_program().version
    server = podman.start(server_image(), "up", "--host", "0.0.0.0", options=["--network", "host"])
    with SystemdMachine(podman, ["--volume", f"{tmp_path}:/files:ro"]) as machine:
        device = Device(machine, server)
        device.install("--accept-deployments")
        device.wait_until_running(first)
        device.deploy()
        device.check_health()

        assert f"it ended 3 times during its trial; {first} is in use" in device.fail_to_upgrade("9.0")
        device.wait_until_running(first)
        # This version accepts rows, which the first one must deliver after the rollback.
        assert "after 15 s, no bridge answered it" in device.fail_to_upgrade("9.1", "--trial-s", "15")
        device.wait_until_running(first)
        assert "version 9.2 works" in machine.exec("python3", "/files/good.pyz", "upgrade")
        machine.reboot()
        device.wait_until_running("9.2")

        device.refuse_to_uninstall()
        device.wait_until_running("9.2")
        device.uninstall()
        ledger = machine.read_ledger(LEDGER)
        assert len(ledger) >= 6
        until(
            lambda: read_counted_rows(server, "edgewater", lake="edgewater-data/lake") == ledger,
            2 * DEADLINE_S,
            f"these rows once: {ledger}",
            poll_s=1,
        )
        expected = {"is_root": 0, "can_write_elsewhere": 0, "can_ask_the_clock": 1}
        assert device.read_sandbox() == expected


def test_battery_device_with_hardware_runs_on_a_timer_through_upgrades_and_changes_of_mode(
    podman: Podman, tmp_path: Path
) -> None:
    build_versions(tmp_path)
    first = running_program().version
    server = podman.start(server_image(), "up", "--host", "0.0.0.0", options=["--network", "host"])
    with SystemdMachine(podman, ["--volume", f"{tmp_path}:/files:ro"]) as machine:
        device = Device(machine, server)
        install = ("edgewater", "agent", "install")

        def wait_for_a_run() -> None:
            runs = len(machine.read_ledger(LEDGER))
            until(lambda: len(machine.read_ledger(LEDGER)) > runs, 2 * DEADLINE_S, "a run", poll_s=1)
            machine.wait_for(UNIT, ActiveState="inactive", Result="success")

        def diagnose_agent() -> tuple[str, str]:
            findings = json.loads(machine.attempt("edgewater", "agent", "doctor", "--json").stdout)["findings"]
            return next((item["status"], item["evidence"]) for item in findings if item["name"] == "agent")

        device.install("--once", "--send-interval-s", "15")
        wait_for_a_run()
        assert machine.check_unit(UNIT) <= EXPOSURE_MAX
        assert "runs on a timer" in diagnose_agent()[1]
        assert "takes no deployments" in machine.attempt(*install, "--accept-deployments").stderr

        # A plain file stands in for a serial port, because a container may not create devices.
        machine.exec("install", "--group", "dialout", "--mode", "660", "/dev/null", "/dev/ttyTEST0")
        machine.write("/srv/port.py", HARDWARE)
        machine.write("/srv/offset.txt", "7")
        machine.exec(*install, "/srv/port.py", "--send-interval-s", "3600")
        until(lambda: "install --hardware" in machine.journal(UNIT), 2 * DEADLINE_S, "the advice", poll_s=1)
        machine.exec(*install, "--hardware")
        until(lambda: device.read_sandbox() == {"offset": 7}, 2 * DEADLINE_S, "the port's row", poll_s=1)
        machine.wait_for(UNIT, ActiveState="inactive")

        assert f"its run failed; {first} is in use" in device.fail_to_upgrade("9.0")
        machine.wait_for(UNIT, ActiveState="inactive")
        assert "version 9.2 works" in machine.exec("python3", "/files/good.pyz", "upgrade")
        runs = len(machine.read_ledger(LEDGER))
        machine.reboot()
        until(lambda: len(machine.read_ledger(LEDGER)) > runs, 2 * DEADLINE_S, "the run at boot", poll_s=1)
        machine.wait_for(UNIT, ActiveState="inactive", Result="success")
        assert diagnose_agent()[0] == "ok"
        machine.exec("systemctl", "stop", TIMER)
        assert diagnose_agent() == ("fail", "its timer does not run (inactive)")

        machine.exec(*install, "--no-once", "--send-interval-s", "0")
        device.wait_until_running("9.2")
        assert machine.show(TIMER)["LoadState"] == "not-found"
        assert "dialout" in machine.show(UNIT)["SupplementaryGroups"]
        assert "AF_CAN" in machine.show(UNIT)["RestrictAddressFamilies"]

        machine.exec(*install, "--once", "--send-interval-s", "15")
        wait_for_a_run()
        device.uninstall()
        assert machine.show(TIMER)["ActiveState"] == "inactive"


def test_install_repairs_a_device_that_the_launcher_of_a_release_no_longer_starts(
    podman: Podman, tmp_path: Path
) -> None:
    bundle = build_bundle(running_program(), machine_architecture(), (IMAGE_PYTHON,), tmp_path / "agent.pyz")
    unpack_bundle(bundle, tmp_path, IMAGE_PYTHON)  # The release needs the same libraries.
    mounts = ["--volume", f"{tmp_path}:/files:ro", "--volume", f"{released_program('b4a9e3b')}:/release:ro"]
    with SystemdMachine(podman, mounts) as machine:
        release = ("env", "PYTHONPATH=/release:/files", "python3", "-m", "edge_agent.cli")
        machine.exec(*release, "agent", "install", "--device", "pump-7", "--mqtt", "mqtt://127.0.0.1:9", "--no-start")
        assert "BUNDLE install" in machine.attempt("python3", "/files/agent.pyz", "upgrade").stderr
        # With --root, the release's command does not wait for the trial.
        machine.exec("edgewater", "agent", "upgrade", "--to", "/files/agent.pyz", "--root", "/")
        assert machine.attempt("systemctl", "start", UNIT).returncode != 0
        assert "Permission denied: '/opt/edgewater/trial.json'" in machine.journal(UNIT)
        machine.exec("python3", "/files/agent.pyz", "install")
        machine.wait_for(UNIT, ActiveState="active")
        assert "agent pump-7 runs" in machine.journal(UNIT)
        assert running_program().version in machine.exec("edgewater", "--version")
