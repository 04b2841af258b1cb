"""Test agents that start with a clock at 1970, which is set later or too late.

`tests/support/faults/chaos_clock` shifts `time.time` in the agent and in functions that import it. `datetime.now` stays
correct, and the function returns it as the reading's value.
"""

import signal
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import lake
from edge_agent.spool.spool import read_ledger
from tests.support.fakes.acknowledger import Acknowledger
from tests.support.faults.unset_clock import classify_timestamps
from tests.support.processes import ROOT, Product, edgewater
from tests.support.services.servers import Server, embedded_services
from tests.support.wait import DEADLINE_S, until

CLOCK = ROOT / "tests" / "support" / "faults" / "chaos_clock"
FUNCTION = """
import sys
from datetime import datetime

from edgewater import every

# Function processes ignore PYTHONPATH, and Debian's Python has its own sitecustomize module.
sys.path.insert(0, {clock!r})
sys.modules.pop("sitecustomize", None)
import sitecustomize

@every(0.05{stream})
def level():
    return {{"true": datetime.now().timestamp() * {factor}}}
"""
CRASH_POINTS = (
    "agent.clock.sent", "agent.clock.learned", "agent.clock.before_commit", "agent.clock.after_commit",
    "agent.clock.before_renewal", "agent.clock.after_renewal",
)  # fmt: skip
TOLERANCE_US = 2_000_000


class Device(Product):
    """An agent whose clock is at 1970 until `set_clock()` is called."""

    def __init__(self, directory: Path, name: str, url: str, wait_s: float, *, stream: str = "") -> None:
        self.directory = directory / name
        self.directory.mkdir()
        self._clock = self.directory / "clock"
        self._clock.write_bytes((-time.time_ns() + 60 * 10**9).to_bytes(8, "little", signed=True))
        file = self.directory / "level.py"
        into, factor = (f', stream="{stream}"', "1e6") if stream else ("", "1")
        file.write_text(FUNCTION.format(clock=str(CLOCK), stream=into, factor=factor))
        command = edgewater(
            "agent", "run", file, "--device", name, "--mqtt", url, "--dir", self.directory / "spool",
            "--run-dir", directory / "run", "--ledger", "true", "--clock-wait-s", str(wait_s),
            "--stall-s", "0.5", "--drain-timeout-s", str(DEADLINE_S),
        )  # fmt: skip
        environment = {"PYTHONPATH": f"{CLOCK}:{ROOT}", "CHAOS_CLOCK": str(self._clock)}
        super().__init__(directory / "run", f"agent-{name}", command, environment=environment)

    def set_clock(self) -> None:
        """Correct the clock in one step, as NTP does."""
        with self._clock.open("r+b") as file:
            file.write(bytes(8))

    def until_status(self, **wanted: Any) -> dict[str, Any]:
        """Wait until the status has the given values and return it. Integers are minimums."""

        def there() -> dict[str, Any] | None:
            status = self.status()
            reached = status is not None and all(
                status[key] >= value if type(value) is int else status[key] == value for key, value in wanted.items()
            )
            return status if reached else None

        return until(there, 2 * DEADLINE_S, f"{wanted} of {self.name}")


def test_rows_from_an_unset_clock_are_corrected_or_flagged_and_correctable_by_join(tmp_path: Path) -> None:
    with embedded_services(tmp_path) as services, ExitStack() as stack:
        log = ("--bootstrap-servers", services.bootstrap_servers, "--run-dir", tmp_path / "run")
        for name, command in (
            ("bridge", edgewater("bridge", "run", "--mqtt", services.mqtt_url, *log)),
            ("worker", edgewater("worker", "run", "--lake", tmp_path / "lake", "--commit-interval-s", "0.1", *log)),
        ):
            stack.enter_context(Product(tmp_path / "run", name, command))
        waits = Device(tmp_path, "waits", services.mqtt_url, 600)
        hurries = Device(tmp_path, "hurries", services.mqtt_url, 0.1)
        stack.enter_context(waits)
        stack.enter_context(hurries)
        status = waits.until_status(rows_accepted=10, bridge_answered=True, clock="not set")
        assert "is not set" in status["last_error"]
        waits.kill()
        waits.start()
        assert waits.until_status(rows_accepted=10, bridge_answered=True)["rows_sent"] == 0
        hurries.until_status(rows_durable=10)
        for device in (waits, hurries):
            device.set_clock()
            device.until_status(clock="set", rows_durable=20)
            assert device.terminate() == 0
        accepted = {device.name: len(list(read_ledger(device.directory / "spool"))) for device in (waits, hurries)}
        with lake.open(tmp_path / "lake") as here:

            def query(sql: str) -> list[dict[str, Any]]:
                rows: list[dict[str, Any]] = here.query(sql).arrow().to_pylist()
                return rows

            batches = (
                "SELECT count(DISTINCT (epoch, seq)) AS n FROM (FROM readings SELECT device, epoch, seq UNION ALL "
            )
            batches += "FROM clock_corrections SELECT device, epoch, seq)"
            until(lambda: query(batches)[0]["n"] == sum(accepted.values()), what="all rows in the lake", poll_s=0.2)
            found = query(
                """
                SELECT r.device, r.unset_clock IS NULL AS known, count(*) AS n,
                       max(abs(epoch(r.ts) - r.value)) < 2 AS right,
                       max(abs(epoch(r.ts + to_microseconds(coalesce(c.shift_us, 0))) - r.value)) < 2 AS right_joined
                FROM readings r LEFT JOIN clock_corrections c ON c.device = r.device AND c.clock = r.unset_clock
                GROUP BY ALL ORDER BY ALL
                """
            )
            assert [tuple(row.values())[:2] + tuple(row.values())[3:] for row in found] == [
                ("hurries", False, False, True), ("hurries", True, True, True), ("waits", True, True, True),
            ]  # fmt: skip
            assert query('SELECT sum("count") AS n FROM readings_1m') == [
                {"n": sum(r["n"] for r in found if r["known"])}
            ]


@pytest.mark.extended
def test_agent_killed_during_clock_correction_sends_each_row_once_with_correct_time(
    tmp_path: Path, embedded_mqtt: Server
) -> None:
    url = f"mqtt://127.0.0.1:{embedded_mqtt.port}"
    with Acknowledger(embedded_mqtt.port) as responder, ExitStack() as stack:
        devices = []
        for point in CRASH_POINTS:
            device = Device(tmp_path, point, url, 0.1 if point.endswith(".sent") else 600, stream="levels")
            device.environment["EDGEWATER_CRASH_POINT"] = point
            devices.append(stack.enter_context(device))
        for device in devices:
            if not device.directory.name.endswith(".sent"):
                device.until_status(rows_accepted=5)
                device.set_clock()
            assert device.wait() == -signal.SIGKILL
            del device.environment["EDGEWATER_CRASH_POINT"]
            device.set_clock()
            device.start()
            device.until_status(clock="set", rows_durable=5)
            assert device.terminate() == 0
        ledger = [message for device in devices for message in read_ledger(device.directory / "spool")]
        assert sorted(responder.accepted) == sorted(ledger)
        assert classify_timestamps(ledger, TOLERANCE_US)["marked"] == 0
        assert any("is not set" in report.problem for report in responder.reports), "people see it from afar"
