"""Run a typical site's project under `edgewater up`, check its results, and measure how late they are."""

import contextlib
import json
import os
import re
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import lake
from benchmarks.support.memory_limit import MemoryGroup
from benchmarks.support.site_load import Browser, Sensors, repeat_in_background
from edgewater.status.status_file import read_status
from edgewater_server.status.reader import read_status_files
from tests.support.services.template import find_template
from tests.support.wait import DEADLINE_S, until

THIS_CODE = "this code"
UNSYNCED = "without syncs"
_SETTINGS = """
[project]
files = ["means.py", "fahrenheit.py", "counted.py"]

[[mappings]]
name = "sensors"
topic = "sensors/+"
device = "{1}"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "log"

[[alarms]]
name = "offline"
silent = "30m"
to = "log"

[to.log]
file = "alarms.jsonl"
"""
_JOBS = {
    "means": """
job.sql("means", '''SELECT device, time_bucket(INTERVAL 1 MINUTE, ts) AS start, avg(value) AS mean, count(*) AS n
                    FROM readings GROUP BY ALL''', stored=True)
""",
    "fahrenheit": """
import pyarrow.compute as pc

@job.step(stream="readings", table="fahrenheit")
def convert(rows):
    return rows.select(["device", "ts"]).append_column("degrees", pc.add(pc.multiply(rows["value"], 1.8), 32))
""",
    "counted": """
@job.step(stream="readings", table="counted", key="device", state={"n": 0})
def count(row, state):
    state["n"] += 1
    return {"n": state["n"], "value": row["value"]}
""",
}
_COUNTED_WITHOUT_HISTORY = _JOBS["counted"].replace('"readings"', '"fahrenheit"').replace('["value"]', '["degrees"]')
"""The step would take ten minutes for a year of `readings`. The stateless step's table has only the new rows."""
_PANELS = [
    {"kind": "chart", "readings": ["temperature"]},
    {"kind": "value", "reading": "temperature"},
    {"kind": "alarms"},
]
_MESSAGE_COUNTS = (
    "SELECT count(*) FROM readings",
    "SELECT sum(n) FROM means",
    "SELECT count(*) FROM fahrenheit",
    "SELECT count(*) FROM counted",
    "SELECT sum(last) FROM (SELECT max(n) AS last FROM counted GROUP BY device)",
)
_SUMS_OF_TENTHS = (
    "SELECT sum(round(value * 10)) FROM readings",
    "SELECT round(sum(degrees - 32) / 0.18) FROM fahrenheit",
)
_PROBE_POLL_S = 0.1
_PROBE_INTERVAL_S = 1.618
"""This is no multiple of the services' intervals, so the probes meet them in every phase."""


@dataclass(frozen=True, slots=True)
class Project:
    """A project's folder, and the interpreter, packages and memory limit with which it runs."""

    folder: Path
    python: str
    source: Path
    group: MemoryGroup | None = None
    skips_syncs: bool = False

    @property
    def data(self) -> Path:
        """The data directory."""
        return self.folder / "edgewater-data"

    def _start(self, *arguments: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
        command = [self.python, "-P", "-m", "edgewater.cli.main", *arguments]
        if self.group:
            command = self.group.wrap(command)

        environment = {**os.environ, "PYTHONPATH": str(self.source)}
        if self.skips_syncs:
            environment["EDGEWATER_MQTT__SYNC_BEFORE_ACK"] = "false"
        return subprocess.Popen(command, cwd=self.folder, env=environment, stdout=stdout)

    def run(self, *arguments: str) -> str:
        """Run an `edgewater` command, which must succeed, and return its output."""
        process = self._start(*arguments, stdout=subprocess.PIPE)
        output, _ = process.communicate()
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, ["edgewater", *arguments])
        return output.decode()

    @contextlib.contextmanager
    def up(self, *options: str) -> Iterator[int]:
        """Run `edgewater up`, and provide its process id once it has started."""
        process = self._start("up", "--mqtt-port", "0", *options)

        def is_running() -> bool:
            assert process.poll() is None, f"`edgewater up` ended with status {process.returncode}"
            return (read_status(self.data / "run", "up") or {}).get("state") == "running"

        try:
            until(is_running, 3 * DEADLINE_S, "the start")
            yield process.pid
        finally:
            process.terminate()
            process.wait()

    def count_restarts(self) -> dict[str, int]:
        """Return how often `up` has restarted each service."""
        status = read_status(self.data / "run", "up") or {}
        return {service["name"]: service["restarts"] for service in status["services"]}

    def name_processes(self) -> dict[int, str]:
        """Return the shortest name under which each process reports its status. The template has no status."""
        statuses, _ = read_status_files(self.data)
        names = {statuses[name].pid: name for name in sorted(statuses, key=len, reverse=True)}
        template = find_template(statuses["up"].pid)
        return names if template is None else names | {template: "template"}


