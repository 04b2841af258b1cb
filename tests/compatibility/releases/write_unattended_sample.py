"""Write the sample `unattended`: a killed project with an outbox, a journal, last good versions and a repeated call.

`add_release.py` runs this with the release's code. An alarm is open, and its call was repeated after a restart. The
meter's last message is in the lake, but still waits in the broker's journal. Only the outbox shows that it is stored.
"""

import json
from pathlib import Path

import psutil
from paho.mqtt.publish import single as publish

from tests.compatibility.releases.release_commands import keep_only, kill_stack, running, until, wait_for_rows
from tests.compatibility.releases.write_customers_sample import DATA, UP
from tests.compatibility.releases.write_meters_sample import read_mqtt_port

SETTINGS = """\
[project]
files = ["boiler.py", "valve.py", "totals.py"]

[mqtt]
sync_before_ack = true

[[mappings]]
name = "meters"
topic = "meters/+"
device = "{1}"

[[alarms]]
name = "too hot"
reading = "temperature"
above = 80
to = "gas"

[to.gas]
call = "valve"
start = { percent = 0 }
end = { percent = 100 }
repeat_after_restart = true

[[calls]]
function = "valve"
safe = true
"""
BOILER = """\
from edgewater import every
from thermometer import TEMPERATURE


@every(1)
def boiler():
    return {"temperature": TEMPERATURE}
"""
VALVE = """\
from edgewater import on_topic


@on_topic("valve/set")
def valve(message):
    return {"valve": message.json()["percent"]}
"""
JOB = """\
from edgewater import Job

job = Job("totals")
job.sql("totals", "SELECT device, sum(value) AS total FROM readings WHERE name = 'energy' GROUP BY ALL", stored=True)
"""
FILES = {
    "edgewater.toml": SETTINGS,
    "boiler.py": BOILER,
    "thermometer.py": "TEMPERATURE = 95.5\n",
    "valve.py": VALVE,
    "totals.py": JOB,
}
UNATTENDED_UP = (*UP, "--unattended", "--device", "boiler-7")
VERSIONS = DATA / "run" / "last-good" / "versions"
LAST_RUN = DATA / "run" / "last-run"
JOURNAL_FOLDER = DATA / "mqtt-journal"

CALLS = "SELECT event, outcome, run <> '', restarted, repeating, repeats FROM edgewater_calls"
ENERGY = "SELECT value FROM readings WHERE name = 'energy' ORDER BY value"
TOTALS = "SELECT device, total FROM totals"


def publish_energy(value: float) -> None:
    publish("meters/ash-1", json.dumps({"energy": value}), qos=1, hostname="127.0.0.1", port=read_mqtt_port())


def wait_for_repeats(count: int) -> None:
    """Wait until the only call is a start call that has succeeded, and has been repeated `count` times."""
    wait_for_rows(CALLS, [["start", "done", True, False, False, count]])


def find_service(name: str) -> psutil.Process:
    return psutil.Process(json.loads((DATA / "run" / f"{name}.json").read_bytes())["pid"])


def read_outbox() -> list[bytes]:
    return [path.read_bytes() for path in sorted(JOURNAL_FOLDER.glob("outbox-*"))]


def store_without_acknowledgement(value: float) -> None:
    """The log is paused until the broker is, so the broker never reads the mapping's acknowledgement."""
    log, broker = find_service("log"), find_service("mqtt")
    earlier_outbox = read_outbox()

    log.suspend()
    publish_energy(value)
    until(lambda: read_outbox() != earlier_outbox, "the outbox has the batch")
    broker.suspend()
    log.resume()


def main() -> None:
    for name, text in FILES.items():
        Path(name).write_text(text)

    with running(*UNATTENDED_UP, ready="Ctrl-C ends"):
        wait_for_repeats(0)

    with running(*UNATTENDED_UP, ready="Ctrl-C ends") as up:
        publish_energy(1.0)
        wait_for_rows(TOTALS, [["ash-1", 1.0]])
        wait_for_repeats(1)
        store_without_acknowledgement(2.0)
        wait_for_rows(ENERGY, [[1.0], [2.0]])
        kill_stack(up)

    # The other files of `run` describe only the machine.
    contents = {path: path.read_bytes() for path in (VERSIONS, LAST_RUN)}
    assert all(text.encode() in contents[VERSIONS] for text in FILES.values())
    keep_only(*FILES, "lake", "log", JOURNAL_FOLDER.name)
    VERSIONS.parent.mkdir(parents=True)
    for path, content in contents.items():
        path.write_bytes(content)


if __name__ == "__main__":
    main()
