"""Messages in the layouts of ten common MQTT sources, and the measurements that they carry.

Each source has its side topics too: availability, logs, discovery, commands and repeated values. Local times are one
hour ahead of UTC. Everything is sent at NOW_US.
"""

import json
from typing import NamedTuple

NOW_S = 1_773_475_200
NOW_US = NOW_S * 1_000_000
UTC_TIME = "2026-03-14T08:00:00Z"
LOCAL_TIME = "2026-03-14T09:00:00"


class Traffic(NamedTuple):
    messages: list[tuple[str, object]]
    series: dict[tuple[str, str], list[float]]
    """Maps a device and a reading to all of its values. It names every device, but not every reading."""


def encode_payload(payload: object) -> bytes:
    return (payload if isinstance(payload, str) else json.dumps(payload, separators=(",", ":"))).encode()


def make_shelly_notification(device: str, components: dict[str, object]) -> tuple[str, object]:
    header = {"src": "shellyplus1pm-441793a5b2c0", "dst": f"{device}/events", "method": "NotifyStatus"}
    return f"{device}/events/rpc", {**header, "params": {"ts": NOW_S + 0.13, **components}}


_WIFI = {"AP": 1, "SSId": "attic", "BSSId": "30:B5:C2:5D:70:72", "Channel": 6, "Mode": "11n", "RSSI": 74}
_ENERGY = {"TotalStartTime": "2025-11-02T17:40:11", "Total": 41.207, "Power": 1985, "Voltage": 229, "Current": 8.67}
_TASMOTA = Traffic(
    [
        ("tele/kettle/LWT", "Online"),
        ("tasmota/discovery/A4CF12D851A7/config", {"dn": "Kettle", "t": "kettle", "rl": [1, 0], "ver": 1}),
        ("tele/kettle/INFO1", {"Info1": {"Module": "Gosund SP1", "Version": "14.3.0(tasmota)"}}),
        ("tele/kettle/INFO3", {"Info3": {"RestartReason": "Power On", "BootCount": 17}}),
        (
            "tele/kettle/STATE",
            {"Time": LOCAL_TIME, "Uptime": "0T00:05:09", "UptimeSec": 309, "POWER": "ON", "Wifi": _WIFI},
        ),
        ("tele/kettle/SENSOR", {"Time": LOCAL_TIME, "ENERGY": _ENERGY}),
        ("stat/kettle/STATUS10", {"StatusSNS": {"Time": LOCAL_TIME, "ENERGY": _ENERGY}}),
        ("cmnd/kettle/POWER", "OFF"),
        ("stat/kettle/RESULT", {"POWER": "OFF"}),
        ("stat/kettle/POWER", "OFF"),
        ("tele/kettle/LWT", "Offline"),
        ("tele/shed/SENSOR", {"Time": LOCAL_TIME, "AM2301": {"Temperature": 7.5, "Humidity": 81.2}, "TempUnit": "C"}),
    ],
    {
        ("kettle", "POWER"): [1, 0],
        ("kettle", "ENERGY.Power"): [1985],
        ("kettle", "LWT"): [1, 0],
        ("shed", "AM2301.Temperature"): [7.5],
    },
)

_ZIGBEE2MQTT = Traffic(
    [
        ("zigbee2mqtt/bridge/state", {"state": "online"}),
        ("zigbee2mqtt/bridge/info", {"version": "2.1.3", "network": {"channel": 11}, "permit_join": False}),
        ("homeassistant/sensor/0x00158d0004a1b2c3/power/config", {"state_topic": "zigbee2mqtt/dryer"}),
        ("zigbee2mqtt/dryer/availability", {"state": "online"}),
        ("zigbee2mqtt/dryer/set", {"state": "ON"}),
        ("zigbee2mqtt/dryer", {"state": "ON", "power": 812.5, "linkquality": 120, "last_seen": UTC_TIME}),
        ("zigbee2mqtt/hall/button", {"action": "single", "battery": 93, "linkquality": 87}),
        ("zigbee2mqtt/hall/button/action", "single"),
    ],
    {
        ("dryer", "power"): [812.5],
        ("dryer", "state"): [1],
        ("dryer", "availability"): [1],
        ("hall-button", "battery"): [93],
    },
)

