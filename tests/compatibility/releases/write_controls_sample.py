"""Write the sample `controls`: a killed project with controls in each lasting state, and the panels of release 0.8.

`add_release.py` runs this with the release's code. The alarm "tank low" is open, and sets four plugs to on:

    pump      follows the alarm
    mixer     was switched off by a person
    drain     is paused, because an edit has removed the rule that forced it off
    spare     was switched off by a person, and then removed from the settings

A person has also switched on `lamp` for good and `heater` for two hours, and has given the function `valve` a number.
"""

import contextlib
import json
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.publish import single as publish

import lake
from tests.compatibility.releases.release_commands import (
    edgewater,
    keep_only,
    kill_stack,
    query,
    running,
    until,
    wait_for_rows,
)
from tests.compatibility.releases.write_customers_sample import DATA, UP
from tests.compatibility.releases.write_meters_sample import read_mqtt_port

PLUG = """
[controls.{name}]
device = "{name}"
mqtt = "cmnd/{{device}}/POWER"
on = "ON"
off = "OFF"
confirm = "POWER"
"""
PLUG_WITH_DEFAULT = PLUG + 'default = "off"\n'
COMMON_SETTINGS = """\
[project]
files = ["valve.py", "trips.py"]

[[mappings]]
name = "tasmota"
preset = "tasmota"
topic = "stat/+/POWER"

[[mappings]]
name = "sensors"
preset = "number"

[controls.valve]
device = "well"
call = "valve"
send = { percent = "{value}" }
range = [0, 100]
users = ["ben"]
""" + "".join(
    [PLUG.format(name="lamp"), *(PLUG_WITH_DEFAULT.format(name=name) for name in ("pump", "mixer", "drain", "heater"))]
)
TANK_LOW = """
[[alarms]]
name = "tank low"
device = "tank"
reading = "level"
below = 2
set = { pump = "on", mixer = "on", drain = "on" }
"""
LEAK = """
[[alarms]]
name = "leak"
device = "tank"
reading = "leak"
above = 0
force = { drain = "off" }
"""
SETTINGS = COMMON_SETTINGS + TANK_LOW
SETTINGS_WITH_SPARE = (
    COMMON_SETTINGS + PLUG_WITH_DEFAULT.format(name="spare") + TANK_LOW.replace(" }", ', spare = "on" }')
)
VALVE = """\
from pathlib import Path

from edgewater import on_topic


@on_topic("valve/set")
def valve(message):
    Path(__file__).with_name("valve.txt").write_text(str(message.json()["percent"]))
"""
JOB = """\
from edgewater import Job

job = Job("trips")
job.sql("trips", "SELECT device, ts, value AS km FROM readings WHERE name = 'km'", stored=True)
"""
DASHBOARDS = {
    "Well": {"version": 8, "panels": [{"kind": "controls", "title": "Water", "controls": ["pump", "valve"]}]},
    "Vans": {
        "version": 9,
        "panels": [
            {"kind": "map", "latitude": "lat", "longitude": "lon", "tracks": True},
            {"kind": "table", "title": "Trips", "stream": "trips", "columns": ["km"]},
        ],
    },
}
VAN_READINGS = {10: {"lat": 52.5, "lon": 13.25, "km": 4.0}, 11: {"lat": 52.75, "lon": 13.5, "km": 33.0}}
"""By the hour of 14 January 2025."""
CONTROLS_UP = (*UP, "--device", "well")
REQUESTS = "SELECT control, device, value, user, verdict FROM edgewater_control_requests ORDER BY made_at"


@contextlib.contextmanager
def connect_plugs() -> Iterator[dict[str, list[str]]]:
    """Answer every command as a Tasmota plug does, and yield the commands that each plug has received."""
    commands: dict[str, list[str]] = {}
    subscriptions = []

    def obey(client: Client, _: object, message: MQTTMessage) -> None:
        name = message.topic.split("/")[1]
        commands.setdefault(name, []).append(message.payload.decode())
        client.publish(f"stat/{name}/POWER", message.payload, qos=1)

    client = Client(CallbackAPIVersion.VERSION2)
    client.on_message = obey
    client.on_connect = lambda *_: client.subscribe("cmnd/+/POWER")
    client.on_subscribe = lambda *_: subscriptions.append(True)
    client.connect("127.0.0.1", read_mqtt_port())
    client.loop_start()
    try:
        until(lambda: subscriptions, "the plugs have subscribed")
        yield commands
    finally:
        client.disconnect()
        client.loop_stop()


def publish_tank(reading: str, value: float) -> None:
    publish(f"sensors/tank/{reading}", str(value), qos=1, hostname="127.0.0.1", port=read_mqtt_port())


def wait_for_control(name: str, **columns: str) -> None:
    sql = f"SELECT {', '.join(columns)} FROM edgewater_controls WHERE control = '{name}' AND device <> ''"
    wait_for_rows(sql, [list(columns.values())])


def write_project() -> None:
    files = {"edgewater.toml": SETTINGS_WITH_SPARE + LEAK, "valve.py": VALVE, "trips.py": JOB}
    for name, dashboard in DASHBOARDS.items():
        files[f"dashboards/{name.lower()}.json"] = json.dumps({"name": name, **dashboard})
    Path("dashboards").mkdir()
    for name, text in files.items():
        Path(name).write_text(text)

    rows = [
        {"ts": datetime(2025, 1, 14, hour, tzinfo=UTC), "device": "van-1", "name": name, "value": value}
        for hour, readings in VAN_READINGS.items()
        for name, value in readings.items()
    ]
    with lake.open(DATA / "lake", create=True) as opened, opened.transaction() as change:
        change.append("readings", rows)


def operate_controls() -> None:
    publish_tank("level", 1)
    publish_tank("leak", 1)
    for name in ("pump", "mixer", "spare"):
        wait_for_control(name, state="confirmed", wanted="on")
    wait_for_control("drain", state="confirmed", source="force")

    for name, value in {"mixer": "off", "spare": "off", "lamp": "on", "heater": "on", "valve": "37.5"}.items():
        edgewater("controls", "set", name, value)
        wait_for_control(name, state="confirmed", wanted=value)
    edgewater("controls", "set", "drain", "on", status=1)

    Path("edgewater.toml").write_text(SETTINGS)
    wait_for_control("drain", state="paused")
    wait_for_control("spare", state="removed")
    for name in ("pump", "mixer", "lamp", "heater", "valve"):
        wait_for_control(name, state="confirmed")


def main() -> None:
    write_project()
    with running(*CONTROLS_UP, ready="Ctrl-C ends") as up, connect_plugs():
        operate_controls()
        wait_for_rows("SELECT sum(km) FROM trips", [[37.0]])
        edgewater("dashboards", "import")
        kill_stack(up)

    assert len(query(REQUESTS)) == 6
    Path("controls.json").write_text(edgewater("controls", "--json"))
    keep_only("edgewater.toml", "valve.py", "trips.py", "dashboards", "controls.json", "lake", "log")


if __name__ == "__main__":
    main()
