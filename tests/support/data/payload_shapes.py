"""Write known measurements as the messages of devices and gateways, in shapes that a seed chooses.

Every measurement has a value of its own, so a test can tell from a row which measurement it is.
"""

import datetime as dt
import itertools
import json
import random
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

_START_S = 1_773_475_200
NOW_US = (_START_S + 86_400) * 1_000_000


class Measurement(NamedTuple):
    device: str
    name: str
    time_s: int
    value: float


class Recording(NamedTuple):
    messages: list[tuple[str, bytes]]
    measurements: list[Measurement]
    has_times: bool


def _spell(time_format: str, hours: int = 0) -> Callable[[int], object]:
    zone = dt.timezone(dt.timedelta(hours=hours))
    return lambda time_s: dt.datetime.fromtimestamp(time_s, zone).strftime(time_format)


_TIME_SPELLINGS: list[Callable[[int], object]] = [
    int,
    str,
    lambda time_s: time_s * 1000,
    lambda time_s: time_s * 10**9,
    _spell("%Y-%m-%dT%H:%M:%SZ"),
    _spell("%Y-%m-%dT%H:%M:%S%z", 2),
    _spell("%Y/%m/%d %H:%M:%S"),
    _spell("%d.%m.%Y %H:%M:%S"),
    _spell("%a, %d %b %Y %H:%M:%S GMT"),
]
_OBSCURE_TIME_SPELLINGS = [_spell("%d/%m/%y %H:%M:%S"), _spell("DT#%Y-%m-%d-%H:%M:%S"), int]


class _Writer:
    """The measurements of one recording, and its choices of field names and spellings."""

    def __init__(self, rng: random.Random, *, is_obscure: bool) -> None:
        pattern = rng.choice(["pump-{}", "A4C138F0000{}", "110000{}"])
        self.devices = [pattern.format(number) for number in range(1, rng.randint(3, 4))]
        self.names = rng.sample(["temperature", "humidity", "power", "flow", "rpm"], rng.randint(2, 3))
        self.times = [_START_S + 60 * number for number in range(rng.randint(2, 3))]
        # The devices report at different seconds, so that no collision gives a merge away.
        self.skew = dict(zip(self.devices, itertools.count(0, rng.choice([0, 7]))))
        cells = [*itertools.product(self.devices, self.names, self.times)]
        self.values = {cell: 20.25 + number for number, cell in enumerate(cells)}
        self.device_key = rng.choice(["device_id", "deviceName", "serial", "devEUI"])
        self.name_key = rng.choice(["name", "tag", "metric"])
        self.value_key = rng.choice(["value", "v", "Value"])
        self.time_key = rng.choice(["ts", "time", "Timestamp", "measured_at"])
        self.spell_time = rng.choice(_TIME_SPELLINGS)
        self.spell_value: Callable[[float], object] = rng.choice([float, float, str, "{} kWh".format])
        self.has_extras = rng.random() < 0.5
        self.encode: Callable[[Any], bytes] = rng.choice([_to_json, _to_json, msgspec.msgpack.encode])
        if is_obscure:
            self.device_key, self.name_key = rng.choice([("wo", "was"), ("quelle", "art")])
            self.time_key, self.spell_time = "wann", rng.choice(_OBSCURE_TIME_SPELLINGS)
            self.spell_value = rng.choice([float, float, lambda value: str(value).replace(".", ",")])
            if pattern[0].isdecimal():
                self.skew = dict.fromkeys(self.devices, 0)  # Otherwise nothing shows that the number is no reading.

    def time(self, device: str, time_s: int) -> dict[str, object]:
        return {self.time_key: self.spell_time(time_s + self.skew[device])}

    def value(self, device: str, name: str, time_s: int) -> object:
        return self.spell_value(self.values[device, name, time_s])

    def fields(self, device: str, time_s: int) -> dict[str, object]:
        return {name: self.value(device, name, time_s) for name in self.names}

    def pairs(self, device: str, time_s: int) -> list[dict[str, object]]:
        return [{self.name_key: name, self.value_key: value} for name, value in self.fields(device, time_s).items()]

    def extras(self, time_s: int) -> dict[str, object]:
        """Return fields that are not readings."""
        return {"seq": time_s % 1000, "msgId": f"m{time_s}", "gateway_id": 4711} if self.has_extras else {}

    def reports(self) -> Iterator[tuple[str, int]]:
        return ((device, time_s) for time_s in self.times for device in self.devices)


