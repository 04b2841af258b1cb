"""What the site's owner has written: settings, jobs, the registry, users and dashboards."""

from datetime import date
from pathlib import Path

from tests.support.old_site.truth import (
    BOILER,
    DAY,
    GATEWAY,
    HOUR,
    INVERTER,
    METERS,
    PRESS,
    ROOM,
    TOO_COLD,
    TOO_HOT,
    YIELDS,
    ZONE,
)
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

RETENTION = {"readings": 30 * DAY, "readings_1m": 120 * DAY, "readings_1h": 3650 * DAY}
GRACE = 6 * HOUR
"""How long the final table `invoices` waits for the rows of a day."""
ALARM_FILE, INVOICE_FILE, SPIKE_FILE = "alarms.jsonl", "invoices.jsonl", "spikes.jsonl"

PASSWORD = "plum kettle north"  # noqa: S105 - for tests
EDITOR, VIEWER = "anna", "victor"
CUSTOMERS = {"oak": (BOILER, INVERTER, METERS[0]), "elm": (METERS[1], ROOM)}
"""The devices of each limited viewer, whose name is that of their site."""

REGISTRY = {
    "*": {
        "energy.kind": "counter",
        "energy.restarts": "never",
        "energy.unit": "kWh",
        "parts.kind": "counter",
        "rejects.kind": "counter",
        "state.kind": "state",
        "temperature.unit": "°C",
    },
    GATEWAY: {"name": "Gateway", "site": "works", "label.link": "cellular"},
    METERS[0]: {"name": "Heat pump", "site": "oak"},
    METERS[1]: {"name": "Heat pump", "site": "elm"},
    INVERTER: {
        "site": "oak",
        **{f"{name}.kind": "counter" for name in YIELDS},
        **{f"{name}.restarts": restarts for name, restarts in YIELDS.items()},
    },
    BOILER: {"name": "Hall 2", "site": "oak", "label.kind": "gas", "temperature.high": f"{TOO_HOT:g}"},
    PRESS: {"site": "works"},
    ROOM: {"site": "elm"},
}

DASHBOARDS = [
    {
        "version": 5,
        "name": "Energy",
        "shared": True,
        "panels": [
            {"kind": "total", "reading": "energy"},
            {"kind": "chart", "readings": ["energy"], "every": "day"},
            {"kind": "chart", "readings": ["temperature"]},
            {"kind": "value", "reading": "temperature"},
            {"kind": "alarms"},
        ],
    },
    {
        "version": 5,
        "name": "Works",
        "panels": [
            {"kind": "state", "reading": "state"},
            {"kind": "total", "reading": "parts"},
            {"kind": "sql", "sql": "FROM daily_temperatures WHERE day >= $from AND day < $to ORDER BY ALL"},
        ],
    },
    {
        "version": 5,
        "name": "Solar",
        "shared": True,
        "panels": [
            {"kind": "chart", "readings": [*YIELDS], "every": "day"},
            *({"kind": "total", "reading": name} for name in YIELDS),
        ],
    },
]

_GUIDE_JOBS = {"energy.py": "recipes/shifts.md", "machines.py": "recipes/shifts.md"}
JOB_FILES = (*_GUIDE_JOBS, "heat.py", "billing.py", "watch.py")

SETTINGS = f"""\
[project]
timezone = "{ZONE.key}"
jobs = {[*JOB_FILES]}

[worker]
retention = "{",".join(f"{table}={age.days}d" for table, age in RETENTION.items())}"

[[mappings]]
name = "rooms"
topic = "rooms/+/state"
device = "room-{{1}}"
time = "at"

[[alarms]]
name = "too hot"
reading = "temperature"
above = {TOO_HOT:g}
to = ["log", "customer-*"]

[[alarms]]
name = "too cold"
reading = "temperature"
site = "elm"
below = {TOO_COLD:g}
to = "log"

[[alarms]]
name = "no data from oak"
site = "oak"
silent = "1d"
to = "log"

[[results]]
table = "invoices"
to = "erp"

[[results]]
table = "spikes"
to = "service"

[to.log]
file = "{ALARM_FILE}"

[to.customer-oak]
file = "oak.jsonl"
site = "oak"

[to.customer-elm]
file = "elm.jsonl"
site = "elm"

[to.erp]
file = "{INVOICE_FILE}"

[to.service]
file = "{SPIKE_FILE}"
"""

_HEAT = '''\
from edgewater import Job

job = Job("heat")

MEANS = """
    SELECT device, name, time_bucket(INTERVAL '15 min', ts) AS ts, avg(value) AS mean
    FROM readings GROUP BY ALL
"""
job.sql("heat_means", MEANS)

DAYS = """
    SELECT device, ts::DATE AS day, count(*) AS count, sum(value) AS sum, min(value) AS min, max(value) AS max
    FROM readings WHERE name = 'temperature' GROUP BY ALL
"""
job.sql("daily_temperatures", DAYS, stored=True)
'''

_BILLING = f'''\
from edgewater import Job

job = Job("billing")

INVOICES = """
    SELECT device, time_bucket(INTERVAL 1 DAY, ts) AS day, count(*) AS count, max(value) AS total
    FROM readings WHERE name = 'energy' GROUP BY ALL
"""
job.sql("invoices", INVOICES, final="{GRACE.seconds // 3600} hours")
'''

_WATCH = f"""\
import pyarrow.compute as pc

from edgewater import Job

job = Job("watch")


@job.step(stream="readings", table="spikes")
def find_spikes(rows):
    is_spike = pc.and_(pc.equal(rows["name"], "temperature"), pc.greater(rows["value"], {TOO_HOT}))
    return rows.filter(is_spike).select(["ts", "device", "value"])


@job.step(stream="readings", table="fahrenheit", stored=True)
def convert(rows):
    rows = rows.filter(pc.equal(rows["name"], "temperature"))
    return rows.select(["ts", "device"]).append_column("degrees", pc.add(pc.multiply(rows["value"], 1.8), 32.0))


@job.step(stream="readings", table="overheated", key=("device", "name"), state={{"is_hot": False, "times": 0}})
def count_overheating(row, state):
    was_hot = state["is_hot"]
    state["is_hot"] = row["name"] == "temperature" and row["value"] > {TOO_HOT}
    if state["is_hot"] and not was_hot:
        state["times"] += 1
        return {{"times": state["times"]}}
"""


def read_guide_file(page: str, title: str) -> str:
    """Return the file that a page of the manual tells its reader to save as `title`."""
    blocks = blocks_of((ROOT / "docs" / page).read_text("utf-8"))
    return next(block.text for block in blocks if block.title == title)


def write_project(folder: Path, tariff_day: date) -> None:
    files = {"edgewater.toml": SETTINGS, "heat.py": _HEAT, "billing.py": _BILLING, "watch.py": _WATCH}
    files |= {title: read_guide_file(page, title) for title, page in _GUIDE_JOBS.items()}
    files["energy.py"] = files["energy.py"].replace("2026-03-30", str(tariff_day))
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(text, "utf-8")
