"""Test a real agent whose clock is behind, against `edgewater up`."""

import re
import struct
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

import lake
from tests.compatibility.releases.add_release import build_shifted_clock
from tests.support.processes import Product, edgewater
from tests.support.required import requires
from tests.support.services.running_stack import RunningStack
from tests.support.services.two_machines import two_machines
from tests.support.wait import until

# The monotonic clock is not shifted, so each row can hold its true time.
FUNCTION = """
import time
from edgewater import every

@every(0.2)
def meter():
    return {{"true": time.monotonic() + {offset_s}}}
"""


def list_errors_s(up: RunningStack, since_s: float) -> list[float]:
    """Return the errors of the unflagged timestamps of the rows that were measured after `since_s`."""
    if not up.rows():
        return []
    with lake.open(up.directory / "lake") as opened:
        sql = "SELECT ts, value FROM readings WHERE device = 'device' AND unset_clock IS NULL"
        rows = opened.query(sql).arrow().to_pylist()
    return [abs(row["ts"].timestamp() - row["value"]) for row in rows if row["value"] > since_s]


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_device_in_1970_joins_runs_a_deployment_and_dates_its_rows_right(tmp_path: Path) -> None:
    for requirement in ("two-machines", "openssl", "c-compiler"):
        requires(requirement)

    shift_file = tmp_path / "shift"
    shift_file.write_bytes(struct.pack("l", 60 - int(time.time())))
    clock = build_shifted_clock(datetime.now(UTC), tmp_path) | {"CLOCK_SHIFT_FILE": str(shift_file)}
    function = tmp_path / "meter.py"
    function.write_text(FUNCTION.format(offset_s=time.time() - time.monotonic()))

    with two_machines() as (server, device):
        up = RunningStack(tmp_path / "edgewater-data", "--host", "0.0.0.0")
        up.product.command = [*server.inside, *up.product.command]
        try:
            token = re.findall(r"--join (\S+)", up.start().all_output)[0]
            options = ["--join", token, "--accept-deployments", "--dir", tmp_path / "spool", "--run-dir", tmp_path]
            command = [*device.inside, *edgewater("agent", "run", *options)]

            with Product(tmp_path, "agent-device", command, environment=clock):
                deploy = edgewater("deploy", function, "--to", "all", "--now")
                subprocess.run([*server.inside, *deploy], cwd=tmp_path, check=True)
                until(lambda: list_errors_s(up, 0), what="rows from the old clock", poll_s=1)

                with shift_file.open("r+b") as file:  # The processes have mapped it, so it must not be truncated.
                    file.write(struct.pack("l", 0))
                set_at_s = time.time()
                until(lambda: list_errors_s(up, set_at_s), what="rows from the clock that was set", poll_s=1)

            assert max(list_errors_s(up, 0)) < 5
            assert up.interrupt() == 0
        finally:
            up.product.kill()
