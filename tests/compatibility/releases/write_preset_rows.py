"""Write `preset_rows.jsonl`: the rows that each preset gives for sample messages.

`add_release.py` runs this with the release's code.
"""

import json
from pathlib import Path
from typing import Any

try:
    from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
    from stream_jobs.ingest.mappings.definition.config import parse_mappings
except ModuleNotFoundError:  # Releases up to 0.10 have these paths.
    from stream_jobs.mappings.decoding.decode import MessageDecoder
    from stream_jobs.mappings.definition.config import parse_mappings

RECEIVED_US = 1_790_000_000_000_000
AT = "2026-01-02T03:04:05Z"
AT_S = 1_767_323_045
UPLINK = {
    "end_device_ids": {"device_id": "well"},
    "received_at": AT,
    "uplink_message": {
        "f_cnt": 9,
        "frm_payload": "C7gB",
        "decoded_payload": {"level": 1.5, "gps": {"lat": 47.1}, "state": "dry"},
        "rx_metadata": [{"rssi": -90, "snr": 2}, {"rssi": -80, "snr": 7}],
    },
}
METRIC = {"name": "disk", "tags": {"host": "nas", "drive": "sda"}, "fields": {"used": 5, "free": 7}, "timestamp": AT_S}
COLUMNS = 'stream = "s"\ncolumns = {{ a = {{ type = "{}", field = "{}" }} }}'

