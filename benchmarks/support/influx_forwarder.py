"""Forward sensors' JSON from MQTT to InfluxDB twice a second: `influx_forwarder.py MQTT_PORT HTTP_PORT`."""

import http.client
import json
import sys
import time

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion

INTERVAL_S = 0.5


def forward(mqtt_port: int, http_port: int) -> None:
    """Print a line once the subscription holds, and forward until the process is stopped."""
    lines = []

    def collect(_client: Client, _data: object, message: MQTTMessage) -> None:
        device = message.topic.removeprefix("sensors/")
        value = json.loads(message.payload)["temperature"]
        lines.append(f"temperature,device={device} value={value} {time.time_ns()}")

    client = Client(CallbackAPIVersion.VERSION2)
    client.on_message = collect
    client.on_subscribe = lambda *_: print("subscribed", flush=True)
    client.connect("127.0.0.1", mqtt_port)
    client.subscribe("sensors/+", qos=1)

    database = http.client.HTTPConnection("127.0.0.1", http_port)
    due_s = 0.0
    while True:
        client.loop(INTERVAL_S)
        if lines and time.monotonic() >= due_s:
            database.request("POST", "/write?db=site", "\n".join(lines).encode())
            if refusal := database.getresponse().read():
                raise RuntimeError(f"InfluxDB refused the lines: {refusal!r}")
            lines.clear()
            due_s = time.monotonic() + INTERVAL_S


if __name__ == "__main__":
    forward(int(sys.argv[1]), int(sys.argv[2]))