_COUNTER = {"total": 5120.75, "by_minute": [10.5, 0.0, 0.0], "minute_ts": NOW_S}
_SWITCH = {"id": 0, "source": "button", "output": True, "apower": 640.2, "aenergy": _COUNTER}
_SHELLY = Traffic(
    [
        ("pump/online", "true"),
        ("pump/status/sys", {"mac": "441793A5B2C0", "time": "09:00", "unixtime": NOW_S, "ram_free": 148012}),
        ("pump/status/wifi", {"status": "got ip", "ssid": "attic", "rssi": -61}),
        ("pump/status/mqtt", {"connected": True}),
        make_shelly_notification("pump", {"switch:0": _SWITCH}),
        ("pump/status/switch:0", _SWITCH),
        ("pump/rpc", {"id": 1, "src": "panel", "method": "Switch.Set", "params": {"id": 0, "on": False}}),
        make_shelly_notification("pump", {"input:0": {"id": 0, "state": False}}),
        ("pump/status/input:0", {"id": 0, "state": False}),
        ("pump/online", "false"),
        ("shellyhtg3-84fce63ad204/online", "false"),
    ],
    {
        ("pump", "switch:0.apower"): [640.2],
        ("pump", "input:0.state"): [0],
        ("pump", "online"): [1, 0],
        ("shellyhtg3-84fce63ad204", "online"): [0],
    },
)

_PLUG = "shellyplug-s-7AE3F1"
_SHELLY1 = Traffic(
    [
        (f"shellies/{_PLUG}/online", "true"),
        ("shellies/announce", {"id": _PLUG, "model": "SHPLG-S", "new_fw": False}),
        (f"shellies/{_PLUG}/info", {"meters": [{"power": 58.31}], "uptime": 4411}),
        (f"shellies/{_PLUG}/relay/0/command", "on"),
        (f"shellies/{_PLUG}/relay/0", "on"),
        (f"shellies/{_PLUG}/relay/0/power", "58.31"),
        (f"shellies/{_PLUG}/relay/0/energy", "90412"),
    ],
    {(_PLUG, "online"): [1], (_PLUG, "relay-0"): [1], (_PLUG, "relay-0-power"): [58.31]},
)

_ESPHOME = Traffic(
    [
        ("garage/status", "online"),
        ("esphome/discover/garage", {"name": "garage", "port": 6053, "version": "2025.2.1", "platform": "ESP32"}),
        ("garage/debug", "\x1b[0;36m[D][sensor:094]: 'Power': Sending state 312.40000 W\x1b[0m"),
        ("garage/sensor/power/state", "312.4"),
        ("garage/binary_sensor/gate/state", "OFF"),
        ("garage/switch/heater/command", "ON"),
        ("garage/switch/heater/state", "ON"),
        ("garage/climate/frost/mode/state", "heat"),
        ("garage/climate/frost/current_temperature/state", "4.6"),
        ("garage/status", "offline"),
    ],
    {("garage", "power"): [312.4], ("garage", "gate"): [0], ("garage", "heater"): [1], ("garage", "status"): [1, 0]},
)

_STATESTREAM = Traffic(
    [
        ("homeassistant/status", "online"),
        ("ha/sensor/kitchen_temperature/state", "21.7"),
        ("ha/sensor/kitchen_temperature/last_updated", "2026-03-14T08:00:00.120000+00:00"),
        ("ha/sensor/kitchen_temperature/unit_of_measurement", '"\\u00b0C"'),
        ("ha/binary_sensor/door/state", "on"),
        ("ha/light/door/state", "off"),
        ("ha/sun/sun/state", "above_horizon"),
        ("ha/sun/sun/elevation", "24.93"),
    ],
    {("home", "sensor.kitchen_temperature"): [21.7], ("home", "binary_sensor.door"): [1], ("home", "light.door"): [0]},
)

