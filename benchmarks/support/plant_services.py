"""Measure a plant's services under `edgewater up`, and check their results against the history."""

import contextlib
import json
import math
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

import numpy as np

import lake
from benchmarks.support.history import DAY_S, Sensor
from benchmarks.support.measure import TreeMeter
from benchmarks.support.plant_commands import compute_use_kwh, repeat_command
from benchmarks.support.plant_site import LATE_DEVICE, LATE_S, Measurements, PlantSite, check, run_command
from benchmarks.support.site_load import request
from edgewater_server.status.reader import read_status_files
from lake.commits import Commits, open_commits
from lake.refresh.stored_tables import INTERVAL_S
from stream_jobs.engine.table_status import describe_tables
from tests.support.services.mqtt_wire import Message, WireClient
from tests.support.wait import DEADLINE_S, until

LIVE_S = int(INTERVAL_S)
"""In this time, each stored table is refreshed once."""

_MQTT_3_1_1 = 4
_PATIENCE_S = 20 * DEADLINE_S
_RULE = """
[[alarms]]
name = "warm"
to = "log"
sql = '''SELECT device, max(mean) AS value FROM means
    WHERE name = 'temperature' AND start >= current_date - 1 GROUP BY ALL HAVING max(mean) > 24'''

[to.log]
file = "alarms.jsonl"
"""
_DASHBOARDS = {
    "measurements and states": [
        {"kind": "chart", "readings": ["temperature"]},
        {"kind": "value", "reading": "temperature"},
        {"kind": "state", "reading": "state"},
    ],
    "counters": [{"kind": "chart", "readings": ["energy"]}, {"kind": "total", "reading": "energy"}],
}


def _wait_until(condition: Callable[[], object], what: str) -> None:
    """Poll only once a second, because the conditions read the lake on the machine that is measured."""

    def poll() -> object:
        return condition() or time.sleep(1)

    until(poll, _PATIENCE_S, what)


class _Plant:
    """Publishes the sensors' readings, and knows how many rows the jobs' tables must have."""

    def __init__(self, site: PlantSite, cleanup: contextlib.ExitStack) -> None:
        self._site = site
        self._commits: Commits = cleanup.enter_context(open_commits(site.project.data / "lake"))
        self._numbers = site.history.count_rows()
        self._texts = site.history.count_rows(is_text=True)

        statuses, _ = read_status_files(site.project.data)
        self._client = cleanup.enter_context(contextlib.closing(WireClient(statuses["mqtt"].port, _MQTT_3_1_1)))
        self._client.connect("plant")

    def publish(self, sensor: Sensor, times_s: Iterable[float]) -> None:
        """Send one message for each time."""
        times = np.array(times_s, np.float64)
        for at_s, value in zip(times.tolist(), sensor.measure(times).tolist(), strict=True):
            payload = json.dumps({"at": round(at_s * 1000), sensor.name: value}).encode()
            self._client.publish(Message(f"sensors/{sensor.device}", payload, qos=1))

        if sensor.is_text:
            self._texts += len(times)
        else:
            self._numbers += len(times)

    def publish_current_values(self) -> None:
        """Send one message of each sensor that is online."""
        for sensor in self._site.history.sensors:
            if sensor.device != LATE_DEVICE:
                self.publish(sensor, [time.time()])

    def wait_for_steps(self) -> None:
        """Wait until both steps have a result for each row."""
        _wait_until(lambda: self._read("counted", "SELECT count(*) FROM counted") == self._texts, "the `key=` step")
        _wait_until(lambda: self._read("scores", "SELECT sum(n) FROM scores") == self._numbers, "the stored step")

    def wait_for_stored_tables(self) -> None:
        """Wait until no table is behind the committed rows."""

        def is_up_to_date() -> bool:
            statuses = [table.status for table in describe_tables(self._commits.snapshot())]
            assert not any(status.problem for status in statuses), statuses
            return bool(statuses) and not any(status.is_behind for status in statuses)

        _wait_until(is_up_to_date, "the stored tables")

    def wait_for_late_parts(self) -> None:
        """Wait until the stored rows of `hourly_parts` have the late week."""
        sql = f"SELECT sum(counted_h) FROM hourly_parts WHERE device = '{LATE_DEVICE}'"  # noqa: S608 - a constant
        hours = self._site.history.days * 24
        _wait_until(lambda: math.isclose(self._read("hourly_parts", sql), hours, abs_tol=0.2), "the late parts")

    def _read(self, table: str, sql: str) -> Any:
        snapshot = self._commits.snapshot(merged=False)
        return snapshot.query(sql).arrow()[0][0].as_py() if table in snapshot.tables else None


