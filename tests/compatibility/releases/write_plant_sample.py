"""Write the sample `plant`: the folder of a stack that ran on two days and was then killed.

`add_release.py` runs this with the release's code, once for each day, with the clock set to noon of that day. In
the sample of b4a9e3b, the first day's readings are deleted, so its results exist only in what the jobs have stored.
Later releases apply deletes to results, and their sample `derived` covers results without readings.

    held rows       the readings of the second day, which no transaction has yet
    jobs            a batch step (hot.py), a view (means.sql), a `key=` step, a stored and a final query (totals.py)
    alarms          ended, confirmed and open ones of three kinds, and a threshold whose delay is still running
    messages        sent ones, one that the receiver `pager` could not take, and a result that was sent
    registry        names, sites, labels and units, one of them changed
    import records  a file whose rows wait for the bridge; in b4a9e3b, all temperatures came from plant.csv too
    console users   one of each role
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

import psutil
from deltalake import DeltaTable

from tests.compatibility.releases.release_commands import edgewater, kill_stack, running, until, wait_for_rows

FILES = {
    "hot.py": """\
import pyarrow.compute as pc

from edgewater import Job

job = Job("hot")


@job.step(stream="readings", table="hot")
def above_90(rows):
    return rows.filter(pc.greater(rows["value"], 90.0)).select(["ts", "device", "value"])
""",
    "means.sql": "SELECT device, avg(value) AS mean FROM readings WHERE day(ts) = 16 GROUP BY ALL\n",
    "totals.py": '''\
from edgewater import Job

job = Job("totals")

DAYS = """
    SELECT device, time_bucket(INTERVAL 1 DAY, ts) AS day, sum(value) AS total FROM readings GROUP BY ALL
"""
job.sql("days", DAYS, stored=True)
job.sql("bills", DAYS, final="1 hour")


@job.step(stream="readings", table="running", key=("device", "name"), state={"count": 0, "total": 0.0})
def running(row, state):
    state["count"] += 1
    state["total"] += row["value"]
    return {"count": state["count"], "total": state["total"]}
''',
    "edgewater.toml": """\
