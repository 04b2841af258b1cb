"""Test `edgewater demo --plant` as a new user meets it: start it, look, edit its files, and start it again."""

import json
import os
import re
import signal
import time
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

import lake
from edgewater.settings.project import read_project_files
from edgewater_server.console.dashboards.document import StatePanel, TotalPanel, decode_dashboard
from edgewater_server.console.dashboards.fleet import FleetReader
from edgewater_server.console.dashboards.panels import query_dashboard
from edgewater_server.console.dashboards.view import View
from edgewater_server.status.reader import open_stack_lake
from tests.support.forked import ForkedProcess, run
from tests.support.git import stage_everything
from tests.support.processes import edgewater
from tests.support.services.http import call
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(400)

OVENS = ["oven-1", "oven-2", "oven-3"]


@contextmanager
def running_plant(directory, output):
    """Run the demo until the block ends, and yield what it has printed."""
    process = ForkedProcess(edgewater("demo", "--plant"), environment=os.environ, directory=directory, output=output)
    try:
        until(
            lambda: process.poll() is not None or (output.exists() and "Ctrl-C ends" in output.read_text()),
            3 * DEADLINE_S,
            "the start of the plant",
        )
        assert process.poll() is None, output.read_text()
        yield output.read_text()
        process.send_signal(signal.SIGINT)
        assert process.wait(DEADLINE_S) == 0, output.read_text()
    finally:
        process.send_signal(signal.SIGKILL)


def query(folder, sql):
    with lake.open(folder / "edgewater-data") as opened:
        return opened.query(sql).dicts()


def list_devices(folder, sql):
    return [row["device"] for row in query(folder, f"SELECT device {sql} ORDER BY device")]


def check_meters_and_modes(folder):
    until(lambda: list_devices(folder, "FROM latest WHERE text = 'FAULT'") == ["oven-3"], what="the fault")
    dashboard = decode_dashboard((folder / "dashboard.json").read_bytes())
    chosen = tuple(panel for panel in dashboard.panels if isinstance(panel, StatePanel | TotalPanel))
    with open_stack_lake(folder / "edgewater-data") as commits:
        snapshot = commits.snapshot()
        fleet = FleetReader().read(snapshot)
        answer = query_dashboard(snapshot, fleet, replace(dashboard, panels=chosen), View(86_400), time.time())

    panels = {panel["kind"]: panel for panel in answer["panels"]}
    totals = {item["device"]: item["use"]["total"] for item in panels["total"]["values"]}
    assert totals == pytest.approx({"oven-1": 166.8, "oven-2": 181.8, "oven-3": 196.8}, abs=2)
    modes = {item["device"]: dict(item["history"]["durations"]) for item in panels["state"]["values"]}
    hours = {mode: seconds / 3600 for mode, seconds in modes["oven-1"].items()}
    assert hours == pytest.approx({"heating": 3.5, "baking": 11.5, "cooling": 9}, abs=0.1)
    red_states = {item["device"]: item["alarm_states"] for item in panels["state"]["values"]}
    assert red_states == {"oven-1": [], "oven-2": [], "oven-3": ["FAULT"]}


def test_plant_shows_a_fleet_history_jobs_an_alarm_and_a_dashboard_and_keeps_edits(tmp_path) -> None:
    folder = tmp_path / "edgewater-plant"
    history = "SELECT count(*) AS rows, max(ts) - min(ts) AS span FROM readings WHERE function = 'import'"
    with running_plant(tmp_path, tmp_path / "first.log") as output:
        assert "sensors are simulated" in output
        port, dashboard = re.search(r"http://127\.0\.0\.1:(\d+)/dashboard\.html\?id=(\w+)", output).groups()
        assert call(int(port), "GET", f"/dashboard.html?id={dashboard}").status == 200
        until(lambda: query(folder, history)[0]["rows"] == 3 * 3 * 1441, what="the history")
        assert query(folder, history)[0]["span"].days == 1
        alarms = folder / "alarms.jsonl"
        until(lambda: alarms.exists() and alarms.read_text().count("\n") >= 2, what="the alarms")
        raised = {alarm["alarm"]: alarm for alarm in map(json.loads, alarms.read_text().splitlines())}
        assert (raised["too hot"]["device"], raised["too hot"]["bound"]) == ("oven-3", "220.0")
        assert raised["fault"]["device"] == "oven-3"
        assert all("Oven 3" in alarm["text"] for alarm in raised.values())
        # That holds on a busy machine only if the ovens have their names before their first reading.
        named_at = "SELECT max(changed_at) FROM edgewater_devices"
        assert list_devices(folder, f"FROM readings WHERE function = 'oven' AND ts < ({named_at})") == []
        # An oven bakes six times a day, with a mean of about 8 kW.
        until(lambda: query(folder, "FROM (SHOW TABLES) WHERE name = 'batches'"), what="the stateful step")
        until(lambda: list_devices(folder, "FROM batches GROUP BY ALL HAVING count(*) >= 5") == OVENS, what="batches")
        energy = "FROM energy GROUP BY ALL HAVING sum(kwh) BETWEEN 150 AND 250"
        until(lambda: list_devices(folder, energy) == OVENS, what="the energy")
        check_meters_and_modes(folder)
        fans = "FROM latest WHERE name = 'fan' AND value = 1"
        until(lambda: list_devices(folder, fans) == ["oven-3"], what="the fan of the hot oven")
        switched = run(edgewater("controls", "set", "fan", "oven-1", "on", "--dir", folder / "edgewater-data"))
        assert switched.returncode == 0, switched.stderr
        until(lambda: list_devices(folder, fans) == ["oven-1", "oven-3"], what="the fan that was set by hand")
        status = run(edgewater("status", "--dir", folder / "edgewater-data")).stdout
        headings = re.findall(r"^(DEVICE|FUNCTION|JOB|alarms:|PROCESS) ", status, re.MULTILINE)
        assert headings == ["DEVICE", "FUNCTION", "JOB", "alarms:", "PROCESS"], status
        assert re.search(r"^bakery +working +\S+ +batches, energy$", status, re.MULTILINE), status
        assert "alarms: 3 rules, 2 open" in status

        function = folder / "oven.py"
        function.write_text(function.read_text().replace("    return values\n", '    return values | {"door": 1}\n'))
        until(lambda: list_devices(folder, "FROM latest WHERE name = 'door'") == OVENS, what="the edited function")

    file = folder / "dashboard.json"
    file.write_text(file.read_text().replace("Last batches", "My batches"))
    with running_plant(tmp_path, tmp_path / "second.log") as output:
        assert dashboard in output
        (stored,) = query(folder, "SELECT document FROM edgewater_dashboards")
        assert "My batches" in stored["document"]
        assert '"door"' in function.read_text()
        assert query(folder, history)[0]["rows"] == 3 * 3 * 1441
    assert [entry.path.name for entry in read_project_files(folder / "edgewater.toml")] == ["oven.py", "bakery.py"]
    expected = [".gitignore", "bakery.py", "dashboard.json", "devices.csv", "edgewater.toml", "oven.py"]
    assert stage_everything(folder) == expected


@pytest.mark.parametrize(("file", "message"), [("notes.txt", "has other files"), ("up.lock", "is the data directory")])
def test_plant_refuses_a_folder_that_is_in_other_use(tmp_path, file, message) -> None:
    (tmp_path / file).touch()
    done = run(edgewater("demo", "--plant", "--dir", tmp_path))
    assert (done.returncode, message in done.stderr) == (1, True)
    assert [path.name for path in tmp_path.iterdir()] == [file]
