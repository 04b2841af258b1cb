"""Run the Modbus gateway example against 30 simulated meters, with a real agent and a real server."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from pymodbus.exceptions import ConnectionException

from edgewater.testing import FunctionKit
from tests.support.processes import ROOT, Product
from tests.support.services.fleet import fleet_under_up
from tests.support.services.modbus_meters import UNITS, Meters, run_meters
from tests.support.wait import DEADLINE_S, until

RULE = '[[alarms]]\nname = "offline"\nsilent = "10s"\nto = "log"\n[to.log]\nfile = "{}"\n'


def write_example(directory: Path, meters: Meters, timeout_s: float = DEADLINE_S) -> Path:
    """Write the example with the simulation's address and a shorter interval.

    The meters count an answer even if the client has stopped waiting for it, so its timeout is long by default.
    """
    text = (ROOT / "examples" / "modbus_gateway.py").read_text("utf-8")
    client = f'"127.0.0.1", port={meters.port}, timeout={timeout_s}'
    for real, simulated in (('"192.168.1.20", port=502, timeout=1', client), ("every(5,", "every(1,")):
        assert text.count(real) == 1
        text = text.replace(real, simulated)
    (directory / "modbus_gateway.py").write_text(text)
    return directory / "modbus_gateway.py"


def pause_meters(meters: Meters, agent: Product, answers_before: int) -> None:
    """Let no meter answer, and wait until the agent has spooled all answers since its start."""
    meters.dead = set(UNITS)
    refusals = meters.refusals[1]
    until(lambda: meters.refusals[1] > refusals, what="a poll without answers")
    rows = 2 * (meters.answers.total() - answers_before)
    until(lambda: (agent.status() or {})["rows_accepted"] == rows, what=f"{rows} rows in the spool")


def test_example_skips_meters_that_do_not_answer_and_fails_without_the_bus(tmp_path: Path) -> None:
    with run_meters() as meters:
        meters.dead = {7}
        meters.mute = {9}
        kit = FunctionKit(write_example(tmp_path, meters, timeout_s=3))
        kit.advance(1)
    voltages = {row["device"]: row["value"] for row in kit.rows("readings") if row["name"] == "voltage"}
    assert voltages == {f"meter-{unit}": 200 + unit for unit in UNITS if unit not in (7, 9)}
    with pytest.raises(ConnectionException):
        kit.advance(1)


@pytest.mark.timeout(600)
def test_thirty_meters_are_thirty_devices_with_their_own_alarms_and_each_row_once(tmp_path: Path) -> None:
    log = tmp_path / "alarms.jsonl"

    def list_alarms(event: str) -> list[str]:
        messages = map(json.loads, log.read_text().splitlines() if log.exists() else ())
        return [message["device"] for message in messages if message["event"] == event]

    with run_meters() as meters, fleet_under_up(tmp_path, RULE.format(log)) as fleet:

        def list_energies() -> list[tuple[str, float]]:
            rows = fleet.query("SELECT device, value FROM readings WHERE name = 'energy'")
            return sorted((row["device"], row["value"]) for row in rows)

        server = fleet.services["up"]
        agent = fleet.add_device("gw1", write_example(tmp_path, meters), accepts=False)
        fleet.wait_for_latest("voltage", {f"gw1~meter-{unit}": 200 + unit for unit in UNITS})
        meters.dead = {7}
        fleet.wait(lambda: list_alarms("raised"), "the alarm of the dead meter")
        assert "it names a child of the gateway gw1" in fleet.run(
            "deploy",
            fleet.write("f.py", (ROOT / "examples" / "boiler.py").read_text()),
            "--to",
            "gw1~meter-1",
            status=1,
        )
        assert "it names a child of the gateway gw1" in fleet.run("logs", "gw1~meter-1", status=1)

        # The server is killed, and then the gateway with a backlog. Only the server comes back at first.
        server.kill()
        until(lambda: (agent.status() or {})["spool_batches"] >= 3, what="a backlog")
        pause_meters(meters, agent, 0)
        agent.kill()
        server.start()
        fleet.wait(lambda: "gw1" in list_alarms("raised"), "the alarm of the dead gateway", 2 * DEADLINE_S)
        # The function's process outlives its agent for a moment, and an answer to it would reach no spool.
        answers_before = meters.answers.total()
        meters.dead = {7}
        agent.start()
        fleet.wait(lambda: list_alarms("ended"), "the end of the gateway's alarm")
        fleet.wait(lambda: meters.answers.total() > answers_before, "a poll after the restart")
        pause_meters(meters, agent, answers_before)
        assert (list_alarms("raised"), list_alarms("ended")) == (["gw1~meter-7", "gw1"], ["gw1"])

        expected = sorted((f"gw1~meter-{unit}", n + 1) for unit in UNITS for n in range(meters.answers[unit]))
        fleet.wait(lambda: len(list_energies()) >= len(expected), f"{len(expected)} rows")
        assert list_energies() == expected

        # History goes in beside the running gateway, and the erasure reaches the importer's copy of it.
        ts = datetime.now(UTC) - timedelta(days=1)
        history = fleet.write("old.csv", f"time,meter,power\n{ts:%FT%TZ},meter-2,5\n{ts:%FT%TZ},meter-3,6\n")
        fleet.run("import", history, "--device-column", "meter", "--gateway", "gw1")
        imported = "SELECT device FROM readings WHERE name = 'power' AND ts < now() - INTERVAL 1 HOUR ORDER BY 1"
        fleet.wait(lambda: len(fleet.query(imported)) == 2, "the children's history")

        fleet.run("devices", "erase", "gw1~meter-3", "--yes")
        assert fleet.query(imported) == [{"device": "gw1~meter-2"}]
        assert "gw1 is the gateway of 29 children, whose rows stay" in fleet.run("devices", "erase", "gw1", "--yes")
        assert list_energies() == [row for row in expected if row[0] != "gw1~meter-3"]
        assert fleet.query("FROM dead_letters") == fleet.query("FROM skipped") == []
