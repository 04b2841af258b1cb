"""The fast path for objects must give exactly what the general decoder gives, whatever its caches hold."""

import json
import random
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoding import decode, decoded_items, json_fast_path
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.decoding.payloads import DEPTH_MAX, PAYLOAD_BYTES_MAX
from stream_jobs.ingest.mappings.definition.config import parse_mappings

PLAIN = 'topic = "s/#"\ndevice = "{1}"\n'
PLAIN_TOPICS = ["s/one/level", "s/one/flow", "s/two/a"]
MAPPINGS = {
    "no keys": (PLAIN, PLAIN_TOPICS),
    "time": (PLAIN + 'time = "b"\ntimezone = "Europe/Berlin"', PLAIN_TOPICS),
    "nested time": (PLAIN + 'time = "a.b"', PLAIN_TOPICS),
    "fields": (PLAIN + 'fields = ["b", "a.b", "value.a"]', PLAIN_TOPICS),
    "ignore and names": (PLAIN + 'ignore = ["a.a", "value.b"]\nnames = { b = "a.b", "b.a" = "c" }', PLAIN_TOPICS),
    "nested value": (PLAIN + 'value = "a.b"', PLAIN_TOPICS),
    "value and outer fields": (PLAIN + 'value = "a"\nfields = ["a", "b"]', PLAIN_TOPICS),
    "values and units": (PLAIN + 'values = { ON = 7, idle = 0, "" = -1 }\nunits = ["W"]', PLAIN_TOPICS),
    "nested device": ('topic = "s/#"\ndevice = "{field:a.b}"', PLAIN_TOPICS),
    "scale": (PLAIN + 'scale = { "a.*" = 0.1, b = 2 }\noffset = { a = 1 }', PLAIN_TOPICS),
    "zigbee2mqtt": ('preset = "zigbee2mqtt"', ["zigbee2mqtt/plug", "zigbee2mqtt/plug/availability"]),
    "tasmota": ('preset = "tasmota"', ["tele/plug/SENSOR", "tele/plug/STATE", "tele/plug/LWT"]),
    "victron": ('preset = "victron"', ["N/portal/battery/0/Soc", "N/portal/battery/0/Dc/0/Power"]),
}

COMMON_NAMES = ["a", "b", "value"]
"""There are few, so that layouts often differ only in the depth, order or type of a field."""
RARE_NAMES = [
    "a.b", "\\u0061", "", "ü", 'q\\"', "{", "\\ud800", "x" * 129, "state", "update", "last_seen", "Time", "TempUnit",
]  # fmt: skip
NUMBERS = ["1", "-0", "-0.0", "0.1", "2.5E3", "1e-400", "true", "false", "1790000000", "9007199254740991"]
STRINGS = [
    "idle", "ON", "off", "True", "LOCK", "online", "12", " 1.5 ", "007", "1e400", "inf", "nan", "", " ", "5 W", "5 V",
    "grün", "\\u00fc\\n", "\\ud83d\\ude00", "{", "\\\\", "9007199254740993", "2026-10-25T02:30:00", "1790000000",
]  # fmt: skip
ODD_VALUES = [
    "9007199254740992", "9007199254740993", "-9007199254740993", "18446744073709551617", "1" + "0" * 400, "1e300",
    "1e400", "NaN", "-Infinity", "01", '"\\""', '"\\ud800"', '"\\udc00"', '"\udcff"', '"\t"', "[]", '[1,"x"]',
    '[{"a":1}]', '"' + "x" * 3900 + '"', '"' + "x" * 70_000 + '"',
    *('{"a":' * depth + "1" + "}" * depth for depth in range(DEPTH_MAX - 2, DEPTH_MAX + 1)),
]  # fmt: skip


Members = list[tuple[str, "str | Members"]]
"""An object as pairs of a name and a value, so that a name can be there twice. A plain value is its JSON text."""


