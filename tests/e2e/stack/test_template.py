"""The services of `up` are copies of a template, and still none of them can take another down."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from edgewater.status.status_file import read_status
from edgewater.system.processes.process_state import read_process_start
from tests.support.forked import run
from tests.support.processes import edgewater
from tests.support.services.http import call
from tests.support.services.running_stack import RunningStack
from tests.support.services.template import find_template, is_copy
from tests.support.wait import until

pytestmark = pytest.mark.timeout(600)

COPIES = ("log", "bridge", "worker", "mapping", "alarms", "engine", "console", "worker-stamps")
FILES = {
    "relay.py": """
from pathlib import Path
from edgewater import on_topic

@on_topic("relay/set")
def relay(message):
    closed = message.json()["closed"]
    Path(__file__).with_name("pump.txt").write_text("on" if closed else "off")
    return {"pump": closed}
""",
    "stamps.py": """
from edgewater import Job

job = Job("stamps")
job.sql("counts", "SELECT device, count(*) AS n FROM readings GROUP BY ALL", stored=True)

@job.step(stream="readings", table="stamps")
def stamps(rows):
    return rows.select(["device", "ts"])
""",
    "edgewater.toml": """
[project]
files = ["relay.py", "stamps.py"]

[[mappings]]
name = "sensors"
preset = "number"

[controls.pump]
device = "well"
call = "relay"
on = { closed = true }
off = { closed = false }
""",
    "pump.txt": "",
}


class Site:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        for name, text in FILES.items():
            (folder / name).write_text(text)
        options = ("--config", str(folder / "edgewater.toml"), "--device", "well", "--mqtt-port", "0")
        self.up = RunningStack(folder / "data", *options)

    def find_pid(self, name: str) -> int | None:
        if name == "template":
            return find_template(self.up.product.pid)
        status = read_status(self.up.directory / "run", name)
        return status["pid"] if status and read_process_start(status["pid"]) else None

    def list_pids(self) -> dict[str, int]:
        """Wait until all services run. The visit makes the console's waiting process hand over."""
        until(self._visit_console, what="the console")
        names = (*COPIES, "mqtt", "agent-well", "template")
        return {name: until(lambda name=name: self.find_pid(name), what=f"a running {name}") for name in names}

    def _visit_console(self) -> bool:
        try:
            return call(read_status(self.up.directory / "run", "console")["port"], "GET", "/").status == 200
        except ConnectionError:
            return False

    def switch(self, value: str) -> None:
        """The command is repeated, because the lake refuses it while a killed or suspended writer has the lease."""
        command = edgewater("controls", "set", "pump", value, "--dir", self.up.directory)
        until(lambda: run(command).returncode == 0, what=f"the verdict on {value}", poll_s=0.5)
        until(lambda: (self.folder / "pump.txt").read_text() == value, what=f"the pump to be {value}")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    site = Site(tmp_path_factory.mktemp("site"))
    with site.up.start().product:
        yield site


def test_services_are_copies_that_up_has_adopted_and_the_broker_and_agent_are_not(site: Site) -> None:
    pids = site.list_pids()

    assert {name for name, pid in pids.items() if name != "template" and is_copy(pid)} == set(COPIES)
    assert {psutil.Process(pid).ppid() for pid in pids.values()} == {site.up.product.pid}
    assert all(os.getsid(pid) == pid for pid in pids.values())
    assert psutil.Process(pids["bridge"]).cmdline()[4:6] == ["bridge", "run"]
    scores = {name: Path(f"/proc/{pids[name]}/oom_score_adj").read_text() for name in ("engine", "worker", "template")}
    assert scores["worker"] == scores["template"] != scores["engine"] == "500\n"


def test_saved_job_runs_in_a_new_copy(site: Site) -> None:
    before = site.list_pids()

    (site.folder / "stamps.py").write_text(FILES["stamps.py"] + 'job.sql("answer", "SELECT 42 AS n")\n')

    until(lambda: site.find_pid("worker-stamps") not in (None, before["worker-stamps"]), what="the job's new worker")
    after = site.list_pids()
    assert {name for name in before if after[name] != before[name]} == {"worker-stamps"}
    assert is_copy(after["worker-stamps"])


@pytest.mark.parametrize("name", ["engine", "worker", "console", "mapping", "template"])
def test_killed_and_then_suspended_process_stops_no_other_and_off_is_still_sent(site: Site, name: str) -> None:
    before = site.list_pids()
    lost = {name, "engine"} if name == "worker" else {name}

    site.switch("on")
    os.kill(before[name], signal.SIGKILL)
    site.switch("off")
    for other in lost:
        until(lambda other=other: not psutil.pid_exists(before[other]), what=f"the {other} to be reaped")

    restarted = site.list_pids()
    site.switch("on")
    os.kill(restarted[name], signal.SIGSTOP)
    try:
        site.switch("off")
    finally:
        os.kill(restarted[name], signal.SIGCONT)

    after = site.list_pids()
    assert {other for other in before if after[other] != before[other]} == lost
    assert all(is_copy(after[other]) for other in COPIES)
