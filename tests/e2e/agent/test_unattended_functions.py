"""Functions that are left alone on a real device: a serial port that falls silent, and a counter that must last."""

import os
import signal
import tty

import pytest

from tests.support.forked import run_bytes
from tests.support.processes import edgewater
from tests.support.services.fleet import fleet_under_up

SCALE = """\
from edgewater import continuous, on_stream

@continuous(stream="weights", timeout=2)
def weight():
    with open({port!r}) as port:
        for line in port:
            yield {{"kg": float(line)}}

@on_stream("weights", immediate=True)
def overload(rows):
    return max(row["kg"] for row in rows)
"""
COUNTER = """\
import sqlite3
from edgewater import every, state_dir

db = sqlite3.connect(state_dir() / "totals.db", isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS pulses (revision)")

@every(0.1)
def counter():
    total = db.execute("INSERT INTO pulses VALUES ({revision})").lastrowid
    return {{"total": total, "revision": {revision}}}
"""


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with fleet_under_up(tmp_path_factory.mktemp("fleet")) as found:
        yield found


@pytest.fixture
def serial_port():
    """Yield the descriptor that stands for the sensor, and the path of its port."""
    sensor, port = os.openpty()
    tty.setraw(port)
    yield sensor, os.ttyname(port)
    os.close(sensor)
    os.close(port)


@pytest.mark.extended
def test_silent_serial_port_is_reported_and_its_rows_resume_when_it_speaks(fleet, serial_port):
    sensor, path = serial_port
    agent = fleet.add_device("scale-1", fleet.write("scale.py", SCALE.format(port=path)), accepts=False)

    def speak_until_stored(kg):
        def is_stored():
            os.write(sensor, f"{kg}\n".encode())
            return fleet.get_latest("overload") == {"scale-1": kg}

        fleet.wait(is_stored, f"{kg} kg")

    def read_last_error():
        return "".join(function["last_error"] for function in agent.status()["functions"])

    speak_until_stored(12.5)
    problem = "it did not yield within its timeout of 2 s (scale.py:6)"
    fleet.wait(lambda: problem in read_last_error(), "the timeout")
    speak_until_stored(14.0)
    fleet.wait(lambda: os.write(sensor, b"14\n") and not read_last_error(), "the recovery")
    fleet.wait(lambda: fleet.query("SELECT max(kg) AS kg FROM weights") == [{"kg": 14.0}], "the weights")


def test_counter_survives_a_kill_a_deployment_and_a_rollback(fleet):
    agent = fleet.add_device("pump-7", fleet.write("local/counter.py", COUNTER.format(revision=0)))
    fleet.wait_for_latest("revision", {"pump-7": 0})
    agent.kill()
    agent.start()
    for revision in (1, 2):
        fleet.write("counter.py", COUNTER.format(revision=revision))
        fleet.run("deploy", "counter.py", "--to", "pump-7", "--now")
        fleet.wait_for_latest("revision", {"pump-7": revision})
    fleet.run("deployments", "rollback", "counter")
    fleet.wait_for_latest("revision", {"pump-7": 1})
    totals = [row["value"] for row in fleet.query("SELECT value FROM readings WHERE name = 'total' ORDER BY ts")]
    assert totals == sorted(set(totals))
    assert totals[0] == 1


@pytest.mark.extended
def test_one_picture_over_the_limit_stays_a_problem_in_the_status_of_the_server(fleet):
    source = (
        "from edgewater import every\nphotos = iter([bytes(600_000)])\n"
        "@every(0.1, stream='photos')\ndef gate(): return {'label': 'cat', 'photo': next(photos, None)}\n"
    )
    agent = fleet.add_device("gate-1", fleet.write("gate.py", source), accepts=False)
    fleet.wait(lambda: (agent.status() or {}).get("rows_durable", 0) > 20, "later rows without a picture")

    def read_status():
        return " ".join(fleet.run("status", "--dir", fleet.data_dir, status=1).split())

    problem = "function gate: a value was left out: column 'photo' of function gate makes a row of 600,029 bytes"
    fleet.wait(lambda: problem in read_status(), "the problem")
    assert "lower a picture's JPEG quality or resolution" in read_status()


@pytest.mark.extended
def test_server_names_the_cause_of_a_kill_after_the_function_has_restarted(fleet):
    source = "from edgewater import every\n@every(0.1)\ndef level(): return 1\n"
    agent = fleet.add_device("tank-1", fleet.write("level.py", source), accepts=False)
    fleet.wait_for_latest("level", {"tank-1": 1})
    fleet.wait(lambda: agent.status()["functions"][0]["pid"], "the function's process in the status")

    os.kill(agent.status()["functions"][0]["pid"], signal.SIGKILL)
    problem = "function level: restarted (killed by SIGKILL)"
    command = edgewater("status", "--dir", fleet.data_dir, "--json")
    fleet.wait(lambda: problem in run_bytes(command).stdout.decode(), "the cause on the server")


@pytest.mark.extended
def test_status_and_check_warn_of_a_port_that_two_functions_open(fleet, serial_port):
    _, path = serial_port
    source = f"import os\nfrom edgewater import every\nos.open({path!r}, os.O_NOCTTY)\n"
    file = fleet.write("shared.py", source + "@every(1)\ndef first(): pass\n@every(1)\ndef second(): pass\n")
    warning = f"shared.py opens {path} as it loads"
    assert f"warning: {warning}" in fleet.run("check", file)

    def read_status():
        return run_bytes(edgewater("status", "--dir", fleet.data_dir)).stdout.decode()

    fleet.add_device("scanner-1", file, accepts=False)
    fleet.wait(lambda: f"warning: device scanner-1: {warning}" in read_status(), "the warning")
