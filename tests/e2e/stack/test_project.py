"""From `init` through an edit of each kind of file under `up` to a commit, a clone and a restore on another host."""

import json
import os
import shutil
import signal
import time
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest
from paho.mqtt import publish

import lake
from tests.support.forked import ForkedProcess, run
from tests.support.git import git, stage_everything
from tests.support.processes import edgewater
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(600)

FRIDGES = """
from edgewater import child, every

@every(0.2)
def fridges():
    yield child("fridge-1", {"cold": 4.0})
"""
MAPPING = """
[[mappings]]
name = "tanks"
topic = "tanks/+"
device = "tank-{1}"
"""
RULE = """
[[alarms]]
name = "too warm"
reading = "cold"
above = 3
to = "log"
"""
DASHBOARD = {"version": 1, "name": "Boilers", "panels": [{"kind": "chart", "readings": ["temperature"]}]}
DEVICES = ["laptop", "laptop~fridge-1", "tank-1"]


class Project:
    """A project's folder on a machine named `host`. No command gets a file or --config."""

    def __init__(self, folder, host):
        self.folder = folder
        self._host = host
        self._output = folder.with_suffix(".log")

    def run(self, *arguments):
        done = run(self._on_host(arguments), cwd=self.folder)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def _on_host(self, arguments):
        python, option, program, *words = edgewater(*arguments)
        return [python, option, f"import socket; socket.gethostname = lambda: {self._host!r}\n{program}", *words]

    @contextmanager
    def running(self):
        command = self._on_host(["up", "--mqtt-port", "0", "--http-port", "0"])
        self._output.touch()
        process = ForkedProcess(command, environment=os.environ, directory=self.folder, output=self._output)
        try:
            until(lambda: process.poll() is not None or "Ctrl-C ends" in self._output.read_text(), 2 * DEADLINE_S)
            assert process.poll() is None
            yield
            process.send_signal(signal.SIGINT)
            assert process.wait(DEADLINE_S) == 0
        finally:
            process.send_signal(signal.SIGKILL)
            print(self._output.read_text())

    def edit(self, name, old, new):
        path = self.folder / name
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    def append(self, name, text):
        with (self.folder / name).open("a") as file:
            file.write(text)

    def column(self, sql):
        with lake.open(self.folder / "edgewater-data") as opened:
            tables = opened.query("SHOW TABLES").arrow()[0].to_pylist()
            table = sql.partition("FROM ")[2].split()[0]
            return opened.query(sql).arrow()[0].to_pylist() if table in tables else []

    def wait_for(self, sql, expected, meanwhile=lambda: None):
        def is_there():
            meanwhile()
            return sorted(set(self.column(sql))) == expected

        until(is_there, what=f"{expected} from {sql}", poll_s=0.3)

    def send_from_tank(self):
        status = json.loads((self.folder / "edgewater-data/run/up.json").read_text())
        broker = urlsplit(status["mqtt_url"])
        publish.single("tanks/1", '{"level": 7}', qos=1, hostname=broker.hostname, port=broker.port)

    def list_fired_rules(self):
        path = self.folder / "alarms.jsonl"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return {(alarm["alarm"], alarm["device"]) for alarm in map(json.loads, lines)}

    def is_well(self):
        done = run(edgewater("status", "--json"), cwd=self.folder)
        report = json.loads(done.stdout)
        print(report["problems"], report["warnings"])
        return not report["problems"] and "old copy" not in done.stdout


def edit_each_kind_of_file(project):
    temperatures = "SELECT value FROM latest WHERE name = 'temperature'"
    project.wait_for(temperatures, [21.5])

    project.append("calibration.py", "OFFSET = 1\n")
    project.edit("boiler.py", "@every(10, timeout=5)", "import calibration\n@every(0.2)")
    project.edit("boiler.py", "21.5", "80 + calibration.OFFSET")
    project.wait_for(temperatures, [81])

    project.edit("calibration.py", "1", "15")
    project.wait_for(temperatures, [95])

    project.edit("heat.py", "LIMIT = 90.0", "LIMIT = 92.0")
    project.wait_for('SELECT "limit" FROM heat ORDER BY ts DESC LIMIT 1', [92])

    project.append("fridges.py", FRIDGES)
    project.edit("edgewater.toml", '"heat.py"]', '"heat.py", "fridges.py"]')
    project.wait_for("SELECT device FROM readings WHERE name = 'cold'", ["laptop~fridge-1"])

    project.append("edgewater.toml", MAPPING)
    project.wait_for("SELECT name FROM readings WHERE device = 'tank-1'", ["level"], project.send_from_tank)
    project.append("edgewater.toml", 'names = { level = "depth" }\n')
    project.wait_for("SELECT name FROM readings WHERE device = 'tank-1'", ["depth", "level"], project.send_from_tank)

    project.append("edgewater.toml", RULE)
    fired = {("too hot", "laptop"), ("too warm", "laptop~fridge-1")}
    until(lambda: project.list_fired_rules() == fired, what="an alarm of each rule")


