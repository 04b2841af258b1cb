"""Measure the decoding of the JSON that sensors send, and print the CPU microseconds for each kind of message as JSON.

    python -P benchmarks/support/json_decoding.py MESSAGES DEVICES

`benchmarks/mapping.py` runs this with the packages of the checkout or of a release in PYTHONPATH.
"""

import json
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NamedTuple

MAPPINGS_PACKAGE = "stream_jobs.ingest.mappings" if find_spec("stream_jobs.ingest") else "stream_jobs.mappings"
"""Release 0.10 has the second name."""
MessageDecoder = import_module(f"{MAPPINGS_PACKAGE}.decoding.decode").MessageDecoder
parse_mappings = import_module(f"{MAPPINGS_PACKAGE}.definition.config").parse_mappings

START_S = 1_790_000_000
PLANT_KEYS = 'topic = "plant/+/state"\ndevice = "{1}"\ntime = "at"'
TASMOTA_KEYS = 'preset = "tasmota"\ntimezone = "UTC"\nignore = ["TempUnit"]'


def build_one_number(number: int) -> dict[str, Any]:
    """Return the smallest message that has a time."""
    return {"at": START_S + number, "temperature": number + 0.5}


def build_five_numbers(number: int) -> dict[str, Any]:
    """Return a flat message of numbers."""
    return build_one_number(number) | {"humidity": number % 100, "pressure": 1013.2, "battery": 97, "rssi": -61}


def build_numbers_and_texts(number: int) -> dict[str, Any]:
    """Return five numbers, a text that repeats and a text that never does."""
    return build_five_numbers(number) | {"mode": ("heat", "cool", "idle")[number % 3], "batch": f"lot-{number}"}


def build_quoted_numbers(number: int) -> dict[str, Any]:
    """Return numbers in quotes that never repeat."""
    return {"at": START_S + number, "temperature": f"{number / 100:.2f}", "pulses": str(number)}


def build_zigbee2mqtt_plug(number: int) -> dict[str, Any]:
    """Return the state of a plug that measures power."""
    return {
        "child_lock": "UNLOCK",
        "current": number % 900 / 100,
        "energy": number / 100,
        "indicator_mode": "off/on",
        "last_seen": datetime.fromtimestamp(START_S + number, UTC).isoformat(),
        "linkquality": number % 255,
        "power": number % 2000,
        "power_outage_memory": "restore",
        "state": ("ON", "OFF")[number % 2],
        "update": {"installed_version": 192, "latest_version": 192, "state": "idle"},
        "voltage": 230,
    }


def build_tasmota_sensor(number: int) -> dict[str, Any]:
    """Return the SENSOR message of a plug that measures power and has a thermometer."""
    energy = {
        "TotalStartTime": "2026-01-05T09:12:44",
        "Total": number / 1000,
        "Yesterday": 1.204,
        "Today": number % 1000 / 1000,
        "Period": 3,
        "Power": number % 2000,
        "ApparentPower": number % 2100,
        "ReactivePower": 31,
        "Factor": 0.94,
        "Voltage": 230,
        "Current": number % 900 / 100,
    }
    return {
        "Time": datetime.fromtimestamp(START_S + number, UTC).strftime("%Y-%m-%dT%H:%M:%S"),
        "DS18B20": {"Id": "0316A2799F3C", "Temperature": number % 300 / 10},
        "ENERGY": energy,
        "TempUnit": "C",
    }


def build_numbers_and_array(number: int) -> dict[str, Any]:
    """Return a message that needs the general decoder."""
    return build_five_numbers(number) | {"currents": [1.5, 2.5, number % 16]}


class MessageKind(NamedTuple):
    """The keys of a mapping, a topic with `{}` for the device, and the messages and their number of rows."""

    mapping_keys: str
    topic: str
    build: Callable[[int], dict[str, Any]]
    rows: int


KINDS = {
    "one number": MessageKind(PLANT_KEYS, "plant/{}/state", build_one_number, 1),
    "five numbers": MessageKind(PLANT_KEYS, "plant/{}/state", build_five_numbers, 5),
    "five numbers and two texts": MessageKind(PLANT_KEYS, "plant/{}/state", build_numbers_and_texts, 7),
    "two quoted numbers": MessageKind(PLANT_KEYS, "plant/{}/state", build_quoted_numbers, 2),
    "Zigbee2MQTT": MessageKind('preset = "zigbee2mqtt"', "zigbee2mqtt/{}", build_zigbee2mqtt_plug, 9),
    "Tasmota": MessageKind(TASMOTA_KEYS, "tele/{}/SENSOR", build_tasmota_sensor, 13),
    "five numbers and an array": MessageKind(PLANT_KEYS, "plant/{}/state", build_numbers_and_array, 8),
}


def measure_cpu_us(kind: MessageKind, count: int, devices: int) -> float:
    """Return the CPU time for one message. Raise AssertionError unless each message gives all its rows."""
    (mapping,) = parse_mappings(Path("edgewater.toml"), f'[[mappings]]\nname = "bench"\n{kind.mapping_keys}')
    decoder = MessageDecoder(mapping, 65536)
    messages = []
    for number in range(count):
        payload = json.dumps(kind.build(number), separators=(",", ":")).encode()
        messages.append((kind.topic.format(f"device-{number % devices}"), payload))

    # This pass also fills the caches, as in a service that has been running.
    for topic, payload in messages:
        (item,) = decoder.decode(topic, payload, 1)
        assert (item.rows, item.time_received) == (kind.rows, False), f"{payload!r} gave {item}"

    start_s = time.process_time()
    for topic, payload in messages:
        decoder.decode(topic, payload, 1)
    return (time.process_time() - start_s) / count * 1e6


if __name__ == "__main__":
    message_count, device_count = map(int, sys.argv[1:])
    print(json.dumps({name: measure_cpu_us(kind, message_count, device_count) for name, kind in KINDS.items()}))
