"""Test that presets tell values, messages without values, and messages that they do not understand apart."""

import json

import pytest

from edgewater.errors import DecodeError
from stream_jobs.ingest.mappings.learning.inference import SampledMessage, propose_mappings
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder, read_values

WEBHOOK = 'http_token = "env:TOKEN"\npreset = '
EUI = "0102030405060708"
V4 = {"deviceInfo": {"devEui": EUI}}
V3 = {"devEUI": "AQIDBAUGBwg="}
RX = {"rxInfo": [{"rssi": -70}]}


@pytest.mark.parametrize(
    ("kind", "event", "readings"),
    [
        ("up", V4 | RX | {"fCnt": 1, "data": "AQ==", "object": {"a": 1}}, {"rssi": -70, "a": 1}),
        ("up", V4 | RX, {"rssi": -70}),
        ("up", V3 | {"fCnt": 1, "data": "AQ==", "objectJSON": '{"a":1}'}, {"a": 1}),
        ("up", V4 | {"margin": 6, "batteryLevel": 75, "object": {"a": 1}}, {"margin": 6, "batteryLevel": 75, "a": 1}),
        ("up", V4 | {"location": {"latitude": 2}, "fPort": 1, "object": {"a": 1}}, {"a": 1}),
        ("status", V4 | {"margin": 6, "batteryLevel": 75}, {"margin": 6, "batteryLevel": 75}),
        ("location", V3 | {"fCnt": 1, "location": {"latitude": 2, "source": "GPS"}}, {"latitude": 2}),
        ("join", V4 | {"devAddr": "0189"}, {}),
        ("join", V3 | RX | {"devAddr": "AYk=", "dr": 1}, {}),
        ("ack", V3 | {"acknowledged": True, "fCnt": 3}, {}),
        ("txack", V4 | {"downlinkId": 5, "fCntDown": 3, "txInfo": {"power": 14}}, {}),
        ("log", V4 | {"level": "ERROR", "code": "UPLINK_CODEC"}, {}),
        ("integration", V4 | {"integrationName": "x", "object": {"a": 1}}, {}),
    ],
)
def test_chirpstack_webhook_gives_the_rows_of_its_mqtt_topic(kind, event, readings):
    payload = json.dumps(event).encode()
    expected = [(EUI, RECEIVED_US, *reading) for reading in readings.items()]
    for lines, topic in [
        (f'{WEBHOOK}"chirpstack"', ""),
        (f'{WEBHOOK}"chirpstack"', "lora"),
        ('preset = "chirpstack"', f"application/a/device/{EUI}/event/{kind}"),
    ]:
        items = make_decoder(lines).decode(topic, payload, RECEIVED_US)
        assert list_rows(items) == expected
        assert not any(item.left_out for item in items)


@pytest.mark.parametrize(
    ("preset", "topic"),
    [
        ("things-network", "v3/a/devices/d/up"),
        ("telegraf", "telegraf/x"),
        ("cloudevents", "cloudevents/x"),
        ("neuron", "/neuron/x"),
        ("meshtastic", "msh/x"),
        ("rtl_433", "rtl_433/h/events"),
    ],
)
def test_values_in_a_layout_that_the_preset_does_not_know_are_rejected(preset, topic):
    decoder = make_decoder(f'preset = "{preset}"')
    with pytest.raises(DecodeError):
        decoder.decode(topic, b'{"temperature": 21}', RECEIVED_US)
    assert decoder.decode(topic, b"", RECEIVED_US) == []


@pytest.mark.parametrize("keys", ["", 'fields = ["level"]', 'stream = "s"\ncolumns = { level = "int64" }'])
def test_undecoded_uplink_is_rejected_unless_it_is_ignored(keys):
    payload = b'{"end_device_ids": {"device_id": "d"}, "uplink_message": {"frm_payload": "1234"}}'
    lines = f'{WEBHOOK}"things-network"\n{keys}\n'
    with pytest.raises(DecodeError, match="frm_payload was not decoded"):
        make_decoder(lines).decode("up", payload, RECEIVED_US)
    assert make_decoder(lines + 'ignore = ["frm_payload"]').decode("up", payload, RECEIVED_US) == []
    assert make_decoder(lines).decode("join", b'{"end_device_ids": {}, "join_accept": {}}', RECEIVED_US) == []