def generate_value(rng: random.Random, depth: int) -> str | Members:
    (kind,) = rng.choices(("number", "string", "object", "null", "odd"), (30, 30, (80, 20, 0)[depth], 6, 4))
    if kind == "number":
        return rng.choice(NUMBERS)
    if kind == "string":
        return f'"{rng.choice(STRINGS)}"'
    if kind == "object":
        return generate_object(rng, depth + 1)
    return "null" if kind == "null" else rng.choice(ODD_VALUES)


def generate_object(rng: random.Random, depth: int = 0) -> Members:
    names = rng.sample(COMMON_NAMES, rng.choice((0, 1, 1, 1, 2, 2, 2, 3)))
    if rng.random() < 0.15:
        names.append(rng.choice(RARE_NAMES))
    return [(name, generate_value(rng, depth)) for name in names]


def list_objects(members: Members) -> list[Members]:
    objects = [members]
    for _, value in members:
        if isinstance(value, list):
            objects += list_objects(value)
    return objects


def change_one_field(rng: random.Random, document: Members) -> None:
    """Make a small change, because a wrong cache key only shows between layouts that are nearly the same."""
    candidates = [members for members in list_objects(document) if members]
    if not candidates:
        return
    members = rng.choice(candidates)
    index = rng.randrange(len(members))
    name, value = members[index]

    change = rng.choice(("value", "name", "move", "move"))
    if change == "value":
        members[index] = (name, generate_value(rng, 1))
    elif change == "name":
        members[index] = (rng.choice(COMMON_NAMES), value)
    else:
        del members[index]
        target = rng.choice(list_objects(document))
        target.insert(rng.choice((0, len(target))), (name, value))


def format_json(value: str | Members) -> str:
    if isinstance(value, str):
        return value
    return "{" + ",".join(f'"{name}":{format_json(inner)}' for name, inner in value) + "}"


def create_decoder(keys: str) -> MessageDecoder:
    (mapping,) = parse_mappings(Path("edgewater.toml"), f'[[mappings]]\nname = "m"\n{keys}')
    return MessageDecoder(mapping, PAYLOAD_BYTES_MAX)


def create_general_decoder(keys: str) -> MessageDecoder:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(decode, "_allows_fast_path", lambda _: False)
        return create_decoder(keys)


def describe_result(decoder: MessageDecoder, topic: str, text: str | bytes) -> str:
    """Return a text, because equality would miss the order of readings, the sign of zero and the type of a number."""
    payload = text if isinstance(text, bytes) else text.encode("utf-8", "surrogateescape")
    try:
        items = decoder.decode(topic, payload, 1_800_000_000_000_000)
    except DecodeError as error:
        return str(error)
    return repr([replace(item, texts=dict(item.texts)) for item in items])


@pytest.mark.parametrize("name", MAPPINGS)
def test_random_objects_give_the_same_items_and_errors_as_the_general_decoder(name, seed):
    keys, topics = MAPPINGS[name]
    decoder = create_decoder(keys)
    general_decoder = create_general_decoder(keys)
    rng = random.Random(f"{seed} {name}")

    for _ in range(200):
        document = generate_object(rng)
        for _ in range(5):
            topic = rng.choice(topics)
            text = format_json(document)
            expected = describe_result(general_decoder, topic, text)
            assert describe_result(decoder, topic, text) == expected, (topic, text)
            change_one_field(rng, document)


@pytest.mark.parametrize("name", [name for name, (keys, _) in MAPPINGS.items() if "preset" not in keys])
def test_binary_objects_give_the_same_items_and_errors_as_the_general_decoder(name, seed):
    keys = MAPPINGS[name][0] + '\nformat = "msgpack"'
    decoder = create_decoder(keys)
    general_decoder = create_general_decoder(keys)
    rng = random.Random(f"{seed} {name}")

    for _ in range(300):
        try:
            document = json.loads(format_json(generate_object(rng)))
            payload = msgspec.msgpack.encode(document | rng.choice([{}] * 8 + [{"b": b"12"}, {"a": "€" * 30_000}]))
        except ValueError, OverflowError:
            continue  # MessagePack has no such value.
        topic = rng.choice(PLAIN_TOPICS)
        assert describe_result(decoder, topic, payload) == describe_result(general_decoder, topic, payload), document