def write_site_files(folder: Path, *, has_history: bool) -> None:
    """Write the settings, the jobs and the dashboard of an `EdgewaterSite`."""
    (folder / "edgewater.toml").write_text(_SETTINGS)
    jobs = _JOBS | {"counted": _COUNTED_WITHOUT_HISTORY} if has_history else _JOBS
    for name, text in jobs.items():
        (folder / f"{name}.py").write_text(f"from edgewater import Job\n\njob = Job({name!r})\n{text}")

    (folder / "dashboards").mkdir(exist_ok=True)
    (folder / "dashboards" / "site.json").write_text(json.dumps({"version": 1, "name": "Site", "panels": _PANELS}))


class EdgewaterSite:
    """A mapping, a stored query, a stateless step, a step with `key=`, two alarm rules and a dashboard.

    If the project has a lake already, its stored query must have processed all of it.
    """

    def __init__(self, project: Project, cleanup: contextlib.ExitStack) -> None:
        self._project = project
        self._earlier_totals = _query_totals(project.data / "lake")
        write_site_files(project.folder, has_history=bool(self._earlier_totals))
        self.pids = [cleanup.enter_context(project.up())]
        project.run("dashboards", "import")

        statuses, _ = read_status_files(project.data)
        self.console_port = statuses["console"].port
        self._browser = Browser(self.console_port)
        self._sensors = cleanup.enter_context(contextlib.closing(Sensors(statuses["mqtt"].port)))
        self._hot_devices: list[str] = []

    def name_processes(self) -> dict[int, str]:
        """Return the services' names by process id."""
        return self._project.name_processes()

    @property
    def sent(self) -> int:
        """The number of messages that the sensors have sent."""
        return self._sensors.sent

    @contextlib.contextmanager
    def use(self) -> Iterator[None]:
        """Send the sensors' messages, and keep the dashboard open."""
        with (
            repeat_in_background(self._sensors.send_next),
            repeat_in_background(self._browser.poll_overview),
            repeat_in_background(self._browser.poll_panels),
        ):
            yield

    def measure_delays(self, probes: int) -> dict[str, float]:
        """Return the mean seconds until each table has a steady sensor's value, and until an alarm is sent."""
        tables = ("readings", "fahrenheit", "counted")
        with lake.open(self._project.data / "lake") as opened:
            until(lambda: set(tables) <= set(opened.snapshot().tables), 4 * DEADLINE_S, "the jobs' tables")
            devices = [f"probe-{number}" for number in range(probes)]
            self._introduce(opened, tables, devices)
            delays = self._probe(lambda table: _list_probes(opened, table, 2), tables, devices, 200, _PROBE_INTERVAL_S)

        # Workers write a value at once if it raises an alarm, so these must not hurry the other probes.
        delays["alarm"] = self.measure_alarm_delays(probes)
        return {place: statistics.mean(seconds) for place, seconds in delays.items()}

    def _introduce(self, opened: lake.Lake, tables: tuple[str, ...], devices: list[str]) -> None:
        """Send each device's first value, which workers write at once because it might raise an alarm."""
        for device in devices:
            self._sensors.publish(device, 200)

        def have_all_arrived() -> bool:
            return all(len(_list_probes(opened, table, 1)) == len(devices) for table in tables)

        until(have_all_arrived, 4 * DEADLINE_S, "the probes' first values")

    def measure_alarm_delays(self, probes: int, interval_s: float = _PROBE_INTERVAL_S) -> list[float]:
        """Publish a value that is too hot every `interval_s`, and return the seconds until each alarm was sent."""
        self._hot_devices = [f"hot-{number}" for number in range(probes)]

        def list_alarmed(_: str) -> list[str]:
            return re.findall(r"hot-\d+", "\n".join(self._read_alarms()))

        return self._probe(list_alarmed, ("alarm",), self._hot_devices, 900, interval_s)["alarm"]

    def _probe(
        self,
        list_arrived: Callable[[str], list[str]],
        places: tuple[str, ...],
        devices: list[str],
        tenths: int,
        interval_s: float,
    ) -> dict[str, list[float]]:
        sent_s: dict[str, float] = {}
        delays: dict[str, dict[str, float]] = {place: {} for place in places}

        def send_next() -> float:
            if len(sent_s) < len(devices):
                device = devices[len(sent_s)]
                sent_s[device] = time.monotonic()
                self._sensors.publish(device, tenths)
            return interval_s

        def has_all_arrived() -> bool:
            for place, by_device in delays.items():
                now_s = time.monotonic()
                for device in list_arrived(place):
                    by_device.setdefault(device, now_s - sent_s[device])
            return all(len(by_device) == len(devices) for by_device in delays.values())

        # The growing pauses of `until` would count as delays.
        deadline_s = time.monotonic() + len(devices) * interval_s + 4 * DEADLINE_S
        with repeat_in_background(send_next):
            while not has_all_arrived():
                assert time.monotonic() < deadline_s, f"only these probes have arrived: {delays}"
                time.sleep(_PROBE_POLL_S)
        return {place: list(by_device.values()) for place, by_device in delays.items()}

    def _read_alarms(self) -> list[str]:
        path = self._project.folder / "alarms.jsonl"
        lines = path.read_text().splitlines() if path.exists() else []
        # Probes and the history's meters send nothing more, and so are rightly reported as offline in the end.
        return [line for line in lines if "offline" not in line or not re.search(r"(hot|probe|meter)-\d", line)]

    def check(self) -> None:
        """Raise AssertionError unless each table, the alarms and the dashboard agree with what was sent."""
        expected = dict.fromkeys(_MESSAGE_COUNTS, self._sensors.sent)
        expected |= dict.fromkeys(_SUMS_OF_TENTHS, self._sensors.sum_of_tenths)
        with lake.open(self._project.data / "lake") as opened:
            for sql, value in expected.items():
                _wait_for_value(opened, sql, self._earlier_totals.get(sql, 0) + value)

        alarms = self._read_alarms()
        if self._earlier_totals:  # The rooms were silent between the end of the history and the start.
            alarms = [line for line in alarms if "offline" not in line]
        assert len(alarms) == len(self._hot_devices), f"{self._hot_devices} caused these alarms: {alarms}"
        assert self._browser.answered_panels, "the dashboard got no answer"
        assert not self._browser.errors, f"the dashboard showed errors: {self._browser.errors}"


def _list_probes(opened: lake.Lake, table: str, rows: int) -> list[str]:
    """Return the probing devices that have at least `rows` rows in the table."""
    sql = f"SELECT device FROM {table} WHERE device LIKE 'probe-%' GROUP BY device HAVING count(*) >= {rows}"  # noqa: S608 - constants
    return opened.query(sql).arrow()["device"].to_pylist()


def _query_totals(lake_folder: Path) -> dict[str, int]:
    """Return what the checks' queries give for a lake's history, which the steps never see."""
    if not lake_folder.exists():
        return {}
    with lake.open(lake_folder) as opened:
        queries = [sql for sql in (*_MESSAGE_COUNTS, *_SUMS_OF_TENTHS) if re.search("readings|means", sql)]
        return {sql: opened.query(sql).arrow()[0][0].as_py() for sql in queries}


def _wait_for_value(opened: lake.Lake, sql: str, value: int) -> None:
    until(lambda: opened.query(sql).arrow()[0][0].as_py() == value, 4 * DEADLINE_S, f"`{sql}` to give {value}")
