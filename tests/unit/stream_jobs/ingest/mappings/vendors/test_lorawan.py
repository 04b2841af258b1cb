"""Test that ChirpStack's battery level is stored only if the device has measured it."""

import json

import pytest

from tests.support.data.mapped_rows import RECEIVED_US, make_decoder, read_values

STATUS_TOPIC = "application/a/device/01/event/status"
UNKNOWN = {"batteryLevelUnavailable": True}
EXTERNAL_POWER = {"externalPowerSource": True}


def make_event(**fields):
    status = {"margin": 7, "externalPowerSource": False, "batteryLevelUnavailable": False, "batteryLevel": 0}
    return json.dumps({"deviceInfo": {"devEui": "01"}, **status, **fields}).encode()


@pytest.mark.parametrize(("source", "topic"), [("", STATUS_TOPIC), ('http_token = "env:TOKEN"', "lora")])
@pytest.mark.parametrize(
    ("fields", "readings"),
    [
        (UNKNOWN, {"margin": 7, "externalPowerSource": 0}),
        (EXTERNAL_POWER, {"margin": 7, "externalPowerSource": 1}),
        ({"batteryLevel": 9.5}, {"margin": 7, "externalPowerSource": 0, "batteryLevel": 9.5}),
        ({}, {"margin": 7, "externalPowerSource": 0, "batteryLevel": 0}),
    ],
)
def test_battery_level_is_stored_unless_a_flag_says_that_there_is_none(source, topic, fields, readings):
    decoder = make_decoder(f'preset = "chirpstack"\n{source}')
    assert read_values(decoder, topic, make_event(**fields)) == readings


@pytest.mark.parametrize("flag", [UNKNOWN, EXTERNAL_POWER])
def test_fields_and_columns_do_not_bring_an_unknown_level_back(flag):
    selecting = make_decoder('preset = "chirpstack"\nfields = ["margin", "batteryLevel"]')
    assert read_values(selecting, STATUS_TOPIC, make_event(**flag)) == {"margin": 7}

    table = make_decoder(
        'preset = "chirpstack"\nstream = "s"\ncolumns = { margin = "int64", batteryLevel = "float64" }'
    )
    (item,) = table.decode(STATUS_TOPIC, make_event(**flag), RECEIVED_US)
    assert [*item.row] == [7, None]


def test_level_from_the_devices_own_decoder_is_stored_despite_the_flags():
    uplink = make_event(**UNKNOWN, object={"batteryLevel": 80})
    readings = read_values(make_decoder('preset = "chirpstack"'), "application/a/device/01/event/up", uplink)
    assert readings["batteryLevel"] == 80
