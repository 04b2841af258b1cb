"""Run the server on macOS. On Linux, every process imitates it.

The workflow's job `macos` runs this file on a real Mac, so it uses neither /proc nor the fixtures of conftest.py.
"""

import json
import os
import re
import resource
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

import lake
from edgewater_server.operations.demo.verify import compare_with_ledgers
from tests.support.laptops import create_mac_python
from tests.support.wait import DEADLINE_S, until

pytestmark = pytest.mark.timeout(400)

IS_REAL_MAC = sys.platform == "darwin"
EDGEWATER = ("-m", "edgewater")


class Mac:
    """Runs Python in `folder`, with a terminal's limit of 256 open files."""

    def __init__(self, python, folder):
        self._command = ["/bin/sh", "-c", 'ulimit -Sn 256 && exec "$@"', "sh", python, "-P"]
        self._folder = folder
        self.output = folder / "output"

    def run(self, *arguments):
        command = [*self._command, *map(str, arguments)]
        done = subprocess.run(
            command, cwd=self._folder, capture_output=True, text=True, timeout=3 * DEADLINE_S, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def start(self, *arguments, ready="Ctrl-C"):
        with self.output.open("wb") as output:
            process = subprocess.Popen([*self._command, *arguments], cwd=self._folder, stdout=output, stderr=output)
        try:
            until(lambda: process.poll() is not None or ready in self.output.read_text(), 3 * DEADLINE_S, "the start")
            assert process.poll() is None, self.output.read_text()
            yield process
        finally:
            process.kill()
            process.wait(DEADLINE_S)


@pytest.fixture(scope="module")
def mac_python(tmp_path_factory):
    return sys.executable if IS_REAL_MAC else create_mac_python(tmp_path_factory.mktemp("python"))


@pytest.fixture
def mac(mac_python, tmp_path):
    return Mac(mac_python, tmp_path)


def is_running(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def assert_signal_leaves_no_orphan(pid, number):
    descendants = psutil.Process(pid).children(recursive=True)
    assert descendants
    os.kill(pid, number)
    try:
        until(lambda: not any(map(is_running, descendants)), what="the end of all descendants")
    finally:
        for orphan in filter(is_running, descendants):
            orphan.kill()


def query(folder, sql):
    with lake.open(folder / "edgewater-data") as opened:
        return opened.query(sql).dicts()


def test_demo_verifies_its_rows(mac, tmp_path) -> None:
    output = mac.run(*EDGEWATER, "demo", "--seconds", "5", "--dir", tmp_path / "edgewater-data")

    assert "each of them is in the lake exactly once" in output
    assert "Load of this machine" in output
    # A function's process is an isolated grandchild. It would report the CPU and more if it saw Linux.
    names = {row["name"] for row in query(tmp_path, "SELECT DISTINCT name FROM readings")}
    assert names == {"load_1m", "load_5m", "load_15m", "disk_free_bytes", "disk_used_bytes", "disk_used_percent"}


@pytest.mark.extended
def test_plant_stores_each_row_once_and_runs_its_job_alarms_and_console(mac, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("EDGEWATER_AGENT__LEDGER", "true")
    folder = tmp_path / "edgewater-plant"
    data = folder / "edgewater-data"
    with mac.start(*EDGEWATER, "demo", "--plant", ready="Ctrl-C ends") as plant:
        dashboard = re.search(r"127\.0\.0\.1:\d+/dashboard\.html\?id=\w+", mac.output.read_text())[0]
        with urllib.request.urlopen(f"http://{dashboard}", timeout=DEADLINE_S) as response:
            assert response.status == 200

        history = "SELECT count(*) AS n FROM readings WHERE function = 'import'"
        until(lambda: query(folder, history) == [{"n": 3 * 3 * 1441}], what="the history")
        until(lambda: query(folder, "FROM (SHOW TABLES) WHERE name = 'batches'"), what="the stateful step")
        baking_ovens = "SELECT device FROM batches GROUP BY ALL HAVING count(*) >= 5"
        until(lambda: len(query(folder, baking_ovens)) == 3, what="the batches")
        alarms = folder / "alarms.jsonl"
        until(lambda: alarms.exists() and "too hot" in alarms.read_text(), what="the alarm")
        assert re.search(r"^bakery +working", mac.run(*EDGEWATER, "status", "--dir", data), re.MULTILINE)

        assert_signal_leaves_no_orphan(plant.pid, signal.SIGINT)
        assert plant.wait(DEADLINE_S) == 0

    assert [log.name for log in data.glob("run/*.log") if "Traceback" in log.read_text()] == []
    comparison = compare_with_ledgers(data.rglob("spool.sqlite"), data / "lake")
    assert comparison.landed_once == comparison.accepted > 0, comparison
    assert comparison.foreign == 0, comparison


@pytest.mark.extended
def test_new_project_is_checked_reloaded_killed_and_resumed(mac, tmp_path) -> None:
    def wait_for_temperature(value):
        until(lambda: query(tmp_path, f"FROM readings WHERE value = {value}"), what=f"the temperature {value}")

    mac.run(*EDGEWATER, "init")
    assert "no errors" in mac.run(*EDGEWATER, "check")
    function = tmp_path / "boiler.py"
    source = function.read_text().replace("@every(10,", "@every(0.2,")
    function.write_text(source)

    with mac.start(*EDGEWATER, "up") as up:
        wait_for_temperature(21.5)
        function.write_text(source.replace("21.5", "22.5"))
        wait_for_temperature(22.5)
        # The log must then recover a segment that it has not closed.
        os.kill(json.loads((tmp_path / "edgewater-data/run/log.json").read_text())["pid"], signal.SIGKILL)
        assert_signal_leaves_no_orphan(up.pid, signal.SIGKILL)

    function.write_text(source.replace("21.5", "23.5"))
    with mac.start(*EDGEWATER, "up") as up:
        wait_for_temperature(23.5)
        assert_signal_leaves_no_orphan(up.pid, signal.SIGINT)
        assert up.wait(DEADLINE_S) == 0


PARENT = """
import os, pathlib, signal
from edge_agent.functions.starting.process_start import start_process
from edgewater_server.serving.supervisor import Service, Supervisor

Supervisor(pathlib.Path("run")).start(Service("other-program", ["sleep", "3600"]))
function, connection = start_process()
os.kill(function.pid, signal.SIGSTOP)  # Like one that is stuck in a library, it cannot notice anything itself.
print("started", flush=True)
signal.pause()
"""


def test_service_and_stuck_function_end_when_their_parent_is_killed(mac) -> None:
    with mac.start("-c", PARENT, ready="started") as parent:
        assert_signal_leaves_no_orphan(parent.pid, signal.SIGKILL)


def test_guard_spares_a_process_that_reuses_the_id_of_a_child(mac_python) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as stranger:
        registration = b"%d %d %d\n" % (stranger.pid, signal.SIGKILL, time.time() - 3600)
        command = [mac_python, "-P", "-m", "edgewater.system.processes.orphan_guard"]
        subprocess.run(command, input=registration, timeout=DEADLINE_S, check=True)
    assert stranger.returncode == 0


SYSTEM_FACTS = """
import json, os, resource, socket, sys, time
from edgewater.system.wall_clock.system_clock import read_boot_id
from edgewater.cli.main import main
from edgewater.system.operating_system import read_peer_user
from edgewater.system.processes.process_state import is_alive

main(["init"])
running, zombie = map(int, sys.argv[1:])
ends = socket.socketpair()
print(json.dumps({
    "boot": read_boot_id(),
    "files": resource.getrlimit(resource.RLIMIT_NOFILE)[0],
    "user": read_peer_user(ends[0]),
    "alive": {"running": is_alive(running, time.time()), "reused": is_alive(running, 1e9),
              "zombie": is_alive(zombie, time.time())},
}))
"""


def test_boot_id_file_limit_and_process_state_are_those_of_the_system(mac) -> None:
    if IS_REAL_MAC:
        boot = subprocess.check_output(["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"], text=True)
    else:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text()
    with subprocess.Popen(["true"]) as zombie:
        until(lambda: not is_running(psutil.Process(zombie.pid)), what="the zombie")
        output = mac.run("-c", SYSTEM_FACTS, os.getpid(), zombie.pid)

    assert json.loads(output.splitlines()[-1]) == {
        "boot": boot[:8].lower(),
        "files": min(10_240, resource.getrlimit(resource.RLIMIT_NOFILE)[1]),
        "user": os.geteuid(),
        "alive": {"running": True, "reused": False, "zombie": False},
    }


GREEDY_STEP = """
import os, time
from edgewater.errors import RejectError
from stream_jobs.jobs.step_watchdog import call_with_watchdog, start_step_watchdog

def grow():
    blocks = []
    while len(blocks) < 1000:
        blocks.append(os.urandom(200_000))
        time.sleep(0.01)

start_step_watchdog(3600, 2_000_000)
try:
    call_with_watchdog(grow)
except RejectError as error:
    print(error)
"""


def test_step_that_exceeds_its_memory_is_interrupted(mac) -> None:
    assert "raise step_memory_bytes_max" in mac.run("-c", GREEDY_STEP)
