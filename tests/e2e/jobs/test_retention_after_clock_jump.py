"""`edgewater up` with a retention, when the lake's last record is a year older than the clock."""

import time
from pathlib import Path

import pytest

import edgewater
from edgewater.system.clock import ManualClock, read_utc
from tests.support import processes
from tests.support.forked import run
from tests.support.services.running_stack import RunningStack
from tests.support.wait import until

YEAR_US = 365 * 86_400_000_000


@pytest.mark.extended
def test_rows_expire_only_after_the_command_that_status_names(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    clock = ManualClock(time.time_ns() // 1000 - YEAR_US)
    with edgewater.open(directory / "lake", create=True, clock=clock) as lake, lake.transaction() as change:
        change.append("readings", [{"device": "a", "ts": read_utc(clock), "name": "kwh", "value": 1.0}])

    def run_command(*arguments: str) -> str:
        result = run(processes.edgewater(*arguments, "--dir", directory))
        return " ".join((result.stdout + result.stderr).split())

    advice = "edgewater lake maintain --confirm-clock"
    assert advice in run_command("lake", "maintain", "--once", "--retention", "readings=30d")

    (tmp_path / "settings.toml").write_text('[worker]\nretention = "readings=30d"')
    up = RunningStack(directory, "--config", str(tmp_path / "settings.toml"), "--mqtt-port", "0", "--http-port", "0")
    try:
        up.start()
        until(lambda: advice in run_command("status"), what="the warning")
        assert up.rows() == 1

        assert run_command(*advice.split()[1:]).startswith("confirmed that it is")
        until(lambda: up.rows() == 0, what="retention")
        until(lambda: advice not in run_command("status"), what="the end of the warning")
        assert up.interrupt() == 0
    finally:
        up.product.kill()
