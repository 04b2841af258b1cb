"""Test that a joined device returns after `edgewater up` has run with its clock far ahead."""

import re
import struct
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from edgewater.status.status_file import read_status
from edgewater.tls.identity import read_certificate_info
from tests.compatibility.releases.add_release import build_shifted_clock
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.running_stack import RunningStack
from tests.support.services.two_machines import Machine, two_machines
from tests.support.wait import until

YEAR_S = 365 * 24 * 3600
FUNCTION = 'from edgewater import every\n\n@every(0.2)\ndef meter():\n    return {"level": 1.0}\n'


class Plant:
    """A server whose clock the test sets, and a device whose clock is right."""

    def __init__(self, folder: Path, server: Machine, device: Machine) -> None:
        self._folder = folder
        self._device = device
        self._shift_file = folder / "shift"
        self._shift_file.write_bytes(struct.pack("l", 0))
        (folder / "meter.py").write_text(FUNCTION)

        clock = build_shifted_clock(datetime.now(UTC), folder) | {"CLOCK_SHIFT_FILE": str(self._shift_file)}
        self.up = RunningStack(folder / "data", "--host", "0.0.0.0")
        self.up.product.command = [*server.inside, *self.up.product.command]
        self.up.product.environment = clock

    def set_clock(self, years_ahead: int) -> None:
        with self._shift_file.open("r+b") as file:  # The processes have mapped it, so it must not be truncated.
            file.write(struct.pack("l", years_ahead * YEAR_S))

    def has_certificates_from_the_future(self) -> bool:
        names = ("broker", "identities/controller", "identities/console", "identities/local")
        return any(read_certificate_info(self.up.directory / name).from_s > time.time() for name in names)

    def has_noticed_the_jump(self) -> bool:
        status = read_status(self.up.directory / "run", "ca")
        is_broker_renewed = read_certificate_info(self.up.directory / "broker").from_s > time.time()
        return is_broker_renewed or "the CA expired" in str(status)

    def send_rows(self) -> None:
        """Run the device with the first join command until the server has acknowledged new rows."""
        token = re.findall(r"--join (\S+)", self.up.all_output)[0]
        run_dir = self._folder / "device"
        options = ["--join", token, "--dir", self._folder / "spool", "--run-dir", run_dir]
        command = [*self._device.inside, *edgewater("agent", "run", self._folder / "meter.py", *options)]
        with Product(run_dir, "agent-device", command) as agent:
            until(lambda: (agent.status() or {}).get("rows_durable"), what="acknowledged rows")


@pytest.fixture
def plant(tmp_path: Path) -> Iterator[Plant]:
    for requirement in ("two-machines", "openssl", "c-compiler"):
        requires(requirement)
    with two_machines() as machines:
        plant = Plant(tmp_path, *machines)
        try:
            yield plant
        finally:
            plant.up.product.kill()


@pytest.mark.extended
def test_device_connects_after_the_clock_of_a_running_server_has_returned(plant: Plant) -> None:
    plant.up.start()
    plant.send_rows()

    plant.set_clock(years_ahead=1)
    until(plant.has_noticed_the_jump, what="certificates from the future")
    plant.set_clock(years_ahead=0)

    until(lambda: not plant.has_certificates_from_the_future(), what="valid certificates")
    plant.send_rows()
    assert plant.up.interrupt() == 0


@pytest.mark.extended
@pytest.mark.parametrize("years", [1, 20])
def test_device_connects_after_one_start_with_the_clock_ahead(plant: Plant, years: int) -> None:
    plant.up.start()
    plant.send_rows()
    assert plant.up.interrupt() == 0

    plant.set_clock(years)
    plant.up.start()
    until(plant.has_noticed_the_jump, what="the CA's reaction")
    assert plant.up.interrupt() == 0

    plant.set_clock(years_ahead=0)
    stored_rows = plant.up.rows()
    plant.up.start()
    assert not plant.has_certificates_from_the_future()
    plant.send_rows()
    until(lambda: plant.up.rows() > stored_rows, what="new rows in the lake")
    assert plant.up.interrupt() == 0