def test_binary_object_does_not_need_the_general_decoder(monkeypatch):
    decoder = create_decoder(PLAIN + 'format = "msgpack"')
    monkeypatch.setattr(decoder, "decode_value", None)

    (item,) = decoder.decode("s/one/state", msgspec.msgpack.encode({"level": 2, "pump": {"mode": "idle"}}), 1)

    assert (item.readings, item.texts) == ({"level": 2}, {"pump.mode": "idle"})


def test_objects_that_differ_only_in_nesting_keep_their_own_names():
    decoder = create_decoder(PLAIN)
    names_by_payload = {
        b'{"a":{"b":1},"c":{"d":2}}': ["a.b", "c.d"],
        b'{"a":{"d":1},"c":{"b":2}}': ["a.d", "c.b"],
        b'{"a":{"b":1,"d":2},"c":{}}': ["a.b", "a.d"],
        b'{"a":{},"c":{"b":1,"d":2}}': ["c.b", "c.d"],
        b'{"a":1,"c":{"b":2}}': ["a", "c.b"],
        b'{"a":{"b":1},"c":2}': ["a.b", "c"],
    }
    for payload, (first, second) in names_by_payload.items():
        (item,) = decoder.decode("s/one/state", payload, 1)
        assert item.readings == {first: 1, second: 2}


@pytest.mark.parametrize(
    ("name", "message", "numbers", "texts"),
    [
        (
            "zigbee2mqtt",
            {"state": "ON", "color": {"x": 0.3}, "effect": "blink", "update": {"state": "idle"}, "action": ""},
            {"state": 1, "color.x": 0.3},
            {"effect": "blink", "action": ""},
        ),
        (
            "tasmota",
            {"Time": "2026-01-02T03:04:05", "DS18B20": {"Id": "03A2", "Temperature": 21}, "TempUnit": "C"},
            {"DS18B20.Temperature": 21},
            {"DS18B20.Id": "03A2", "TempUnit": "C"},
        ),
    ],
)
def test_texts_and_nested_objects_do_not_need_the_general_decoder(name, message, numbers, texts, monkeypatch):
    keys, topics = MAPPINGS[name]
    decoder = create_decoder(keys)
    monkeypatch.setattr(decoder, "decode_value", None)

    (item,) = decoder.decode(topics[0], json.dumps(message).encode(), 1)
    assert (item.readings, item.texts) == (numbers, texts)


@pytest.mark.parametrize(("limit", "value"), [("ITEM_BYTES_MAX", 200), ("ITEM_READINGS_MAX", 2)])
def test_object_beyond_the_limits_of_an_item_is_split(limit, value, monkeypatch):
    for module in (decode, decoded_items, json_fast_path):
        monkeypatch.setattr(module, limit, value)
    payload = json.dumps({"a": {"b": 1, "c": "x" * 100, "d": "y" * 100}}).encode()

    items = create_decoder(PLAIN).decode("s/one/state", payload, 1)
    assert [item.rows for item in items] == [2, 1]


def test_caches_stay_bounded_when_names_and_texts_never_repeat(monkeypatch):
    monkeypatch.setattr(json_fast_path, "CACHED_BYTES_MAX", 20_000)
    decoder = create_decoder(PLAIN)
    (fast_path,) = decoder._fast_paths.values()

    for number in range(1000):
        name = f"{number:0100}"
        (item,) = decoder.decode("s/one/state", json.dumps({"a": {name: 1}}).encode(), 1)
        assert item.readings == {f"a.{name}": 1}
        decoder.decode("s/two/state", json.dumps({"lot": f"lot-{number}"}).encode(), 1)
        assert len(fast_path._layouts) * 2 * len(name) < 20_000  # A key and its layout both hold the name.

    assert fast_path._convert_string.cache_info().currsize == json_fast_path.CACHED_STRINGS_MAX