_VICTRON = Traffic(
    [
        ("N/c0619ab12f30/system/0/Serial", {"value": "c0619ab12f30"}),
        ("R/c0619ab12f30/keepalive", {"keepalive-options": ["suppress-republish"]}),
        ("N/c0619ab12f30/battery/512/Soc", {"value": 81.5}),
        ("N/c0619ab12f30/system/0/Dc/Pv/Power", {"value": 1432.6}),
        ("N/c0619ab12f30/system/0/Ac/Grid/L2/Power", {"value": None}),
        ("W/c0619ab12f30/vebus/276/Mode", {"value": 3}),
        ("N/c0619ab12f30/heartbeat", {"value": NOW_S}),
        ("N/c0619ab12f30/full_publish_completed", {"value": NOW_S}),
    ],
    {("c0619ab12f30-battery-512", "Soc"): [81.5], ("c0619ab12f30-system-0", "Dc-Pv-Power"): [1432.6]},
)

_RADIO_FIELDS = {"time": LOCAL_TIME.replace("T", " "), "id": 177, "channel": 1, "battery_ok": 1, "temperature_C": 3.9}
_RTL_433 = Traffic(
    [
        ("rtl_433/pi/availability", "online"),
        ("rtl_433/pi/events", {"model": "Nexus-TH", **_RADIO_FIELDS}),
        *((f"rtl_433/pi/devices/Nexus-TH/1/177/{name}", value) for name, value in _RADIO_FIELDS.items()),
    ],
    {("Nexus-TH-177", "temperature_C"): [3.9]},
)

_OPENMQTTGATEWAY = Traffic(
    [
        ("home/OMG_BLE/LWT", "online"),
        ("home/OMG_BLE/version", "v1.8.0"),
        ("home/OMG_BLE/SYStoMQTT", {"uptime": 3604, "freemem": 98120, "rssi": -58, "modules": ["BT"]}),
        ("home/OMG_BLE/BTtoMQTT/A4C1385F21D9", {"id": "A4:C1:38:5F:21:D9", "model": "LYWSD03MMC", "tempc": 19.3}),
    ],
    {("A4C1385F21D9", "tempc"): [19.3]},
)

_NODE = {"end_device_ids": {"device_id": "well", "dev_eui": "A84041B2C1845E77"}, "received_at": UTC_TIME}
_UPLINK = {
    "f_port": 2,
    "f_cnt": 88,
    "frm_payload": "DPQJLg==",
    "decoded_payload": {"level": 2.35},
    "rx_metadata": [{"gateway_ids": {"gateway_id": "barn"}, "rssi": -97, "snr": 6.5}],
    "received_at": UTC_TIME,
}
_THINGS_NETWORK = Traffic(
    [
        ("v3/farm@ttn/devices/well/join", {**_NODE, "join_accept": {"received_at": UTC_TIME}}),
        ("v3/farm@ttn/devices/well/up", {**_NODE, "uplink_message": _UPLINK}),
        ("v3/farm@ttn/devices/well/down/queued", {**_NODE, "downlink_queued": {"f_port": 1, "confirmed": True}}),
    ],
    {("well", "level"): [2.35], ("well", "rssi"): [-97]},
)

SOURCES = {
    "tasmota": _TASMOTA,
    "zigbee2mqtt": _ZIGBEE2MQTT,
    "shelly": _SHELLY,
    "shelly1": _SHELLY1,
    "esphome": _ESPHOME,
    "statestream": _STATESTREAM,
    "victron": _VICTRON,
    "rtl_433": _RTL_433,
    "openmqttgateway": _OPENMQTTGATEWAY,
    "things-network": _THINGS_NETWORK,
}