def test_value_named_time_and_a_senml_sum_are_stored():
    uplink = b'{"uplink_message": {"decoded_payload": {"time": 30}}}'
    assert read_values(make_decoder('preset = "things-network"'), "v3/a/devices/d/up", uplink) == {"time": 30}
    pack = b'[{"bs": 100, "n": "power", "v": 2, "s": 5}, {"n": "gas", "s": 7}]'
    assert read_values(make_decoder('preset = "senml"'), "senml/d", pack) == {
        "power": 2, "power.sum": 105, "gas.sum": 107
    }  # fmt: skip


@pytest.mark.parametrize("preset", ["senml", "number"])
@pytest.mark.parametrize(
    "fields",
    ['"v":1,"t":1e303', '"v":1,"t":1e999,"bt":-1e999', '"v":1,"t":HUGE', '"v":HUGE,"bv":0.5', '"s":HUGE,"bs":0.5'],
)
def test_senml_number_beyond_float64_rejects_only_its_message(preset, fields):
    decoder = make_decoder(f'preset = "{preset}"\ntopic = "#"')
    payload = f'[{{"n":"a",{fields}}}]'.replace("HUGE", "9" * 400)

    with pytest.raises(DecodeError, match="beyond what float64 can hold"):
        read_values(decoder, "senml/pump", payload.encode())
    assert read_values(decoder, "senml/pump", b'[{"n":"a","v":1}]') == {"a": 1}


@pytest.mark.parametrize("topic", ["homie", "homie/5", "homie/5/pump", "homie/5/pump/motor"])
def test_homie_skips_a_topic_without_a_property(topic):
    assert read_values(make_decoder('preset = "homie"'), topic, b"1") == {}


def test_thingsboard_topic_of_one_level_takes_the_device_from_the_mapping():
    lines = f'{WEBHOOK}"thingsboard"'

    assert read_values(make_decoder(f'{lines}\ndevice = "pump"'), "telemetry", b'{"a":1}') == {"a": 1}
    with pytest.raises(DecodeError, match="see the mapping's `device`"):
        read_values(make_decoder(lines), "telemetry", b'{"a":1}')


def test_owntracks_waypoint_is_not_the_position_of_the_phone():
    decoder = make_decoder('preset = "owntracks"')
    for kind, expected in (("location", {"lat": 48.1, "lon": 11.5}), ("waypoint", {})):
        payload = json.dumps({"_type": kind, "tst": 1767323045, "lat": 48.1, "lon": 11.5}).encode()
        assert read_values(decoder, "owntracks/ann/phone", payload) == expected


@pytest.mark.parametrize(
    ("payload", "expected"),
    [({"voltage": 4}, {"voltage": 4, "packet_id": 4000000001}), (0, {"payload": 0, "packet_id": 4000000001}), ({}, {})],
)
def test_meshtastic_stores_the_id_of_a_packet_with_its_values(payload, expected):
    packet = json.dumps({"from": 255, "id": 4000000001, "payload": payload}).encode()
    assert read_values(make_decoder('preset = "meshtastic"'), "msh/EU/2/json/c/!1", packet) == expected


@pytest.mark.parametrize("waypoint_type", ["waypoint", "position"])
def test_meshtastic_waypoint_is_not_the_position_of_its_sender(waypoint_type):
    place = {"latitude_i": 481000000, "longitude_i": 115000000}
    waypoint = {"id": 9, "name": "camp", "description": "", "expire": 0, "locked_to": 0, **place}
    decoder = make_decoder('preset = "meshtastic"')

    for kind, payload, expected in (("position", place, place), (waypoint_type, waypoint, {})):
        packet = json.dumps({"from": 255, "type": kind, "payload": payload}).encode()
        assert read_values(decoder, "msh/EU/2/json/c/!1", packet) == expected


def test_learn_infers_no_mapping_from_a_meshtastic_waypoint():
    packet = {"from": 255, "type": "waypoint", "payload": {"latitude_i": 481000000, "longitude_i": 115000000}}

    proposal = propose_mappings([SampledMessage("msh/EU/2/json/c/!1", json.dumps(packet).encode())])

    assert "[[mappings]]" not in proposal.text
    assert "the preset meshtastic takes nothing from it" in proposal.text
