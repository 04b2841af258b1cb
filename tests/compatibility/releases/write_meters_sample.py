"""Write the sample `meters`: a stopped project with a retained message, a correction, a declared meter and job panel.

`add_release.py` runs this with the release's code. The meter has sent twice its true count, which is corrected. It was
also replaced by one that began at 3 kWh, which only its declaration keeps from being billed.
"""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

from paho.mqtt.publish import single as publish

import lake
from tests.compatibility.releases.release_commands import edgewater, keep_only, running, wait_for_rows
from tests.compatibility.releases.write_customers_sample import DATA, UP

JOB = '''\
from edgewater import Job

job = Job("costs")
COSTS = """SELECT device, window_start AS ts, increase * 0.5 AS cost
    FROM counter_increase((FROM readings WHERE name = 'energy'), '1 day', restarts := 'never')"""
job.sql("costs", COSTS, stored=True)
'''
PANELS = [
    {"kind": "total", "reading": "energy"},
    {"kind": "total", "reading": "cost", "stream": "costs", "adds_up": True},
]
FILES = {
    "edgewater.toml": '[project]\njobs = ["costs.py"]\n',
    "costs.py": JOB,
    "dashboards/costs.json": json.dumps({"version": 6, "name": "Costs", "range": "last_month", "panels": PANELS}),
}
DAY = datetime(2025, 1, 14, tzinfo=UTC)
TRUE_COUNTS = (5000.0, 5010.0, 5020.0, 3.0, 13.0, 23.0)
PERIOD = ("--from", "2025-01-14T00:00Z", "--to", "2025-01-15T00:00Z")
CORRECTION = ("devices", "correct-readings", "meter-1", "--name", "energy", "--scale", "0.5", *PERIOD, "--yes")
COSTS = "SELECT device, round(cost, 6) FROM costs"
RETAINED_TOPIC = "heating/setpoint"
RETAINED_PAYLOAD = b"21.5"


def append_count(hour: int, count: float) -> None:
    row = {"ts": DAY + timedelta(hours=hour), "device": "meter-1", "name": "energy", "value": count}
    with lake.open(DATA / "lake", create=True) as opened, opened.transaction() as change:
        change.append("readings", [row])


def read_mqtt_port() -> int:
    return json.loads((DATA / "ports.json").read_bytes())["mqtt"]


def main() -> None:
    Path("dashboards").mkdir()
    for name, text in FILES.items():
        Path(name).write_text(text)

    for hour, count in enumerate(TRUE_COUNTS, start=1):
        append_count(hour, 2 * count)
    edgewater("devices", "set", "*", "energy.kind=counter", "energy.restarts=never")
    edgewater(*CORRECTION)

    with running(*UP, ready="Ctrl-C ends"):
        wait_for_rows(COSTS, [["meter-1", 20.0]])
        edgewater("dashboards", "import")
        publish(RETAINED_TOPIC, RETAINED_PAYLOAD, qos=1, retain=True, hostname="127.0.0.1", port=read_mqtt_port())

    # The other files of that folder describe only the machine.
    retained = DATA / "run" / "mqtt.retained"
    content = retained.read_bytes()
    keep_only("edgewater.toml", "costs.py", "dashboards", "lake", "log")
    retained.parent.mkdir()
    retained.write_bytes(content)


if __name__ == "__main__":
    main()
