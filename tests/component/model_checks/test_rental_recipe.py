"""The job of docs/recipes/rentals.md must give each rental the hours that its machine ran during it."""

import io
import json
import runpy
import shlex
from datetime import UTC, datetime

import pyarrow.csv
import pytest
from starlette.testclient import TestClient

import lake
from edgewater_server.console.access.auth import Authenticator
from edgewater_server.console.app import ConsoleApp
from edgewater_server.console.monitoring.status_poller import StatusPoller
from edgewater_server.console.users import ConsoleUsers, set_password
from edgewater_server.serving import password_files
from lake.commits import open_commits
from lake.devices.registry import update_registry
from stream_jobs.engine.registration import register_job
from tests.component.edgewater_server.console.dashboards.test_routes import WORDS
from tests.component.edgewater_server.console.dashboards.test_sharing import get, share
from tests.support.data.registered_jobs import refresh
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

BLOCKS = blocks_of((ROOT / "docs/recipes/rentals.md").read_text("utf-8"))
RECIPE = {block.title: block.text for block in BLOCKS}
NOW_US = int(datetime(2026, 3, 9, tzinfo=UTC).timestamp()) * 1_000_000
SHIFTS = [(1, 9, 11), (2, 8, 16), (3, 8, 13), (4, 8, 11), (4, 12, 13), (4, 15, 17), (5, 7, 13), (7, 9, 10)]
"""The day of March, and the hours at which the engine started and stopped. Three of these runs were in the yard."""
HOURS = {
    ("rental-1041", 2): 8,
    ("rental-1041", 3): 5,
    ("rental-1041", 4): 3,
    ("rental-1042", 4): 2,
    ("rental-1042", 5): 6,
}


def simulate_meter(device):
    rows = []
    total = 100.0
    for day, first_hour, last_hour in SHIFTS:
        for hour in range(first_hour, last_hour + 1):
            ts = datetime(2026, 3, day, hour, tzinfo=UTC)
            rows.append({"device": device, "ts": ts, "name": "engine_hours", "value": total + hour - first_hour})
        total += last_hour - first_hour
    return rows


def change_lake(folder, rentals, readings=()):
    """Replace the rentals, append the readings, and refresh the job's table."""
    with lake.open(folder) as opened, opened.transaction() as change:
        change.overwrite("rentals", pyarrow.csv.read_csv(io.BytesIO(rentals.encode())))
        if readings:
            change.append("readings", readings)
    with open_commits(folder) as commits:
        refresh(commits, NOW_US)


def read_hours(folder):
    with lake.open(folder) as opened:
        return {(row["device"], row["ts"].day): row["hours"] for row in opened.table("rental_days").scan().dicts()}


@pytest.fixture
def folder(tmp_path):
    file = tmp_path / "rental_days.py"
    file.write_text(RECIPE[file.name])
    with open_commits(tmp_path / "lake", create=True) as commits:
        register_job(commits, runpy.run_path(str(file))["job"])
    change_lake(tmp_path / "lake", RECIPE["rentals.csv"], simulate_meter("digger-7") + simulate_meter("digger-8"))
    return tmp_path / "lake"


def test_rentals_get_only_their_own_hours_and_follow_an_early_return(folder):
    assert read_hours(folder) == pytest.approx(HOURS)

    change_lake(folder, RECIPE["rentals.csv"].replace("03-06T17:00", "03-05T10:30"))
    assert read_hours(folder) == pytest.approx(HOURS | {("rental-1042", 5): 3})


def test_late_reading_of_the_machine_updates_its_rental(folder):
    late = {"device": "digger-7", "ts": datetime(2026, 3, 5, 14, tzinfo=UTC), "name": "engine_hours", "value": 128.0}
    change_lake(folder, RECIPE["rentals.csv"], [late])
    assert read_hours(folder) == pytest.approx(HOURS | {("rental-1042", 5): 7})


def register_rentals(folder):
    """Give the rentals the values that the recipe's `devices set` commands have."""
    changes = {}
    for block in BLOCKS:
        for command, _ in block.commands():
            if command.startswith("edgewater devices set "):
                device, *pairs = shlex.split(command)[3:]
                changes[device] = dict(pair.split("=") for pair in pairs if pair != "--new")
    with open_commits(folder) as commits:
        update_registry(commits, changes, datetime(2026, 3, 1, tzinfo=UTC))


def test_each_customer_sees_and_downloads_only_their_own_rental(folder, monkeypatch):
    register_rentals(folder)
    monkeypatch.setattr(password_files, "_SCRYPT_MEMORY", {"n": 2, "r": 1})
    rentals = {"oak": "rental-1041", "elm": "rental-1042", "ash": None}
    set_password(folder.parent, "anna", WORDS)
    for customer in rentals:
        set_password(folder.parent, customer, WORDS, devices=f"site={customer}")
    app = ConsoleApp(StatusPoller(folder.parent)).app
    app.access = Authenticator(ConsoleUsers(folder.parent))
    march = {"from": datetime(2026, 3, 1, tzinfo=UTC).timestamp(), "to": NOW_US / 1e6}

    with TestClient(app, base_url="http://127.0.0.1:8088") as client:
        shared = share(client, **json.loads(RECIPE["dashboards/rentals.json"]))
        for customer, rental in rentals.items():
            answer = get(client, customer, "dashboard-data", id=shared, **march).raise_for_status()
            (panel,) = answer.json()["panels"]
            hours = {(row["device"], int(row["cells"][0][8:10])): float(row["cells"][1]) for row in panel["rows"]}
            assert hours == {key: value for key, value in HOURS.items() if key[0] == rental}

            texts = answer.text, get(client, customer, "download", dashboard=shared, **march).text
            ids = ("rental-1041", "rental-1042", "digger-7")
            for text in texts:
                assert [device for device in ids if device in text] == ([rental] if rental else [])
