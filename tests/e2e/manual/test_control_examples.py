"""The controls in the guide switch devices that use their makers' topics and payloads, and are confirmed by them."""

from tests.support.pages import blocks_of, run_page
from tests.support.processes import ROOT

DEVICES = """
import json
import sys
import time

import paho.mqtt.client as mqtt


def answer(topic, text):
    match topic.split("/"), text:
        case ["cmnd", "heater" | "shed" as name, "POWER" | "POWER2" as relay], "ON":
            return [(f"stat/{name}/RESULT", json.dumps({relay: text})), (f"stat/{name}/{relay}", text)]
        case ["gate", "command", "switch:0"], "on":
            changes = {"ts": round(time.time(), 2), "switch:0": {"id": 0, "output": True, "source": "MQTT"}}
            notification = {"src": "shellyplus1-1", "dst": "gate/events", "method": "NotifyStatus", "params": changes}
            return [("gate/events/rpc", json.dumps(notification))]
        case ["attic", "switch", "relay", "command"], "ON":
            return [("attic/switch/relay/state", text)]
        case ["zigbee2mqtt", "radiator-2" | "living room" as name, "set"], _:
            return [(f"zigbee2mqtt/{name}", json.dumps({"linkquality": 90, **json.loads(text)}))]
    return []


def on_message(client, _, message):
    for topic, payload in answer(message.topic, message.payload.decode()):
        client.publish(topic, payload)


client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
client.on_message = on_message
host, port = sys.argv[1].split(":")
client.connect(host, int(port))
client.subscribe("#")
client.publish("zigbee2mqtt/radiator-2", '{"occupied_heating_setpoint": 19}')
client.publish("zigbee2mqtt/living room", '{"occupied_heating_setpoint": 19}')
client.publish("gate/online", "true", retain=True)
client.publish("attic/status", "online", retain=True)
client.publish("tele/shed/LWT", "Online", retain=True)
client.loop_start()
time.sleep(300)
"""
WILLS = """
import sys

import paho.mqtt.publish as mqtt

host, port = sys.argv[1].split(":")
wills = [("gate/online", "false"), ("attic/status", "offline"), ("tele/shed/LWT", "Offline")]
mqtt.multiple([(topic, payload, 1, True) for topic, payload in wills], hostname=host, port=int(port))
"""
REQUESTS = ("heater on", "lamp on", "floodlight on", "fan on", "heating radiator-2 21.5", "lounge 20")


def repeat_until(text, command):
    return f"<!-- until: {text} -->\n```sh\n$ {command}\n```\n"


def test_examples_are_confirmed_by_their_devices_until_those_go_offline(tmp_path):
    blocks = {block.title: block.text for block in blocks_of((ROOT / "docs" / "controls.md").read_text("utf-8"))}
    settings = "\n".join(blocks[title] for title in ("plugs.toml", "relays.toml", "thermostats.toml"))
    steps = [
        f"```toml title=edgewater.toml\n[project]\n{settings}```\n",
        f"```python title=devices.py{DEVICES}```\n```python title=wills.py{WILLS}```\n",
        "```sh background\n$ edgewater up\n```\n```sh background\n$ python devices.py localhost:1883\n```\n",
        repeat_until("radiator-2", "edgewater controls"),
        repeat_until("living-room", "edgewater devices"),
        *(f"```sh\n$ edgewater controls set {request}\n```\n" for request in REQUESTS),
        repeat_until("count=6", "echo count=$(edgewater controls | grep -c '  confirmed ')"),
        "```sh\n$ python wills.py localhost:1883\n```\n",
        repeat_until("count=3", "echo count=$(edgewater controls | grep -c offline)"),
    ]
    page = tmp_path / "examples.md"
    page.write_text("".join(steps))
    (tmp_path / "project").mkdir()
    assert run_page(page, tmp_path / "project") > 0
