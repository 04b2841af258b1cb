"""Run the units of deploy/systemd under real systemd, and kill and stop their processes."""

import json

import pytest

from lake.query.confined.landlock import explain_missing_landlock
from tests.support.processes import ROOT
from tests.support.services.container_images import server_environment_mounts
from tests.support.services.containers import Podman
from tests.support.services.systemd_machine import SystemdMachine, counter_function, read_counted_rows
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

EXPOSURE_MAX = 2.0
EDGEWATER = ("runuser", "-u", "edgewater", "--", "/srv/edgewater/.venv/bin/edgewater")
LEDGER = "/srv/edgewater/ledger"
DATA = "/srv/edgewater/edgewater-data"
LAKE = f"{DATA}/lake"
PASSWORD = "s3cret-of-the-bridge"  # noqa: S105 - only for this test's broker
# The port is not the default, so rows arrive only if the bridge has read the variable with its password.
INSTANCES = {
    "mqtt": "ARGUMENTS=mqtt run --port 1884",
    "log": "ARGUMENTS=log run",
    "bridge-1": f"ARGUMENTS=bridge run --name bridge-1\nEDGEWATER_BRIDGE__MQTT=mqtt://bridge:{PASSWORD}@127.0.0.1:1884",
    "worker-1": "ARGUMENTS=worker run --name worker-1",
    "agent": "ARGUMENTS=agent run boiler.py --mqtt mqtt://127.0.0.1:1884 --drain-timeout-s 50",
}


@pytest.fixture
def machine(podman: Podman) -> SystemdMachine:
    """A machine with the units, the user and a function. Its Python environment is that of the server's image."""
    machine = SystemdMachine(podman, server_environment_mounts(podman))
    machine.exec("useradd", "--system", "--home-dir", "/srv/edgewater", "--create-home", "edgewater")
    machine.exec("ln", "--symbolic", "/opt/edgewater", "/srv/edgewater/.venv")
    for unit in (ROOT / "deploy" / "systemd").iterdir():
        machine.write(f"/etc/systemd/system/{unit.name}", unit.read_text())
    machine.write("/srv/edgewater/boiler.py", counter_function(LEDGER))
    return machine


def read_rows(machine: SystemdMachine) -> dict[str, list[int]]:
    return read_counted_rows(machine, *EDGEWATER, lake=LAKE)


def wait_for_new_rows(machine: SystemdMachine, starts: int = 1) -> None:
    """Wait until the lake has a row that the function returns after this call, in its latest start."""
    until(lambda: len(machine.read_ledger(LEDGER)) == starts, 3 * DEADLINE_S, f"start {starts} of the function")
    name, numbers = max(machine.read_ledger(LEDGER).items())
    until(lambda: len(read_rows(machine).get(name, ())) > len(numbers), 3 * DEADLINE_S, "new rows", poll_s=1)


def kill_and_wait_for_restart(machine: SystemdMachine, *units: str) -> None:
    restarts = {unit: int(machine.show(unit)["NRestarts"]) for unit in units}
    machine.exec("systemctl", "kill", "--signal", "KILL", "--kill-whom", "main", *units)
    for unit in units:
        machine.wait_for(unit, NRestarts=str(restarts[unit] + 1), ActiveState="active")


def stop_cleanly(machine: SystemdMachine, *units: str) -> None:
    machine.exec("systemctl", "stop", *units)
    for unit in units:
        assert machine.journal(unit).splitlines()[-3:].count(f"{unit}.service: Deactivated successfully.") == 1
        assert machine.show(unit)["ActiveState"] == "inactive"


def assert_console_confines_sql(machine: SystemdMachine) -> None:
    status = json.loads(machine.exec("cat", f"{DATA}/run/console.json"))
    program = f"import edgewater; print(edgewater.open('http://127.0.0.1:{status['port']}').query('SELECT 6 * 7'))"

    assert status["landlock_problem"] == explain_missing_landlock()
    assert "42" in machine.exec("/opt/edgewater/bin/python", "-c", program)


def test_up_survives_sigkill_and_stops_cleanly(machine: SystemdMachine) -> None:
    with machine:
        machine.write("/srv/edgewater/edgewater.toml", '[project]\nfiles = ["boiler.py"]\n')
        machine.exec("systemctl", "enable", "--now", "edgewater")
        assert machine.check_unit("edgewater.service") <= EXPOSURE_MAX
        wait_for_new_rows(machine)
        kill_and_wait_for_restart(machine, "edgewater")
        wait_for_new_rows(machine, starts=2)
        assert json.loads(machine.exec(*EDGEWATER, "status", "--dir", DATA, "--json"))["problems"] == []
        assert_console_confines_sql(machine)
        machine.exec(*EDGEWATER, "backup", "/srv/edgewater/backups", "--dir", DATA)
        stop_cleanly(machine, "edgewater")
        stopped_name, stopped_numbers = max(machine.read_ledger(LEDGER).items())
        # The last rows may wait in the log for the next start.
        machine.exec("systemctl", "start", "edgewater")
        wait_for_new_rows(machine, starts=3)
        (_, killed), stopped, _ = sorted(read_rows(machine).items())
        # The kill loses the last rows that the function returned, which the spool had not accepted.
        assert killed == [*range(len(killed))]
        assert stopped == (stopped_name, stopped_numbers)


def test_single_services_survive_sigkill_and_keep_their_password_private(machine: SystemdMachine) -> None:
    with machine:
        machine.write("/etc/default/edgewater", f"EDGEWATER_WORKER__LAKE={LAKE}\n", "600")
        for name, text in INSTANCES.items():
            machine.write(f"/etc/default/edgewater-{name}", f"{text}\n", "600")
        mqtt, log, bridge, worker, agent = units = [f"edgewater@{name}" for name in INSTANCES]
        machine.exec("systemctl", "enable", "--now", *units)
        assert machine.check_unit(f"{bridge}.service") <= EXPOSURE_MAX
        wait_for_new_rows(machine)
        kill_and_wait_for_restart(machine, log, bridge, worker)
        wait_for_new_rows(machine)
        public = machine.exec("sh", "-c", f"cat /proc/[0-9]*/cmdline {DATA}/run/*.json; systemctl show {bridge}")
        assert "--name\0bridge-1" in public
        assert PASSWORD not in public + machine.journal("edgewater@*")
        stop_cleanly(machine, agent)
        until(lambda: read_rows(machine) == machine.read_ledger(LEDGER), what="every row once", poll_s=1)
        stop_cleanly(machine, bridge, worker)
        stop_cleanly(machine, mqtt, log)