def measure_backfill(site: PlantSite) -> Measurements:
    """Run maintenance and the jobs for the first time."""
    _, cost = run_command(site.project, "lake", "maintain", "--once")
    yield "first maintenance", cost

    run_command(site.project, "devices", "set", "*", "energy.kind=counter", "state.kind=state")
    run_command(site.project, "devices", "set", "*", "energy.restarts=never")
    with site.project.up() as pid, contextlib.ExitStack() as cleanup:
        plant = _Plant(site, cleanup)
        plant.wait_for_stored_tables()
        plant.wait_for_steps()
        cost = TreeMeter(pid).read()

    history = site.history
    with lake.open(site.project.data / "lake") as opened:
        (quarters,) = opened.query("SELECT count(*) FROM meter_totals").arrow()[0].to_pylist()
    meters = len(site.list_devices("energy"))
    check("meter_totals", quarters / meters, history.days * DAY_S / 900, tolerance=1)
    yield "first backfill", cost


def measure_services(site: PlantSite, live_s: int) -> Measurements:
    """Start the site, send live rows, ask for the status, and let a device deliver its last week."""
    with site.project.up() as pid, contextlib.ExitStack() as cleanup:
        meter = TreeMeter(pid)
        plant = _Plant(site, cleanup)
        plant.publish_current_values()
        plant.wait_for_steps()
        yield "start of `up`, until the steps have new results", meter.read()

        meter.restart()
        for _ in range(live_s // 5):
            plant.publish_current_values()
            time.sleep(5)
        plant.wait_for_steps()
        yield f"live jobs, {live_s} s", meter.read()

        lines, cost = repeat_command(site.project, "status", "--json")
        assert "hourly_parts" in "".join(lines), f"the status lacks the jobs' tables: {lines}"
        yield "`status`", cost

        meter.restart()
        week = site.history.end_s - LATE_S, site.history.end_s
        for sensor in site.history.sensors:
            if sensor.device == LATE_DEVICE:
                messages = replace(sensor, offline_from_s=math.inf).list_messages(week)
                plant.publish(sensor, messages * sensor.interval_s)
        plant.wait_for_steps()
        plant.wait_for_late_parts()
        yield "a device delivers a week late", meter.read()


def _find_service(site: PlantSite, name: str) -> Any:
    statuses, _ = read_status_files(site.project.data)
    return statuses[name]


def measure_rule(site: PlantSite) -> Measurements:
    """Measure the alarm service from its start until an SQL rule over the view of `init` has raised its alarms."""
    folder = site.project.folder
    with (folder / "edgewater.toml").open("a") as settings:
        settings.write(_RULE)
    log = folder / "alarms.jsonl"
    rooms = site.list_devices("temperature")

    with site.project.up():
        _wait_until(lambda: log.exists() and all(room in log.read_text() for room in rooms), "each room's alarm")
        yield "the alarm service, until an SQL rule has run", TreeMeter(_find_service(site, "alarms").pid).read()


def measure_dashboards(site: PlantSite) -> Measurements:
    """Measure the console while it answers for the history's last day, first and then for an hour earlier."""
    folder = site.project.folder / "dashboards"
    folder.mkdir()
    for number, (name, panels) in enumerate(_DASHBOARDS.items()):
        (folder / f"{number}.json").write_text(json.dumps({"version": 4, "name": name, "panels": panels}))
    run_command(site.project, "dashboards", "import")

    with site.project.up():
        console = _find_service(site, "console")
        meter = TreeMeter(console.pid)
        ids = {item["name"]: item["id"] for item in request(console.port, "/api/dashboards")["dashboards"]}
        for name in _DASHBOARDS:
            for hours, turn in enumerate(("first", "next"), start=1):
                end_s = (site.history.end_s // 3600 - hours) * 3600
                meter.restart()
                answer = request(console.port, f"/api/dashboard-data?id={ids[name]}&from={end_s - DAY_S}&to={end_s}")
                cost = meter.read()
                _check_panels(site, answer)
                yield f"a day's dashboard of {name}, {turn}", cost


def _check_panels(site: PlantSite, answer: Any) -> None:
    period = answer["from"], answer["to"]
    rooms = [sensor for sensor in site.history.sensors if sensor.name == "temperature"]
    for panel in answer["panels"]:
        assert panel.get("lines") or panel.get("counters") or panel.get("values"), f"a panel has no data: {panel}"
        if panel.get("lines"):
            count = sum(sum(line["count"]) for line in panel["lines"])
            check("the chart's readings", count, sum(len(room.list_messages(period)) for room in rooms))
        if panel["kind"] == "total":
            kwh = sum(value["use"]["total"] for value in panel["values"])
            check("the meters' total", kwh, compute_use_kwh(site, period), tolerance=0.05)
