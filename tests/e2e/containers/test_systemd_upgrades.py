"""Upgrade two agents with `edgewater deploy` under real systemd, with bundles that work and bundles that do not."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.data.bundles import bundle_of, fragile_counter
from tests.support.services.container_images import IMAGE_PYTHON, server_image
from tests.support.services.containers import Podman
from tests.support.services.systemd_machine import SystemdMachine, read_counted_rows
from tests.support.wait import DEADLINE_S, until

pytestmark = [pytest.mark.extended, pytest.mark.timeout(1800)]

UNIT = "edgewater-agent.service"
LEDGER = "/ledger/rows"
DROP_IN = "[Service]\nReadWritePaths=/ledger\nRestartSec=1\n"
REASONS = {
    "crashes": "it ended 3 times during its trial",
    "hangs": "it hangs",
    "cannot connect": "no bridge answered it",
    "breaks a function": "function counter failed in",
}


class Site:
    """A server and two devices with version 1.0 that accept upgrades."""

    def __init__(self, podman: Podman, folder: Path) -> None:
        self.folder = folder
        folder.chmod(0o755)
        bundle_of("1.0", folder, python=IMAGE_PYTHON)
        volume = ["--volume", f"{folder}:/files:ro"]
        self.server = podman.start(server_image(), "up", "--host", "0.0.0.0", options=["--network", "host", *volume])
        self.machines = [SystemdMachine(podman, volume) for _ in range(2)]
        until(lambda: "Ctrl-C ends" in self.server.logs(), 3 * DEADLINE_S, "the server's start")
        for number, machine in enumerate(self.machines):
            machine.write(f"/etc/systemd/system/{UNIT}.d/test.conf", DROP_IN)
            machine.exec("install", "--directory", "--mode", "777", "/ledger")
            machine.write("/srv/counter.py", fragile_counter(LEDGER))
            join = re.findall(r"--join (\S+)", self.server.exec("edgewater", "enroll"))[0]
            options = ("--join", join, "--device", f"pump-{number}", "--accept-deployments", "--accept-upgrades")
            machine.exec("python3", "/files/1.0.pyz", "install", "/srv/counter.py", *options)
        dry_run = ("edgewater", "deploy", "/files/1.0.pyz", "--to", "all", "--dry-run")
        until(lambda: "2 devices online" in self.server.exec(*dry_run), 2 * DEADLINE_S, "both devices", poll_s=1)

    def deploy(self, version: str, fault: str = "") -> tuple[int, str]:
        bundle_of(version, self.folder, fault, python=IMAGE_PYTHON)
        command = ("edgewater", "deploy", f"/files/{version}.pyz", "--to", "all", "--trial", "5s")
        result = self.server.podman.attempt("exec", self.server.id, *command, timeout_s=20 * DEADLINE_S)
        print(result.stdout, result.stderr)
        return result.returncode, result.stdout + result.stderr

    def wait_for_version(self, version: str) -> None:
        """Wait for a new row of each device under this version of the agent."""
        for machine in self.machines:
            before = machine.read_ledger(LEDGER)

            def has_new_row(machine: SystemdMachine = machine, before: object = before) -> bool:
                ledger = machine.read_ledger(LEDGER)
                return ledger != before and max(ledger).split("_")[2] == version

            until(has_new_row, 4 * DEADLINE_S, f"a row of version {version}")

    def check_rows(self, killed_version: str = "") -> None:
        """Wait until the lake has each row once. An agent that had to be killed may have lost its last rows."""
        ledger: dict[str, list[int]] = {}
        for machine in self.machines:
            machine.exec("systemctl", "stop", UNIT)
            ledger |= machine.read_ledger(LEDGER)
            assert machine.exec("readlink", "/opt/edgewater/current").strip() == "1.0"
        assert "0" not in {name.split("_")[3] for name in ledger}, "no agent ran as root"

        def has_each_row_once() -> bool:
            stored = read_counted_rows(self.server, "edgewater", lake="edgewater-data/lake")
            expected = {
                name: numbers[: len(stored.get(name, []))] if name.split("_")[2] == killed_version else numbers
                for name, numbers in ledger.items()
            }
            return stored == {name: numbers for name, numbers in expected.items() if numbers}

        until(has_each_row_once, 2 * DEADLINE_S, f"these rows once: {ledger}", poll_s=1)


@pytest.fixture
def site(podman: Podman, tmp_path: Path) -> Iterator[Site]:
    site = Site(podman, tmp_path)
    yield site
    for machine in site.machines:
        print(machine.journal(UNIT)[-4000:])


@pytest.mark.parametrize("fault", REASONS)
def test_bad_bundle_stops_at_the_first_device_which_comes_back(site: Site, fault: str) -> None:
    status, output = site.deploy("2.0", fault)
    assert (status, "rolled back" in output, REASONS[fault] in output) == (1, True, True), output
    site.wait_for_version("1.0")
    assert sorted("is on trial" in machine.journal(UNIT) for machine in site.machines) == [False, True]
    site.check_rows(killed_version="2.0" if fault == "hangs" else "")


def test_device_that_crashes_while_a_bundle_has_cut_its_link_comes_back(site: Site) -> None:
    def find_device_on_trial() -> SystemdMachine | None:
        return next((machine for machine in site.machines if "_2.0_" in "".join(machine.read_ledger(LEDGER))), None)

    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(site.deploy, "2.0", "cannot connect")
        until(find_device_on_trial, 3 * DEADLINE_S, "the trial").crash()
        status, output = command.result()
    assert (status, "rolled back" in output) == (1, True), output
    site.wait_for_version("1.0")
    site.check_rows(killed_version="2.0")


def test_good_bundle_reaches_all_survives_a_reboot_and_is_discarded_by_install(site: Site) -> None:
    status, output = site.deploy("2.0")
    assert (status, output.splitlines()[-1]) == (0, "complete"), output
    first = site.machines[0]
    first.reboot()
    site.wait_for_version("2.0")
    assert "1.0" in first.exec("edgewater", "--version")
    [folder] = first.exec("ls", "/var/lib/edgewater/agents").split()
    first.exec("edgewater", "agent", "install")
    until(
        lambda: first.exec("ls", "/var/lib/edgewater/agents").split() not in ([], [folder]), 2 * DEADLINE_S, "a new one"
    )
    assert first.attempt("test", "-e", f"/var/lib/edgewater/agents/{folder}").returncode == 1
    site.wait_for_version("2.0")
    until(
        lambda: first.attempt("sh", "-c", 'grep \'"state": "passed\' /var/lib/edgewater/agents/*/record.json').stdout,
        2 * DEADLINE_S,
        "the second pass",
    )
    site.check_rows()