[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
for = "10m"
ends_below = 75
to = "pager"

[[alarms]]
name = "service due"
sql = "SELECT device FROM devices WHERE label.service = 'due'"
to = "pager"

[[alarms]]
name = "silent"
silent = "1m"
site = "west"
together = "none"
to = "pager"

[[results]]
table = "bills"
to = "erp"

[to.pager]
file = "pager/messages.jsonl"

[to.erp]
file = "erp.jsonl"
""",
    "plant.csv": "time,boiler,temperature\n",
    "valve.csv": "time,position\n2025-01-16T09:00:00,ajar\n2025-01-16T09:30:00,shut\n",
}
UP = ("up", "hot.py", "means.sql", "totals.py", "--config", "edgewater.toml", "--dir", "data", "--mqtt-port", "0")
ALARMS = "SELECT rule, device, state FROM edgewater_alarms WHERE alarm = {}"
MESSAGES = "SELECT count(sent_at), count(*) FROM edgewater_messages"


def send_rows(*lines: str) -> None:
    """Replay lines of time, device and temperature. Imported rows would raise no alarm."""
    url = f"mqtt://127.0.0.1:{json.loads(Path('data/ports.json').read_bytes())['mqtt']}"
    for line in lines:
        time, device, value = line.split(",")
        with tempfile.TemporaryDirectory() as folder:
            file = Path(folder, "live.csv")
            file.write_text(f"time,temperature\n{time},{value}\n")
            edgewater("agent", "replay", file, "--device", device, "--time", "time", "--dir", folder, "--mqtt", url)


def register(device: str, *values: str) -> None:
    """Change the device's entry in the registry."""
    edgewater("devices", "set", device, *values, "--dir", "data")


def run_first_day() -> None:
    """Raise four alarms one after the other, so that their numbers are fixed, and stop the stack cleanly."""
    for name, text in FILES.items():
        Path(name).write_text(text)
    Path("pager").mkdir()
    with running(*UP, ready="Ctrl-C ends"):
        send_rows("2025-01-15T10:00:00,boiler-1,95", "2025-01-15T10:15:00,boiler-1,96")
        wait_for_rows(ALARMS.format(1), [["too hot", "boiler-1", "raised"]])
        send_rows(
            "2025-01-15T10:30:00,boiler-1,70", "2025-01-15T10:00:00,boiler-2,85", "2025-01-15T10:15:00,boiler-2,87"
        )
        wait_for_rows(ALARMS.format(1), [["too hot", "boiler-1", "ended"]])
        wait_for_rows(ALARMS.format(2), [["too hot", "boiler-2", "raised"]])
        edgewater("alarms", "ack", "2", "--note", "on my way", "--dir", "data")
        register("boiler-1", "name=Old boiler", "site=north", "temperature.unit=°C")
        register("boiler-1", "name=Boiler in hall 2")
        register("boiler-2", "site=south", "label.service=due")
        wait_for_rows(ALARMS.format(3), [["service due", "boiler-2", "raised"]])
        register("pump-7", "site=west", "--new")
        wait_for_rows(ALARMS.format(4), [["silent", "pump-7", "raised"]])
        wait_for_rows(MESSAGES, [[6, 6]])
        wait_for_rows("SELECT device, total FROM days ORDER BY ALL", [["boiler-1", 261], ["boiler-2", 172]])
        wait_for_rows("SELECT count(*) FROM running", [[5]])
        wait_for_rows("SELECT count(*) FROM hot", [[2]])
    edgewater("console", "password", "anna", "--dir", "data", input="plum kettle north\n")
    edgewater("console", "password", "guest", "--role", "viewer", "--dir", "data", input="pear ladder south\n")


def run_second_day() -> None:
    """Close the first day's bills, take the pager away, raise a fifth alarm, and kill the stack."""
    with running(*UP, ready="Ctrl-C ends"):
        wait_for_rows("SELECT device, total FROM bills ORDER BY ALL", [["boiler-1", 261], ["boiler-2", 172]])
        until(lambda: Path("erp.jsonl").exists() and Path("erp.jsonl").read_text().count("\n") == 2, "bills are sent")
    wait_for_rows("SELECT count(*) FROM edgewater_sent", [[2]])
    shutil.rmtree("pager")
    Path("erp.jsonl").unlink()
    with running(*UP, ready="Ctrl-C ends") as up:
        send_rows(
            "2025-01-16T10:00:00,boiler-1,91", "2025-01-16T10:15:00,boiler-1,93", "2025-01-16T10:00:00,boiler-3,82"
        )
        wait_for_rows(ALARMS.format(5), [["too hot", "boiler-1", "raised"]])
        wait_for_rows(MESSAGES, [[6, 7]])
        wait_for_rows("SELECT count(*), sum(total) FROM days", [[4, 699]])
        wait_for_rows("SELECT count(*) FROM running", [[8]])
        wait_for_rows("SELECT count(*) FROM hot", [[4]])
        psutil.Process(json.loads(Path("data/run/bridge.json").read_bytes())["pid"]).suspend()
        try:
            edgewater("import", "valve.csv", "--dir", "data", "--timeout-s", "1", status=1)
        finally:
            kill_stack(up)
    wait_for_rows("SELECT count(*) FROM readings", [[8]])
    assert DeltaTable("data/lake/tables/readings").to_pyarrow_table().num_rows == 5, "the rows are not held"
    # Status files, service logs and ports describe the machine, not the data.
    for path in Path("data/run").iterdir():
        if path.is_symlink():
            path.resolve().unlink(missing_ok=True)
    for folder in ("data/run", "__pycache__"):
        shutil.rmtree(folder, ignore_errors=True)
    Path("data/run").mkdir()
    Path("data/ports.json").unlink()


if __name__ == "__main__":
    {"1": run_first_day, "2": run_second_day}[sys.argv[1]]()
