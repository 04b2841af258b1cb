"""Test decoding third-party messages: Zigbee2MQTT, Tasmota, plain values and invalid payloads."""

import json
from pathlib import Path

import pytest

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.decoding import payloads
from stream_jobs.ingest.mappings.decoding.decode import DecodedItem, MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings

RECEIVED_US = 1_790_000_000_000_000


def decoder(text: str, payload_bytes_max: int = 65536) -> MessageDecoder:
    """Return a decoder for the mapping whose table has these lines."""
    return MessageDecoder(parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{text}')[0], payload_bytes_max)


def decode(text: str, topic: str, payload: bytes) -> list[DecodedItem]:
    """Decode one message with the mapping `text`, and return its items."""
    return decoder(text).decode(topic, payload, RECEIVED_US)


def reason(text: str, topic: str, payload: bytes) -> str:
    """Return the reason why the message is rejected."""
    with pytest.raises(DecodeError) as caught:
        decode(text, topic, payload)
    return str(caught.value)


ZIGBEE = 'preset = "zigbee2mqtt"'
TASMOTA = 'preset = "tasmota"'
NUMBER = 'preset = "number"'
ANY = 'topic = "plant/+/state"\ndevice = "{1}"\n'
SENSOR = {
    "temperature": 21.5, "humidity": 40, "battery": 97, "linkquality": 120, "contact": True, "action": "single",
    "last_seen": "2026-01-02T03:04:05+01:00", "update_available": False, "voltage": None,
    "update": {"installed_version": 16777241, "latest_version": 16777241, "state": "idle"},
}  # fmt: skip
LIGHT = {
    "state": "ON",
    "brightness": 215,
    "color": {"x": 0.46, "y": 0.41},
    "color_mode": "xy",
    "last_seen": 1767319445123,
}
PLUG = {
    "Time": "2026-01-01T00:00:00", "DS18B20": {"Id": "01131B123456", "Temperature": 20.6}, "TempUnit": "C",
    "ENERGY": {"TotalStartTime": "2024-11-23T15:33:47", "Total": 0.017, "TotalTariff": [0.0, 0.017], "Power": 26},
}  # fmt: skip
STATE = {
    "Time": "2026-01-01T00:00:00", "Uptime": "0T13:20:12", "UptimeSec": 48012, "POWER": "ON",
    "SleepMode": "Dynamic", "Wifi": {"AP": 1, "SSId": "home", "RSSI": 64},
}  # fmt: skip


def test_zigbee_sensor_gives_readings_at_its_last_seen_time() -> None:
    (item,) = decode(ZIGBEE, "zigbee2mqtt/kitchen door", json.dumps(SENSOR).encode())
    assert item.readings == {"temperature": 21.5, "humidity": 40, "battery": 97, "linkquality": 120, "contact": 1}
    assert (item.device, item.time_us, item.time_received) == ("kitchen-door", 1_767_319_445_000_000, False)


def test_zigbee_light_gives_its_state_and_dotted_nested_names() -> None:
    (item,) = decode(ZIGBEE, "zigbee2mqtt/kitchen/lamp", json.dumps(LIGHT).encode())
    assert item.readings == {"state": 1, "brightness": 215, "color.x": 0.46, "color.y": 0.41}
    assert (item.device, item.time_us) == ("kitchen-lamp", 1_767_319_445_123_000)


@pytest.mark.parametrize("payload", [b"offline", b'{"state":"offline"}'])
def test_zigbee_availability_is_a_reading_of_the_same_device(payload: bytes) -> None:
    (item,) = decode(ZIGBEE, "zigbee2mqtt/kitchen/lamp/availability", payload)
    assert (item.device, item.readings) == ("kitchen-lamp", {"availability": 0.0})


@pytest.mark.parametrize("topic", ["bridge/state", "bridge/devices", "bridge/request/x/y", "lamp/set", "a/b/get/state"])
def test_zigbee_bridge_and_command_topics_are_skipped(topic: str) -> None:
    assert decode(ZIGBEE, f"zigbee2mqtt/{topic}", b"\xff") == []


def test_zigbee_preset_works_under_another_base_topic() -> None:
    text = f'{ZIGBEE}\ntopic = "home/z/#"\ndevice = "{{2:}}"'
    assert decode(text, "home/z/a/b", b'{"x":1}')[0].device == "a-b"
    assert decode(text, "home/z/a/b/availability", b"online")[0].device == "a-b"


def test_tasmota_sensor_gives_nested_names_and_local_time() -> None:
    (item,) = decode(f'{TASMOTA}\ntimezone = "Europe/Vienna"', "tele/plug/SENSOR", json.dumps(PLUG).encode())
    assert item.readings == {
        "DS18B20.Temperature": 20.6, "ENERGY.Total": 0.017, "ENERGY.TotalTariff.0": 0, "ENERGY.TotalTariff.1": 0.017,
        "ENERGY.Power": 26,
    }  # fmt: skip
    assert (item.device, item.time_us) == ("plug", 1_767_222_000_000_000)


def test_tasmota_state_and_last_will_become_readings() -> None:
    (item,) = decode(TASMOTA, "tele/plug/STATE", json.dumps(STATE).encode())
    assert item.readings == {"UptimeSec": 48012, "POWER": 1, "Wifi.AP": 1, "Wifi.RSSI": 64}
    assert decode(TASMOTA, "tele/plug/LWT", b"Online")[0].readings == {"LWT": 1}
    assert decode(TASMOTA, "tele/plug/INFO1", b'{"Info1":{"Version":"14.2.0(tasmota)"}}') == []


def test_unset_tasmota_clock_falls_back_to_the_time_of_receipt() -> None:
    (item,) = decode(TASMOTA, "tele/plug/SENSOR", b'{"Time":"1970-01-01T00:33:28","A":{"B":1}}')
    assert (item.time_us, item.time_received) == (RECEIVED_US, True)


@pytest.mark.parametrize(
    ("payload", "value"),
    [(b"21.5", 21.5), (b" 21.5\n", 21.5), (b"-3", -3), (b"true", 1), (b"OFF", 0), (b'"ON"', 1), (b'"7.25"', 7.25)],
)
def test_plain_value_becomes_one_reading_named_after_the_last_level(payload: bytes, value: float) -> None:
    (item,) = decode(NUMBER, "sensors/attic/temperature", payload)
    assert (item.device, item.readings) == ("attic", {"temperature": value})


def test_array_of_objects_gives_several_items_and_array_of_numbers_indexed_names() -> None:
    text = 'topic = "gateway"\ndevice = "{field:id}"\ntime = "at"\nignore = ["id"]'
    payload = b'[{"id":"a","at":1767319445,"x":1},{"id":17,"x":2}]'
    assert [(i.device, i.readings, i.time_received) for i in decode(text, "gateway", payload)] == [
        ("a", {"x": 1}, False), ("17", {"x": 2}, True)
    ]  # fmt: skip
    assert decode(NUMBER, "sensors/a/v", b"[1,2.5]")[0].readings == {"v.0": 1, "v.1": 2.5}
    assert decode(NUMBER, "sensors/a/v", b"[]") == []


def test_fields_setting_limits_the_readings() -> None:
    text = f'{ANY}fields = ["a", "b.c", "missing"]\nvalues = {{ running = 1 }}\nnames = {{ a = "speed" }}'
    assert decode(text, "plant/p/state", b'{"a":"12.5","b":{"c":"running"},"z":1}')[0].readings == {
        "speed": 12.5, "b.c": 1
    }  # fmt: skip
    assert decode(text, "plant/p/state", b'{"a":"fast"}')[0].texts == {"speed": "fast"}


def test_custom_stream_preserves_column_types_exactly() -> None:
    text = (
        f'{ANY}stream = "events"\n[mappings.columns]\ncounter = "int64"\nwhat = {{ type = "string", field = "a.b" }}\n'
        'all = { type = "string", field = "a" }\nok = "bool"\nwhen = "timestamp"\nlevel = "float64"\ngone = "int64"\n'
    )
    payload = b'{"counter":9007199254740993,"a":{"b":"x"},"ok":true,"when":"2026-01-02T03:04:05.000006Z","level":3}'
    (item,) = decode(text, "plant/p/state", payload)
    assert item.row == (9007199254740993, "x", '{"b":"x"}', True, 1_767_323_045_000_006, 3.0, None)
    with pytest.raises(DecodeError, match="its fields are other"):
        decode(text, "plant/p/state", b'{"other":1}')
    assert "lone surrogate" in reason(text, "plant/p/state", b'{"a":{"b":"\\ud800"}}')


@pytest.mark.parametrize(
    ("payload", "word"),
    [
        (b"\xff\xfe", "not UTF-8"),
        (b'{"a":1', "neither JSON"),
        (b'{"a', "string starting at character 1"),
        (b'{"a":1e999}', "beyond what float64"),
        (b'{"a":1,"a":2}', "'a' is there twice"),
        (b'{"a":' + b"9" * 5000 + b"}", "neither JSON"),
        (b"[" * 30_000 + b"]" * 30_000, "nested deeper"),
        (b'{"a":' * 17 + b"1" + b"}" * 17, "nested deeper"),
        (b'{"a.b":1,"a":{"b":2}}', "two fields"),
        (b'{"' + b"n" * 16_385 + b'":1}', "name of 16385 bytes"),
        (b'{"\\ud800":1}', "not UTF-8 text"),
        (b'"' + b"x" * 70_000 + b'"', "payload of 70002 bytes"),
    ],
)
def test_invalid_payload_is_rejected_with_its_reason(payload: bytes, word: str) -> None:
    assert word in reason(ANY, "plant/p/state", payload)


def test_message_without_a_valid_device_name_is_rejected_with_its_reason() -> None:
    assert "has 3 levels" in reason('topic = "plant/#"\ndevice = "{3}"', "plant/p/state", b"1")
    assert "has no field id" in reason('topic = "plant/#"\ndevice = "{field:id}"', "plant/p", b'{"x":1}')
    assert "name is empty" in reason('topic = "plant/#"\ndevice = "{1}"', "plant//state", b"1")
    assert decode('topic = "plant/#"\ndevice = "{1}"', "plant/Küche €/x", b"1")[0].device == "K-che--"
    assert decode('topic = "plant/#"\ndevice = "{1}"', "plant/../x", b"1")[0].device == "--"
    assert decode('topic = "plant/#"\ndevice = "{1}"', f"plant/{'d' * 200}/x", b"1")[0].device == "d" * 128


@pytest.mark.parametrize("payload", [b"null", b"{}", b'{"a":null,"b":"nan","c":[],"d":NaN}', b"", b" \0", b"nan"])
def test_message_with_nothing_mapped_gives_no_items(payload: bytes) -> None:
    assert decode(ANY, "plant/p/state", payload) == []


@pytest.mark.parametrize(
    ("payload", "readings", "texts"),
    [
        (b'{"t":21.5,"h":NaN,"state":"on","door":true}\0', {"t": 21.5, "state": 1, "door": 1}, {}),
        (
            b'{"BASE":"007970903","P":" 780 ","mode":"eco"}',
            {"BASE": 7970903, "P": 780},
            {"BASE": "007970903", "mode": "eco"},
        ),
        (b"idle", {}, {"state": "idle"}),
        (b'{"n":9007199254740993}', {"n": 9007199254740992}, {"n": "9007199254740993"}),
        (b'{"a":-Infinity}', {}, {"a": "-Infinity"}),
    ],
)
def test_values_are_converted_as_for_files_and_functions(
    payload: bytes, readings: dict[str, float], texts: dict[str, str]
) -> None:
    (item,) = decode(ANY, "plant/p/state", payload)
    assert (item.readings, dict(item.texts), item.left_out) == (readings, texts, ())


def test_invalid_value_is_skipped_and_the_others_are_kept() -> None:
    (item,) = decode(ANY, "plant/p/state", b'{"a":1e999,"b":2,"\\ud800":3,"":4}')
    assert item.readings == {"b": 2}
    assert [text.split()[1] for text in item.left_out] == ["'a'", "'\\ud800'", "''"]
    assert item.left_out_paths == ("0:a", "0:\ud800", "0:")


def test_reading_name_comes_from_the_topic_or_a_field() -> None:
    text = 'topic = "N/+/#"\ndevice = "gx-{1}"\nreading = "{2:}"'
    assert decode(text, "N/b0/battery/1/Soc", b'{"value":87,"max":100}')[0].readings == {"battery-1-Soc": 87}
    assert decode(text, "N/b0/battery/1/Soc", b'{"value":null}') == []
    assert decode(text, "N/b0/battery/1/Soc", b'{"soc":87}')[0].readings == {"soc": 87}
    text = 'topic = "p"\ndevice = "d"\nreading = "{field:tag}"\nvalue = "val"'
    assert decode(text, "p", b'{"tag":"flow","val":{"l":1,"h":2}}')[0].readings == {"flow.l": 1, "flow.h": 2}


def test_nested_messages_inherit_missing_fields_from_the_payload() -> None:
    text = 'topic = "p"\ndevice = "{field:node}"\nitems = "tags"\nreading = "{field:name}"\ntime = "at"'
    payload = b'{"node":"plc","at":1767319445,"tags":[{"name":"a","value":1},{"name":"b","value":2,"at":1767319446}]}'
    first, second = decode(text, "p", payload)
    assert (first.device, first.time_us, first.readings) == ("plc", 1_767_319_445_000_000, {"a": 1})
    assert (second.device, second.time_us, second.readings) == ("plc", 1_767_319_446_000_000, {"b": 2})
    assert [item.readings for item in decode(text, "p", b'{"node":"plc","name":"c","value":3}')] == [{"c": 3}]


def test_device_names_in_any_script_stay_distinct_or_are_reported() -> None:
    rooms = decoder('topic = "home/+"\ndevice = "{1}"')
    names = [
        "\u53a8\u623f",
        "\u5367\u5ba4",
        "\u043a\u0443\u0445\u043d\u044f",
        "\u0441\u043f\u0430\u043b\u044c\u043d\u044f",
        "a b",
    ]
    assert len({rooms.decode(f"home/{name}", b"1", RECEIVED_US)[0].device for name in names}) == 5
    assert rooms.device_names.collisions == {}
    rooms.decode("home/a-b", b"1", RECEIVED_US)
    assert rooms.device_names.collisions == {"a-b": ("a b", "a-b")}


def test_senml_is_recognized_without_configuration() -> None:
    text = 'topic = "senml/+"\ndevice = "{1}"'
    found = decode(text, "senml/hut", b'[{"n":"temp","u":"Cel","v":21.5},{"n":"hum","t":-5,"v":40}]')
    assert [(item.device, item.readings) for item in found] == [("hut", {"temp": 21.5}), ("hut", {"hum": 40})]
    assert [item.time_us - RECEIVED_US for item in found] == [0, -5_000_000]
    found = decode(text, "senml/hut", b'[{"bn":"a/","n":"t","v":1},{"bn":"b/","n":"t","v":2}]')
    assert [item.readings for item in found] == [{"a/t": 1}, {"b/t": 2}]


def test_duplicate_key_among_thousands_is_found_quickly() -> None:
    """Otherwise any publisher could keep the process busy for most of a second with each message."""
    payload = b"{" + b",".join(b'"%x":1' % number for number in range(7000)) + b',"%x":1}' % 6999
    assert f"'{6999:x}' is there twice" in reason(ANY, "plant/a/state", payload)
    comparisons = 0

    class Name(str):
        __slots__ = ()
        __hash__ = str.__hash__

        def __eq__(self, other: object) -> bool:
            nonlocal comparisons
            comparisons += 1
            return super().__eq__(other)

    with pytest.raises(DecodeError, match="'699' is there twice"):
        payloads._build_object([(Name(number), 1) for number in [*range(700), 699]])
    assert comparisons < 700
