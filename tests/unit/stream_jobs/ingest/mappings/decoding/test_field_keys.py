"""Test that a mapping's keys apply to the fields that the user sees in a message, with every preset and format."""

import json

import pytest

from edgewater.cli.main import main
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values

VALUES = {"a": 1, "b": 2}
METRICS = [{"name": name, "value": value} for name, value in VALUES.items()]
TELEGRAF = {"name": "m", "tags": {"host": "h", "x": "y"}, "fields": VALUES}
INFLUX = 'format = "influx"\ntopic = "#"\ndevice = "d"'
UPLINK = {"uplink_message": {"f_cnt": 9, "decoded_payload": VALUES}}

MESSAGES = {
    # The mapping, the topic, the message, the start of the readings' names, and the envelopes of the values.
    "things-network": ("", "v3/x/devices/d/up", UPLINK, "", ["uplink_message.decoded_payload", "decoded_payload"]),
    "chirpstack": ("", "application/x/device/d/event/up", {"object": VALUES}, "", ["object"]),
    "telegraf": ("", "telegraf/x", TELEGRAF, "m.y.", ["fields", "m"]),
    "influx": (INFLUX, "t", "m,x=y a=1,b=2", "m.y.", ["fields", "m"]),
    "thingsboard": ("", "v1/devices/me/telemetry", {"ts": 5, "values": VALUES}, "", ["values"]),
    "cloudevents": ("", "cloudevents/x", {"data": VALUES}, "", ["data"]),
    "meshtastic": ("", "msh/x", {"from": 1, "payload": VALUES}, "", ["payload"]),
    "neuron": ("", "/neuron/x", {"node": "d", "group": "g", "values": VALUES}, "g.", ["values", "g"]),
    "openmqttgateway": ("", "home/g/BTtoMQTT/d", VALUES, "", []),
    "rtl_433": ("", "rtl_433/h/events", {"model": "d", **VALUES}, "", []),
    "homie": ("", "homie/d/n/p", VALUES, "n/p.", []),
    "zwave": ("", "zwave/d/49/endpoint_0/p", {"value": VALUES}, "p.", ["value"]),
    "victron": ("", "N/x/battery/0/p", {"value": VALUES}, "p.", ["value"]),
    "senml": ("", "senml/d", [{"n": "a", "v": 1}, {"n": "b", "v": 2}], "", []),
    "sparkplug": ("", "spBv1.0/g/DDATA/n/d", {"metrics": METRICS}, "", []),
    "shelly": ("", "d/events/rpc", {"params": VALUES}, "", ["params"]),
    "shelly status": ('preset = "shelly"\ntopic = "#"', "d/status/em:0", VALUES, "em:0.", []),
    "zigbee2mqtt": ("", "zigbee2mqtt/d", VALUES, "", []),
    "items": ('topic = "#"\ndevice = "d"\nitems = "x.*"', "t", {"x": [VALUES]}, "", ["x", "x.*"]),
}


def encode(message):
    return (message if isinstance(message, str) else json.dumps(message)).encode()


@pytest.mark.parametrize("name", MESSAGES)
def test_keys_apply_to_each_spelling_of_a_field(name):
    lines, topic, message, start, envelopes = MESSAGES[name]
    lines = lines or f'preset = "{name}"'
    payload = encode(message)
    for field in ["a", *(f"{envelope}.a" for envelope in envelopes)]:
        expected = {
            f'fields = ["{field}"]': {f"{start}a": 1},
            f'ignore = ["{field}"]': {f"{start}b": 2},
            f'names = {{ "{field}" = "c" }}': {f"{start}c": 1, f"{start}b": 2},
            f'scale = {{ "{field}" = 10 }}': {f"{start}a": 10, f"{start}b": 2},
        }
        if (name, field) == ("neuron", "g.a"):
            expected['names = { "g.a" = "c" }'] = {"c": 1, "g.b": 2}  # This is the reading's whole name.
        if (name, field) == ("items", "x.*.a"):
            del expected['scale = { "x.*.a" = 10 }']  # In `scale`, a star is any text of the reading's name.
        for key, readings in expected.items():
            assert read_values(make_decoder(f"{lines}\n{key}"), topic, payload) == readings, key

        column = f'stream = "s"\ncolumns = {{ c = {{ type = "int64", field = "{field}" }} }}'
        items = make_decoder(f"{lines}\n{column}").decode(topic, payload, RECEIVED_US)
        assert [item.row for item in items] == [(1,)], column


def test_fields_selects_plain_values_only_where_the_preset_is_for_those():
    decoder = make_decoder('preset = "number"\nfields = ["temp"]')
    assert [read_values(decoder, f"sensors/d/{name}", b"1") for name in ("temp", "rh")] == [{"temp": 1}, {}]
    assert read_values(make_decoder('preset = "tasmota"\nfields = ["x"]'), "tele/d/LWT", b"Online") == {"LWT": 1}


