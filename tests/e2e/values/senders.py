"""Third-party senders for every preset and format: the keys of a mapping, and how a device writes its values."""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlencode

import cbor2
import msgspec

from tests.support.services.sparkplug import encode_metric, encode_payload

Fields = dict[str, Any]
Messages = Iterator[tuple[str, Any]]
"""Topics with their payloads. A payload that is not bytes is sent as JSON."""

AT_S = 1_767_319_445
TRANSPORTS = ("mqtt", "http", "kafka")
COLUMNS = {"n": "int64", "co2": "float64", "level": "int64", "state": "string", "open": "bool"}


@dataclass(frozen=True)
class Sender:
    """A kind of device.

    Attributes:
        keys: The mapping's keys, as TOML.
        write: Returns the messages in which a device sends its fields.
        mistake: Further keys, which keep values from being stored until they are removed.
        table: The table of a mapping with `columns`.
        can_store: False if no mapping can read the values, so that they must stay in dead letters.
    """

    name: str
    keys: str
    write: Callable[[str, Fields], Messages]
    mistake: str = ""
    table: str = ""
    can_store: bool = True
    transports: tuple[str, ...] = TRANSPORTS


def as_object(topic: str, wrap: Callable[[str, Fields], Any] = lambda _device, fields: fields):
    """Send all fields in one message."""

    def write(device: str, fields: Fields) -> Messages:
        yield topic.format(device=device), wrap(device, fields)

    return write


def as_topics(topic: str, wrap: Callable[[Any], Any] = lambda value: str(value).encode()):
    """Send each field in a message of its own."""

    def write(device: str, fields: Fields) -> Messages:
        for name, value in fields.items():
            yield topic.format(device=device, name=name), wrap(value)

    return write


def _write_line(device: str, fields: Fields) -> bytes:
    def write_value(value: Any) -> str:
        if isinstance(value, str):
            return f'"{value}"'
        return f"{value}i" if isinstance(value, int) else repr(value)

    pairs = ",".join(f"{name}={write_value(value)}" for name, value in fields.items())
    return f"air,host={device},room=hall {pairs}".encode()


def _write_sparkplug_birth(_device: str, fields: Fields) -> bytes:
    metrics = []
    for name, value in fields.items():
        if isinstance(value, str):
            metrics.append(encode_metric(name=name, datatype=12, string_value=value))
        elif isinstance(value, int):
            metrics.append(encode_metric(name=name, datatype=4, long_value=value))
        else:
            metrics.append(encode_metric(name=name, datatype=10, double_value=value))
    return encode_payload(0, *metrics)


def _write_senml(device: str, fields: Fields) -> list[Fields]:
    return [{"bn": device, "n": name, "vs" if isinstance(value, str) else "v": value} for name, value in fields.items()]


def _write_metrics(_device: str, fields: Fields) -> Fields:
    return {"timestamp": AT_S * 1000, "metrics": [{"name": name, "value": value} for name, value in fields.items()]}


def _write_pairs(_device: str, fields: Fields) -> bytes:
    return ";".join(f"{name}={value}" for name, value in fields.items()).encode()


def _write_query_string(device: str, fields: Fields) -> Messages:
    short_fields = {name: value for name, value in fields.items() if len(str(value)) < 100}
    yield f"query/{device}?{urlencode(short_fields)}", b""
    for name in fields.keys() - short_fields.keys():
        yield f"query/{device}", {name: fields[name]}


def _write_things_uplink(key: str, encode: Callable[[Fields], Any]):
    def wrap(device: str, fields: Fields) -> Fields:
        return {"end_device_ids": {"device_id": device}, "uplink_message": {"f_port": 1, key: encode(fields)}}

    return wrap


def _write_chirpstack_uplink(key: str, encode: Callable[[Fields], Any]):
    def wrap(device: str, fields: Fields) -> Fields:
        return {"deviceInfo": {"devEui": device}, "fPort": 1, key: encode(fields)}

    return wrap


def _preset(name: str, write: Callable[[str, Fields], Messages]) -> Sender:
    return Sender(name, f'preset = "{name}"', write)


def _custom(name: str, write: Callable[[str, Fields], Messages], keys: str = "", **options: Any) -> Sender:
    return Sender(name, f'topic = "{name}/#"\ndevice = "{{1}}"\n{keys}', write, **options)


def _format(name: str, wrap: Callable[[str, Fields], Any]) -> Sender:
    return _custom(name, as_object(name + "/{device}", wrap), f'format = "{name}"')


