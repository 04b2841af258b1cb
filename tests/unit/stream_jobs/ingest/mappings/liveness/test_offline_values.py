"""`ends_offline` ends the named readings that a device has sent."""

import pytest

from stream_jobs.ingest.mappings.liveness.offline_values import OfflineValues
from stream_jobs.ingest.mappings.liveness.sent_readings import SentReadings
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder
from tests.support.fakes.mapping_service import open_service
from tests.support.services.sparkplug import encode_metric, encode_payload

ZIGBEE = 'preset = "zigbee2mqtt"\nends_offline = ["power", "current"]\n'
HEATER = "zigbee2mqtt/heater"
AVAILABILITY = f"{HEATER}/availability"
ENDED = [("heater", "power")]


def list_ends(rows):
    return [(device, name) for device, _, name, value in rows if value == "unavailable"]


@pytest.mark.parametrize(
    ("keys", "value", "offline", "name"),
    [
        (
            'preset = "zigbee2mqtt"',
            ("zigbee2mqtt/d", {"power": 9, "water_leak": True}),
            ("zigbee2mqtt/d/availability", {"state": "offline"}),
            "power",
        ),
        (
            'preset = "zigbee2mqtt"\nfields = ["power"]',
            ("zigbee2mqtt/d", [{"power": 9}] * 9),
            ("zigbee2mqtt/d/availability", {"state": "offline"}),
            "power",
        ),
        (
            'preset = "tasmota"',
            ("tele/d/SENSOR", {"ENERGY": {"Power": 9, "Total": 1}}),
            ("tele/d/LWT", b"Offline"),
            "ENERGY.Power",
        ),
        ('preset = "shelly1"', ("shellies/d/relay/0/power", 9), ("shellies/d/online", False), "relay-0-power"),
        (
            'preset = "shelly"\ntopic = "#"',
            ("d/status/switch:0", {"apower": 9}),
            ("d/online", False),
            "switch:0.apower",
        ),
        ('preset = "esphome"\ntopic = "#"', ("d/sensor/power/state", 9), ("d/status", b"offline"), "power"),
        (
            'format = "sparkplug"',
            ("spBv1.0/g/NBIRTH/d", encode_payload(0, encode_metric(name="power", datatype=3, int_value=9))),
            ("spBv1.0/g/NDEATH/d", encode_payload(0)),
            "power",
        ),
    ],
)
def test_offline_message_ends_only_named_readings_that_were_sent(tmp_path, keys, value, offline, name):
    with open_service(tmp_path, f'{keys}\nends_offline = ["*power", "ENERGY.Power", "current"]') as service:
        assert list_ends(service.send(*value)) == []
        seen = service.list_seen()
        assert list_ends(service.send(*offline)) == [("d", name)]
        assert service.list_seen() == seen


@pytest.mark.parametrize(
    ("topic", "payload"), [("d/status", 0), ("d/printer", b"offline"), ("d/online", True), ("other/online", False)]
)
def test_other_messages_end_nothing(tmp_path, topic, payload):
    with open_service(tmp_path, 'preset = "number"\nends_offline = ["power"]') as service:
        service.send("sensors/d/power", 9)
        assert list_ends(service.send(f"sensors/{topic}", payload)) == []


def test_value_from_before_a_kill_is_ended_while_the_mapping_names_it(tmp_path):
    with open_service(tmp_path, ZIGBEE) as service:
        service.send(HEATER, {"power": 2000, "current": 9})
    with open_service(tmp_path, ZIGBEE.replace(', "current"', ""), service.clock) as service:
        assert list_ends(service.send(AVAILABILITY, b"offline")) == ENDED


def test_end_comes_after_a_value_from_a_clock_that_is_ahead(tmp_path):
    with open_service(tmp_path, ZIGBEE) as service:
        ahead_ms = service.clock.time_us() // 1000 + 3_600_000
        service.send(HEATER, {"power": 2000, "last_seen": ahead_ms})
        assert ("heater", ahead_ms * 1000 + 1, "power", "unavailable") in service.send(AVAILABILITY, b"offline")


def test_retained_or_cached_value_of_an_offline_device_stays_ended(tmp_path):
    with open_service(tmp_path, ZIGBEE) as service:
        service.send(AVAILABILITY, b"offline", retained=True)
        assert list_ends(service.send(HEATER, {"power": 2000}, retained=True)) == ENDED
        assert list_ends(service.send(HEATER, {"power": 2000})) == ENDED
        assert list_ends(service.send(HEATER, {"power": 1900})) == []

        service.send(AVAILABILITY, b"offline")
        service.send(AVAILABILITY, b"online")
        assert list_ends(service.send(HEATER, {"power": 1900})) == []


@pytest.mark.parametrize("payload", [{"value": None}, b""])
def test_victron_withdraws_one_named_reading(tmp_path, payload):
    with open_service(tmp_path, 'preset = "victron"\nends_offline = ["*-Power"]') as service:
        for name in ("Ac/Power", "Dc/Power", "Alarm"):
            service.send(f"N/portal/inverter/0/{name}", {"value": 1})
        assert list_ends(service.send("N/portal/inverter/0/Ac/Power", payload)) == [("inverter-0", "Ac-Power")]
        assert service.send("N/portal/inverter/0/Alarm", payload) == []
        assert service.send("N/portal/inverter/0/L3/Power", payload) == []


def test_kafka_records_that_are_decoded_again_give_the_same_items():
    decoder = make_decoder(ZIGBEE + 'kafka = "site"\ntopic = "zigbee2mqtt/#"')
    values = OfflineValues(decoder, SentReadings(None, print))
    messages = [(AVAILABILITY, b"offline"), (HEATER, b'{"power": 9}')] * 2

    for _ in range(2):
        ends = []
        for at_us, (topic, payload) in enumerate(messages, RECEIVED_US):
            ends += values.follow_message(topic, payload, decoder.decode(topic, payload, at_us), at_us, retained=False)
        assert [end.time_us for end in ends] == [RECEIVED_US + 2]