CASES: list[tuple[str, str, Any, list[str]]] = [
    ("number", "sensors/attic/temp", 21.5, ['names = { temp = "t" }\nscale = { t = 2 }', 'ignore = ["temp"]']),
    ("number", "sensors/attic/temp", {"a": 1, "b": 2}, ['fields = ["b"]', COLUMNS.format("int64", "b")]),
    ("tasmota", "tele/plug/SENSOR", {"Time": AT, "ENERGY": {"Power": 26, "Total": 1}}, ['fields = ["ENERGY.Power"]']),
    ("tasmota", "tele/plug/LWT", "Online", ['fields = ["ENERGY.Power"]']),
    (
        "zigbee2mqtt",
        "zigbee2mqtt/hall/lamp",
        {"state": "ON", "color": {"x": 0.4}, "update": {"state": "idle"}, "last_seen": AT},
        ['ignore = ["color"]', 'names = { state = "color.y", "color.x" = "state" }\nscale = { state = 10 }'],
    ),
    ("zigbee2mqtt", "zigbee2mqtt/lamp/availability", "online", ['fields = ["state"]']),
    (
        "shelly",
        "plug/events/rpc",
        {"params": {"ts": AT_S, "switch:0": {"id": 0, "apower": 3}}},
        ['ignore = ["switch:0.id"]'],
    ),
    ("shelly1", "shellies/plug/relay/0/power", 12.5, ['scale = { "relay-*" = 2 }']),
    ("esphome", "node/sensor/temp/state", 20, ['prefix = "{0}"\noffset = { "node.temp" = 1 }']),
    ("victron", "N/b0/battery/1/Soc", {"value": 87, "max": 100}, ['names = { Soc = "charge" }']),
    ("openmqttgateway", "home/gw/BTtoMQTT/A4C1", {"id": "A4:C1", "tempc": 20, "time": AT}, ['reading = "{2}"']),
    (
        "senml",
        "senml/x",
        [{"bn": "hut/", "bt": AT_S, "n": "temp", "v": 2}, {"n": "door", "vb": True}],
        ['ignore = ["door"]'],
    ),
    (
        "sparkplug",
        "spBv1.0/g/DDATA/n/pump",
        {
            "timestamp": AT_S,
            "metrics": [{"name": "flow", "value": 3}, {"name": "set", "value": {"a": 1, "timestamp": 2}}],
        },
        ['ignore = ["set.a"]', COLUMNS.format("string", "name")],
    ),
    (
        "telegraf",
        "telegraf/x",
        {"metrics": [METRIC]},
        [
            'ignore = ["disk.sda.free"]',
            'names = { "disk.sda.used" = "u" }',
            'items = "metrics.*"',
            COLUMNS.format("int64", "value.used"),
        ],
    ),
    ("thingsboard", "v1/devices/me/telemetry", {"temp": 1, "time": AT}, ['names = { temp = "t" }']),
    ("thingsboard", "v1/gateway/telemetry", {"a": [{"ts": AT_S, "values": {"x": 1, "y": 2}}]}, ['ignore = ["y"]']),
    (
        "things-network",
        "v3/app/devices/well/up",
        UPLINK,
        [
            'ignore = ["gps", "snr"]',
            'scale = { "*.level" = 2, "gps.*" = 3 }',
            'device = "{field:end_device_ids.device_id}-{field:uplink_message.f_cnt}"',
            COLUMNS.format("float64", "value.level"),
        ],
    ),
    (
        "things-network",
        "v3/app/devices/well/up",
        {**UPLINK, "uplink_message": {"frm_payload": "C7gB", "rx_metadata": [{"rssi": -80}]}},
        [],
    ),
    (
        "chirpstack",
        "application/a/device/0102/event/up",
        {"time": AT, "data": "C7gB", "object": {"level": 2}, "rxInfo": [{"rssi": -70, "loRaSNR": 3}]},
        ['names = { level = "l" }'],
    ),
    ("chirpstack", "application/a/device/0102/event/status", {"time": AT, "margin": 6, "batteryLevel": 75.5}, []),
    ("chirpstack", "application/a/device/0102/event/location", {"location": {"latitude": 1.5, "source": "GPS"}}, []),
    ("chirpstack", "application/a/device/0102/event/join", {"time": AT, "devAddr": "0189"}, []),
    ("ruuvi", "ruuvi/gw/tag", {"ts": AT_S, "gw_mac": "C8", "rssi": -60, "temperature": 4}, ['fields = ["rssi"]']),
    ("homie", "homie/5/hut/air/temp", 19, ['names = { "air/temp" = "t" }']),
    (
        "neuron",
        "/neuron/x",
        {"node": "plc", "group": "g", "timestamp": AT_S, "values": {"a": 1, "b": 2}},
        ['ignore = ["g.b"]'],
    ),
    (
        "neuron",
        "/neuron/x",
        {"node": "plc", "group": "g", "tags": [{"name": "a", "value": 1}, {"name": "b", "error": 3}]},
        [],
    ),
    (
        "cloudevents",
        "cloudevents/x",
        {"specversion": "1.0", "source": "/pump", "time": AT, "data": {"rpm": 9}},
        ['prefix = "{field:specversion}"'],
    ),
    ("meshtastic", "msh/EU/2/json/c/!1", {"from": 255, "timestamp": AT_S, "payload": {"voltage": 4, "time": AT_S}}, []),
    (
        "rtl_433",
        "rtl_433/pi/events",
        {"time": AT, "model": "Acu", "id": 7, "temperature_C": 3},
        ["offset = { temperature_C = 1 }"],
    ),
    ("zwave", "zwave/door/48/endpoint_0/state", {"time": AT_S, "value": True}, ['names = { state = "open" }']),
    (
        "owntracks",
        "owntracks/ann/phone",
        {"_type": "location", "tst": AT_S, "lat": 1.5, "batt": 80},
        ['ignore = ["batt"]'],
    ),
]


def decode_rows(keys: str, topic: str, message: Any) -> list[list[Any]]:
    """Return the rows as [device, time, name or column index, value]."""
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{keys}')
    items = MessageDecoder(mapping, 65536).decode(topic, json.dumps(message).encode(), RECEIVED_US)
    return [
        [item.device, item.time_us, name, value]
        for item in items
        for name, value in (*item.readings.items(), *item.texts.items(), *enumerate(item.row))
    ]


def main() -> None:
    with Path("preset_rows.jsonl").open("w", encoding="utf-8") as file:
        for preset, topic, message, variants in CASES:
            for variant in ("", *variants):
                keys = f'preset = "{preset}"\n{variant}'
                rows = decode_rows(keys, topic, message)
                print(json.dumps({"keys": keys, "topic": topic, "message": message, "rows": rows}), file=file)


if __name__ == "__main__":
    main()