def test_edited_project_moves_to_another_host_with_its_devices_rules_and_dashboards(tmp_path):
    laptop = Project(tmp_path / "laptop", "laptop")
    laptop.folder.mkdir()
    laptop.run("init")
    laptop.run("check")
    with laptop.running():
        edit_each_kind_of_file(laptop)
        (tmp_path / "draft.json").write_text(json.dumps(DASHBOARD))
        laptop.run("dashboards", "import", tmp_path / "draft.json")
        laptop.run("dashboards", "export")
        laptop.run("backup", tmp_path / "backups")

    sources = ["boiler.py", "calibration.py", "fridges.py", "heat.py", "test_boiler.py", "test_heat.py"]
    assert stage_everything(laptop.folder) == sorted(
        [".gitignore", "dashboards/boilers.json", "edgewater.toml", *sources]
    )
    git(laptop.folder, "commit", "--quiet", "--message", "Start")
    git(tmp_path, "clone", "--quiet", "laptop", "rack")

    rack = Project(tmp_path / "rack", "rack")
    (backup,) = (tmp_path / "backups").iterdir()
    rack.run("restore", backup)
    rack.run("check")
    since_move = f"epoch(ts) > {time.time()}"
    with rack.running():
        rack.wait_for(f"SELECT device FROM readings WHERE {since_move}", DEVICES, rack.send_from_tank)
        rack.wait_for(f'SELECT "limit" FROM heat WHERE {since_move}', [92])
        assert sorted(set(rack.column("SELECT device FROM readings"))) == DEVICES
        until(rack.is_well, what="a status without problems", poll_s=1)

        # Only the rules can end the alarms that were open at the backup.
        rack.edit("calibration.py", "15", "0")
        rack.edit("fridges.py", "4.0", "2.0")
        until(lambda: rack.list_fired_rules() == laptop.list_fired_rules(), what="the end of both alarms")

    git(rack.folder, "checkout", "--quiet", ".")
    (rack.folder / "dashboards/boilers.json").unlink()
    rack.run("dashboards", "export")
    (rack.folder / ".gitignore").write_text("/alarms.jsonl\n__pycache__/\n")  # The data folder must not need it.
    assert git(rack.folder, "status", "--porcelain") == " M .gitignore\n"


@pytest.mark.extended
def test_lost_site_runs_its_function_job_and_alarm_again_from_the_backup_alone(tmp_path):
    old = Project(tmp_path / "old", "hub")
    old.folder.mkdir()
    old.run("init")
    old.append("calibration.py", "OFFSET = 15\n")
    old.edit("boiler.py", "@every(10, timeout=5)", "import calibration\n@every(0.2)")
    old.edit("boiler.py", "21.5", "calibration.OFFSET + (80 if __import__('os').path.exists('fire') else 0)")
    with old.running():
        old.wait_for("SELECT value FROM latest WHERE name = 'temperature'", [15])
        old.run("backup", tmp_path / "backups")
    shutil.rmtree(old.folder)

    new = Project(tmp_path / "new", "spare")
    new.folder.mkdir()
    output = new.run("restore", *(tmp_path / "backups").iterdir())
    assert "boiler.py, calibration.py, heat.py, edgewater.toml" in output

    (new.folder / "fire").touch()
    since_restore = f"epoch(ts) > {time.time()}"
    with new.running():
        new.wait_for("SELECT value FROM readings WHERE name = 'temperature'", [15, 95])
        new.wait_for(f'SELECT "limit" FROM heat WHERE {since_restore}', [90])
        until(lambda: new.list_fired_rules() == {("too hot", "hub")}, what="the alarm")