_COLUMN_KEYS = "columns = { " + ", ".join(f'{name} = "{kind}"' for name, kind in COLUMNS.items()) + " }"

SENDERS = (
    _preset("number", as_topics("sensors/{device}/{name}")),
    _preset("tasmota", as_object("tele/{device}/SENSOR", lambda _, fields: {"BME280": fields})),
    _preset("zigbee2mqtt", as_object("zigbee2mqtt/{device}")),
    _preset("shelly", as_object("{device}/events/rpc", lambda _, fields: {"params": {"ts": AT_S, "em:0": fields}})),
    _preset("shelly1", as_topics("shellies/{device}/sensor/{name}")),
    _preset("esphome", as_topics("{device}/sensor/{name}/state")),
    _preset("victron", as_topics("N/portal/battery/{device}/{name}", lambda value: {"value": value})),
    _preset("openmqttgateway", as_object("home/gateway/BTtoMQTT/{device}")),
    _preset("senml", as_object("senml/all", _write_senml)),
    Sender(
        "sparkplug",
        'preset = "sparkplug"\ntopic = "spBv1.0/json/#"',
        as_object("spBv1.0/json/DDATA/node/{device}", _write_metrics),
    ),
    _preset(
        "telegraf",
        as_object("telegraf/all", lambda device, fields: {"name": "air", "tags": {"host": device}, "fields": fields}),
    ),
    _preset("thingsboard", as_object("v1/gateway/telemetry", lambda device, fields: {device: [fields]})),
    _preset("things-network", as_object("v3/app/devices/{device}/up", _write_things_uplink("decoded_payload", dict))),
    _preset(
        "chirpstack", as_object("application/1/device/{device}/event/up", _write_chirpstack_uplink("object", dict))
    ),
    _preset("ruuvi", as_object("ruuvi/gateway/{device}")),
    _preset("homie", as_topics("homie/{device}/node/{name}")),
    _preset("neuron", as_object("/neuron/a", lambda device, fields: {"node": device, "group": "g", "values": fields})),
    _preset("cloudevents", as_object("cloudevents/all", lambda device, fields: {"source": device, "data": fields})),
    _preset(
        "meshtastic",
        as_object("msh/EU/2/json/a/!1", lambda device, fields: {"from": int(device[-1]), "payload": fields}),
    ),
    _preset("rtl_433", as_object("rtl_433/pi/events", lambda device, fields: {"model": device, "id": 1, **fields})),
    _preset("zwave", as_topics("zwave/{device}/49/endpoint_0/{name}", lambda value: {"value": value})),
    _preset("owntracks", as_object("owntracks/user/{device}")),
    _format("json", lambda _, fields: fields),
    _format("json-in-string", lambda _, fields: {"data": json.dumps(fields)}),
    _format("text", _write_pairs),
    _format("msgpack", lambda _, fields: msgspec.msgpack.encode(fields)),
    _format("cbor", lambda _, fields: cbor2.dumps(fields)),
    Sender(
        "influx",
        'topic = "influx/#"\nformat = "influx"\ndevice = "{field:tags.host}"',
        as_object("influx/all", _write_line),
        transports=("mqtt", "kafka"),
    ),
    Sender(
        "influx-write",
        'format = "influx"\ndevice = "{field:tags.host}"',
        as_object("write", _write_line),
        transports=("http",),
    ),
    Sender(
        "protobuf",
        'topic = "spBv1.0/binary/#"\nformat = "sparkplug"',
        as_object("spBv1.0/binary/NBIRTH/{device}", _write_sparkplug_birth),
    ),
    _custom("query", _write_query_string, transports=("http",)),
    _custom("columns", as_object("columns/{device}"), f'stream = "mapped"\n{_COLUMN_KEYS}', table="mapped"),
    _custom("no-prefix", as_object("no-prefix/{device}"), mistake='prefix = "{field:channel}"'),
    _custom("overflow", as_object("overflow/{device}"), mistake="scale = { counter = 1e299 }"),
    Sender(
        "raw-things-network",
        'preset = "things-network"\ntopic = "raw-things/#"',
        as_object("raw-things/app/devices/{device}/up", _write_things_uplink("frm_payload", json.dumps)),
        can_store=False,
    ),
    Sender(
        "raw-chirpstack",
        'preset = "chirpstack"\ntopic = "raw-chirp/#"',
        as_object("raw-chirp/1/device/{device}/event/up", _write_chirpstack_uplink("data", json.dumps)),
        can_store=False,
    ),
)