def _to_json(value: Any) -> bytes:
    return json.dumps(value).encode()


_Messages = Iterator[tuple[str, Any]]


def _flat(w: _Writer) -> _Messages:
    for device, t in w.reports():
        yield f"site/{device}/events", w.fields(device, t) | w.time(device, t) | w.extras(t)


def _shadow(w: _Writer) -> _Messages:
    for device, t in w.reports():
        yield f"$aws/things/{device}/shadow/update", {"state": {"reported": w.fields(device, t) | w.time(device, t)}}


def _one_topic(w: _Writer) -> _Messages:
    for device, t in w.reports():
        yield "plant/events", {"meta": {w.device_key: device} | w.time(device, t), "data": w.fields(device, t)}


def _one_value_each(w: _Writer) -> _Messages:
    for device, t in w.reports():
        for pair in w.pairs(device, t):
            yield "plant/data", {w.device_key: device} | pair | w.time(device, t)


def _list_of_devices(w: _Writer) -> _Messages:
    for t in w.times:
        records = [{w.device_key: device} | w.time(device, t) | w.fields(device, t) for device in w.devices]
        yield "gateway/gw7/up", {"sensors": records} | w.extras(t)


def _list_of_pairs(w: _Writer) -> _Messages:
    for device, t in w.reports():
        yield f"plc/{device}", {"tags": w.pairs(device, t)} | w.time(device, t) | w.extras(t)


def _list_beside_fields(w: _Writer) -> _Messages:
    for device, t in w.reports():
        first = {w.names[0]: w.value(device, w.names[0], t)}
        yield f"plc/{device}", first | {"tags": w.pairs(device, t)[1:]} | w.time(device, t)


def _nested_lists(w: _Writer) -> _Messages:
    for t in w.times:
        yield "gateway/gw7/up", [{w.device_key: d, "tags": w.pairs(d, t)} | w.time(d, t) for d in w.devices]


def _history(w: _Writer) -> _Messages:
    for device in w.devices:
        yield f"loggers/{device}", {"log": [w.time(device, t) | w.fields(device, t) for t in w.times]}


def _keyed_by_name(w: _Writer) -> _Messages:
    for device, t in w.reports():
        tags = {name: {w.value_key: value} | w.time(device, t) for name, value in w.fields(device, t).items()}
        yield f"opcua/{device}", {"Payload": tags} | w.extras(t)


def _json_in_string(w: _Writer) -> _Messages:
    for device, t in w.reports():
        yield f"cloud/{device}", _to_json({"body": json.dumps(w.fields(device, t))} | w.time(device, t))


def _line_protocol(w: _Writer) -> _Messages:
    for device, t in w.reports():
        fields = ",".join(f"{name}={w.values[device, name, t]}" for name in w.names)
        yield "influx/lines", f"air,host={device} {fields} {(t + w.skew[device]) * 10**9}".encode()


def _plain_values(w: _Writer) -> _Messages:
    for device, t in w.reports():
        for name, value in w.fields(device, t).items():
            yield f"pv/{device}/0/{name}", str(value).encode()


SHAPES: dict[str, Callable[[_Writer], _Messages]] = {
    shape.__name__.lstrip("_"): shape
    for shape in (
        _flat,
        _shadow,
        _one_topic,
        _one_value_each,
        _list_of_devices,
        _list_of_pairs,
        _list_beside_fields,
        _nested_lists,
        _history,
        _keyed_by_name,
        _json_in_string,
        _line_protocol,
        _plain_values,
    )
}


def generate_recording(rng: random.Random, shape: str, *, is_obscure: bool = False) -> Recording:
    """Return messages of this shape. Obscure ones have field names and spellings that no guess can rely on."""
    writer = _Writer(rng, is_obscure=is_obscure)
    messages = [
        (topic, value if isinstance(value, bytes) else writer.encode(value)) for topic, value in SHAPES[shape](writer)
    ]
    measurements = [
        Measurement(device, name, time_s + writer.skew[device], value)
        for (device, name, time_s), value in writer.values.items()
    ]
    return Recording(messages, measurements, shape != "plain_values")
