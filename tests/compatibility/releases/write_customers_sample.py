"""Write the sample `customers`: a killed project with a journal, a stored step, a zone, kinds and a limited viewer.

`add_release.py` runs this with the release's code. Two meters have a history around midnight in Berlin. The mapping is
then paused, so that a third meter's messages are acknowledged by the broker and exist only in its journal.
"""

import json
from datetime import UTC, datetime
from pathlib import Path

import psutil
from paho.mqtt.publish import multiple as publish

import lake
from tests.compatibility.releases.release_commands import edgewater, keep_only, kill_stack, running, wait_for_rows

SETTINGS = """\
[project]
timezone = "Europe/Berlin"
jobs = ["costs.py"]

[[mappings]]
name = "meters"
topic = "meters/+"
device = "{1}"
"""
JOB = '''\
import os

from edgewater import Job

job = Job("costs")
DAYS = "SELECT device, ts::DATE AS day, max(value) AS total FROM readings GROUP BY ALL"
job.sql("daily_totals", DAYS, stored=True)


@job.step(stream="readings", table="prices", stored=True)
def price(rows):
    """Record who computed each result, which shows whether a later release computes it again."""
    author = os.environ.get("SAMPLE_AUTHOR", "later")
    return [{"ts": row["ts"], "device": row["device"], "author": author} for row in rows.to_pylist()]
'''
DASHBOARD = {"version": 5, "name": "Energy", "shared": True, "panels": [{"kind": "total", "reading": "energy"}]}
FILES = {"edgewater.toml": SETTINGS, "costs.py": JOB, "dashboards/energy.json": json.dumps(DASHBOARD)}
HISTORY = [
    {"ts": datetime(2025, 1, 14, hour, 30, tzinfo=UTC), "device": device, "name": "energy", "value": total}
    for device, hour, total in (("oak-1", 22, 100.0), ("oak-1", 23, 104.0), ("elm-1", 22, 700.0), ("elm-1", 23, 709.0))
]
JOURNALED_TOTALS = (1.0, 2.0, 3.0)
PASSWORD = "the password of oak"  # noqa: S105 - of a sample

DAILY_TOTALS = "SELECT device, day::VARCHAR, total FROM daily_totals ORDER BY ALL"
HISTORY_BY_DAY = [
    ["elm-1", "2025-01-14", 700.0],
    ["elm-1", "2025-01-15", 709.0],
    ["oak-1", "2025-01-14", 100.0],
    ["oak-1", "2025-01-15", 104.0],
]
PRICES = "SELECT device, author, count(*) FROM prices GROUP BY ALL ORDER BY ALL"
HISTORY_PRICES = [["elm-1", "release", 2], ["oak-1", "release", 2]]
DATA = Path("edgewater-data")
UP = ("up", "--mqtt-port", "0", "--http-port", "0")


def write_project() -> None:
    Path("dashboards").mkdir()
    for name, text in FILES.items():
        Path(name).write_text(text)

    with lake.open(DATA / "lake", create=True) as opened, opened.transaction() as change:
        change.append("readings", HISTORY)

    edgewater("devices", "set", "oak-1", "site=oak")
    edgewater("devices", "set", "elm-1", "site=elm")
    edgewater("devices", "set", "*", "energy.kind=counter", "energy.unit=kWh")
    edgewater("dashboards", "import")
    edgewater("console", "password", "oak", "--devices", "site=oak", input=f"{PASSWORD}\n")


def publish_to_paused_mapping(up_pid: int) -> None:
    (mapping,) = (child for child in psutil.Process(up_pid).children() if "mapping" in child.cmdline())
    mapping.suspend()

    port = json.loads((DATA / "ports.json").read_bytes())["mqtt"]
    messages = [("meters/ash-1", json.dumps({"energy": total}), 1, False) for total in JOURNALED_TOTALS]
    publish(messages, hostname="127.0.0.1", port=port)


def main() -> None:
    write_project()
    with running(*UP, ready="Ctrl-C ends", SAMPLE_AUTHOR="release") as up:
        wait_for_rows(DAILY_TOTALS, HISTORY_BY_DAY)
        wait_for_rows(PRICES, HISTORY_PRICES)
        publish_to_paused_mapping(up.pid)
        kill_stack(up)
    users = [path.name for path in DATA.glob("console-*users*")]
    keep_only("edgewater.toml", "costs.py", "dashboards", "lake", "log", "mqtt-journal", *users)


if __name__ == "__main__":
    main()
