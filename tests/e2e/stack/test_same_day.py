"""Ask a running project for the same local days through every interface, and compare each answer with `zoneinfo`.

An answer is the sum of the day's values. The nth reading has the value 1,000,000 + n, so the sum shows both how many
readings an interface counted and which.
"""

import json
import os
import pty
import signal
from contextlib import chdir, contextmanager
from datetime import UTC, date, datetime, time, timedelta
from zoneinfo import ZoneInfo

import psycopg
import pyarrow as pa
import pytest

import edgewater
from edgewater.errors import RejectError
from edgewater.status.status_file import read_status
from edgewater_server.console.users import set_password
from lake.tables.schema import DEAD_LETTERS
from tests.support import processes
from tests.support.forked import ForkedProcess, run
from tests.support.ports import free_port
from tests.support.services.http import call
from tests.support.services.postgres_port import PostgresPort
from tests.support.wait import DEADLINE_S, until

DAYS = [date(2025, 11, 2), date(2026, 3, 8)]
"""In Chicago, these have 25 and 23 hours."""
ONE_DAY = timedelta(days=1)
STEP = timedelta(minutes=15)
TIMES = [datetime.combine(day - ONE_DAY, time(), UTC) + n * STEP for day in DAYS for n in range(3 * ONE_DAY // STEP)]
VALUES = {ts: 1_000_000.0 + n for n, ts in enumerate(TIMES)}
DEVICES = ["meter", "for-transaction", "for-deletion", "for-script", "for-correction"]

SETTINGS = """
[project]
timezone = "{zone}"
jobs = ["days.py"]

[console]
postgres_port = {postgres_port}

[to.log]
file = "alarms.jsonl"
"""
RULE = """
[[alarms]]
name = "{day}"
sql = "{sql}"
to = "log"
"""
JOB = """
from edgewater import Job

job = Job("days")
job.sql("days", "SELECT device, ts::DATE AS day, sum(value) AS total FROM readings GROUP BY ALL", stored=True)
"""


def build_condition(day, device="meter"):
    """Name the day in both usual ways. If either means another day, readings are missing."""
    return f"device = '{device}' AND ts::DATE = '{day}' AND ts >= '{day}' AND ts < '{day + ONE_DAY}'"


def build_query(day):
    return f"SELECT device, sum(value) AS value FROM readings WHERE {build_condition(day)} GROUP BY device"


class Site:
    """A project in `zone` whose lake has VALUES for each of DEVICES, and a dead letter at each of their times."""

    def __init__(self, folder, zone):
        self.zone = ZoneInfo(zone)
        self.project = folder / "project"
        self.data = self.project / "edgewater-data"
        self.elsewhere = folder / "elsewhere"
        self.postgres = PostgresPort(free_port(), self.data / "console" / "authorities.pem")
        self.data.mkdir(parents=True)
        self.elsewhere.mkdir()

        rules = "".join(RULE.format(day=day, sql=build_query(day)) for day in DAYS)
        settings = SETTINGS.format(zone=zone, postgres_port=self.postgres.port)
        (self.project / "edgewater.toml").write_text(settings + rules)
        (self.project / "days.py").write_text(JOB)
        set_password(self.data, self.postgres.user, self.postgres.password, "look")

        rows = [{"ts": ts, "name": "energy", "value": value} for ts, value in VALUES.items()]
        letters = [{"payload": b"", "reason": str(value), "received_at": ts} for ts, value in VALUES.items()]
        with edgewater.open(self.data / "lake", create=True) as lake:
            lake.commit({"dead_letters": pa.Table.from_pylist(letters, DEAD_LETTERS)})
            with lake.transaction() as change:
                change.append("readings", [{**row, "device": device} for device in DEVICES for row in rows])

    @contextmanager
    def running(self):
        log = self.elsewhere / "up.log"
        log.touch()
        command = processes.edgewater("up", "--mqtt-port", "0", "--http-port", "0")
        up = ForkedProcess(command, environment=os.environ, directory=self.project, output=log)
        try:
            until(lambda: up.poll() is not None or "Ctrl-C ends" in log.read_text(), 2 * DEADLINE_S, "the start")
            assert up.poll() is None
            yield
            up.send_signal(signal.SIGINT)
            assert up.wait(DEADLINE_S) == 0
        finally:
            up.send_signal(signal.SIGKILL)
            print(log.read_text())

    @property
    def console_port(self):
        return until(lambda: (read_status(self.data / "run", "console") or {}).get("port"), what="the console")

    def run(self, *words):
        return run(processes.edgewater(*words), cwd=self.project, check=True).stdout

    def confirm(self, *words):
        """Run a command in a terminal, and answer its question with yes."""
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, b"yes\n")
            log = self.elsewhere / "confirmed.log"
            command = processes.edgewater(*words)
            process = ForkedProcess(command, environment=os.environ, directory=self.project, output=log, read=terminal)
            process.wait(DEADLINE_S)
            print(log.read_text())
        finally:
            os.close(keyboard)
            os.close(terminal)

    def sum_values(self, device):
        with edgewater.open(self.data) as lake:
            (row,) = lake.query("SELECT sum(value) AS total FROM readings WHERE device = ?", [device]).dicts()
        return row["total"]

    @contextmanager
    def measuring_loss(self, answers, interface, device):
        """Record by how much the block lowers the sum of a device's values."""
        before = self.sum_values(device)
        yield
        answers[interface] = before - self.sum_values(device)


def ask_readers(place, folder, location, day):
    """Ask `edgewater query` and `edgewater.open`, both started in `folder`."""
    options = ["--dir", location] if place != "in the project" else []
    command = processes.edgewater("query", build_query(day), "--format", "json", *options)
    answers = {f"edgewater query {place}": json.loads(run(command, cwd=folder, check=True).stdout)["value"]}

    with chdir(folder), edgewater.open(location) as lake:
        answers[f"query() {place}"] = lake.query(build_query(day)).arrow()["value"][0].as_py()
        answers[f"scan() {place}"] = scan_day(lake, day)
        rows = list(lake.query("SELECT ts, value FROM readings WHERE device = 'meter'").dicts())
        answers[f"dicts() {place}"] = sum(row["value"] for row in rows if row["ts"].date() == day)
    assert {row["ts"]: row["value"] for row in rows} == VALUES
    return answers


def scan_day(lake, day):
    try:
        rows = lake.table("readings").scan(device="meter", start=str(day), end=str(day + ONE_DAY))
    except RejectError as error:
        return f"the error {error!r}"
    return sum(rows.arrow()["value"].to_pylist())


def ask_services(site, day):
    answers = {}
    with psycopg.connect(site.postgres.uri, autocommit=True) as connection:
        answers["PostgreSQL"] = connection.execute(build_query(day)).fetchone()[1]

    login = {"name": site.postgres.user, "password": site.postgres.password}
    cookie = call(site.console_port, "POST", "/api/session", login).headers["set-cookie"].partition(";")[0]
    page = call(site.console_port, "POST", "/api/ask", {"sql": build_query(day)}, Cookie=cookie)
    answers["the console's SQL"] = float(page.json["rows"][0][1])

    alarm = until(lambda: find_alarm(site.project / "alarms.jsonl", str(day)), what=f"the alarm for {day}")
    answers["an alarm rule's SQL"] = float(alarm["value"])

    with edgewater.open(site.data) as lake:
        until(lambda: "days" in lake.query("SHOW TABLES").arrow()[0].to_pylist(), what="the job's table")
        (row,) = lake.query("SELECT total FROM days WHERE device = 'meter' AND day = ?", [day]).dicts()
    answers["a job's table"] = row["total"]
    return answers


def find_alarm(path, name):
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return next((alarm for alarm in map(json.loads, lines) if alarm["alarm"] == name), None)


def ask_transaction(site, day):
    answers = {}
    with (
        site.measuring_loss(answers, "a transaction's delete()", "for-transaction"),
        edgewater.open(site.data) as lake,
        lake.transaction() as change,
    ):
        answers["a transaction's query()"] = change.query(build_query(day)).arrow()["value"][0].as_py()
        change.delete("readings", where=build_condition(day, "for-transaction"))
    return answers


def ask_options(site, day):
    def sum_letters(since):
        lines = site.run("dead-letters", "list", "--since", str(since), "--limit", str(len(VALUES)), "--json")
        return sum(float(json.loads(line)["reason"]) for line in lines.splitlines())

    answers = {"dead-letters list --since": sum_letters(day) - sum_letters(day + ONE_DAY)}

    period = ["--from", str(day), "--to", str(day + ONE_DAY)]
    with site.measuring_loss(answers, "delete-readings", "for-deletion"):
        site.confirm("devices", "delete-readings", "for-deletion", *period)
    with site.measuring_loss(answers, "correct-readings", "for-correction"):
        site.confirm("devices", "correct-readings", "for-correction", "--name", "energy", "--scale", "-1", *period)
    answers["correct-readings"] /= 2  # A value that changes its sign is missing twice.

    script = ["devices", "delete-readings", "for-script", "--yes"]
    start, end = (datetime.combine(each, time(), site.zone).isoformat("T", "minutes") for each in (day, day + ONE_DAY))
    with site.measuring_loss(answers, "delete-readings --yes", "for-script"):
        refused = run(processes.edgewater(*script, *period), cwd=site.project)
        site.run(*script, "--from", start, "--to", end)
    if refused.returncode == 0 or start not in refused.stderr:
        answers["delete-readings --yes"] = f"no refusal that suggests {start}"
    return answers


@pytest.mark.parametrize(
    ("zone", "days"),
    [("America/Chicago", DAYS), pytest.param("Asia/Kolkata", DAYS[:1], marks=pytest.mark.extended)],
    ids=["Chicago", "Kolkata"],
)
def test_every_interface_gives_the_local_day_of_zoneinfo(tmp_path, monkeypatch, zone, days):
    site = Site(tmp_path, zone)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    monkeypatch.setenv("EDGEWATER_USER", site.postgres.user)
    monkeypatch.setenv("EDGEWATER_PASSWORD", site.postgres.password)
    monkeypatch.setenv("TZ", "Asia/Tokyo")  # The machine's zone must not matter.

    answers = {}
    with site.running():
        console_url = f"http://127.0.0.1:{site.console_port}"
        until(site.postgres.ca.exists, what="the console's certificate")
        for day in days:
            answers[day] = {
                **ask_readers("in the project", site.project, "edgewater-data", day),
                **ask_readers("remotely", site.elsewhere, console_url, day),
                **ask_services(site, day),
                **ask_transaction(site, day),
                **ask_options(site, day),
            }

    moved_lake = (site.data / "lake").rename(site.elsewhere / "lake")
    for day in days:
        answers[day] |= ask_readers("with only the folder", site.elsewhere, moved_lake, day)

    wrong_answers = []
    for day in days:
        expected = sum(value for ts, value in VALUES.items() if ts.astimezone(site.zone).date() == day)
        for interface, answer in answers[day].items():
            if answer != expected:
                wrong_answers.append(f"{day}, {interface}: {answer} instead of {expected}")
    assert not wrong_answers, "\n".join(wrong_answers)