def test_fields_reaches_beside_the_values():
    decoder = make_decoder('preset = "things-network"\nfields = ["b", "uplink_message.f_cnt"]')
    assert read_values(decoder, "v3/x/devices/d/up", encode(UPLINK)) == {"b": 2, "uplink_message.f_cnt": 9}
    decoder = make_decoder('preset = "victron"\nfields = ["value", "max"]')
    assert read_values(decoder, "N/x/battery/0/Soc", b'{"value":8,"min":0,"max":9}') == {"Soc": 8, "Soc.max": 9}


@pytest.mark.parametrize("path", ["log", "object.log", "object.log.*"])
def test_items_splits_the_values_of_a_preset(path):
    log = [{"at": 1_767_319_445, "name": "a", "value": 1}, {"at": 1_767_319_446, "name": "b", "value": 2}]
    decoder = make_decoder(f'preset = "chirpstack"\nitems = "{path}"\ntime = "at"\nreading = "{{field:name}}"')
    items = decoder.decode("application/x/device/d/event/up", encode({"object": {"log": log}}), RECEIVED_US)
    assert list_rows(items) == [("d", 1_767_319_445_000_000, "a", 1), ("d", 1_767_319_446_000_000, "b", 2)]


def test_whole_name_wins_over_the_field():
    decoder = make_decoder(f'{INFLUX}\nnames = {{ a = "short", "m.y.a" = "whole" }}\nscale = {{ b = 3, "m.y.*" = 5 }}')
    assert read_values(decoder, "t", b"m,x=y a=1,b=1\nm,x=z a=1,b=1") == {
        "whole": 1, "m.y.b": 5, "m.z.short": 1, "m.z.b": 3
    }  # fmt: skip


@pytest.mark.parametrize(
    ("lines", "key"),
    [
        ('preset = "number"\ntime = "at"', "time"),
        ('preset = "victron"\ntimezone = "Europe/Vienna"', "timezone"),
        ('preset = "senml"\nitems = "e"', "items"),
        ('preset = "tasmota"\ntags = []', "tags"),
        (f'{INFLUX}\ntime = "at"', "time"),
        ('format = "sparkplug"\nvalue = "v"', "value"),
        ('preset = "ruuvi"\nstream = "s"\ncolumns = { a = "int64" }\noffset = { a = 1 }', "offset"),
        ('preset = "ruuvi"\nignore = ["a"]\nnames = { a = "b" }', "names"),
    ],
)
def test_useless_key_is_a_warning_with_its_line(lines, key):
    (warning,) = make_decoder(lines).mapping.warnings
    assert f"`{key}` has no effect" in warning
    assert warning.endswith(f"(m.toml:{3 + lines.count(chr(10))})")


def test_range_of_levels_with_a_dash_is_a_warning_that_names_the_right_form():
    (warning,) = make_decoder('topic = "plant/+/+"\ndevice = "{1-2}"').mapping.warnings
    assert warning.startswith("{1-2} in `device` is only level 1 of the topic; write {1:3}")
    assert make_decoder('topic = "plant/+/+"\ndevice = "{1}-{2}-{1:-1}"').mapping.warnings == ()


def test_check_names_useless_keys_and_entries_that_match_nothing(tmp_path, capsys):
    config = tmp_path / "m.toml"
    config.write_text(
        '[[mappings]]\nname = "m"\npreset = "telegraf"\nitems = "x"\nfields = ["a", "b", "f"]\n'
        'ignore = ["fields.b", "i"]\nnames = { a = "c", n = "d" }'
    )
    arguments = ["--config", str(config), "--topic", "telegraf/x", "--payload", json.dumps(TELEGRAF)]
    assert main(["mapping", "check", *arguments]) == 0
    output = capsys.readouterr()
    assert "warning: mapping m: `items` has no effect" in output.err
    notes = [line.partition(" gives")[0].partition(" matches")[0] for line in output.out.splitlines()]
    assert [note for note in notes if note.startswith("note:")] == [
        "note: b, f in `fields`", "note: i in `ignore`", "note: n in `names`"
    ]  # fmt: skip


def test_metric_with_its_value_in_another_field_is_left_out_until_the_mapping_names_that_field():
    metrics = [{"name": "a", "value": 1}, {"name": "b", "doubleValue": 2.5}, {"name": "c", "value": None}]
    message = ("spBv1.0/g/DDATA/n/d", encode({"metrics": metrics}), RECEIVED_US)

    (item,) = make_decoder('preset = "sparkplug"').decode(*message)
    assert (item.readings, item.left_out_paths) == ({"a": 1.0}, ("1:metrics.doubleValue",))

    corrected = make_decoder('preset = "sparkplug"\nvalue = "doubleValue"').mapping
    (replayed,) = MessageDecoder(corrected, 1000, frozenset(item.left_out_paths)).decode(*message)
    assert (replayed.readings, replayed.left_out) == ({"b": 2.5}, ())

    (item,) = make_decoder('preset = "sparkplug"\nignore = ["doubleValue"]').decode(*message)
    assert (item.readings, item.left_out) == ({"a": 1.0}, ())
