"""Run the guide's mappings side by side on the messages of their systems."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest

from stream_jobs.mappings.decoding.decode import MessageDecoder
from stream_jobs.mappings.definition.config import parse_mappings
from stream_jobs.mappings.definition.recommendations import RECOMMENDATIONS, SHELLY_STATUS_TOPICS
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder
from tests.support.fakes.mapping_service import open_service
from tests.support.pages import blocks_of
from tests.support.processes import ROOT

(GUIDE,) = (
    block.text for block in blocks_of((ROOT / "docs/mappings.md").read_text("utf-8")) if block.title == "systems.toml"
)
SHELLY = [
    ("plug/online", "true"),
    ("plug/events/rpc", '{"method":"NotifyStatus","params":{"switch:0":{"apower":9}}}'),
    ("plug/status/switch:0", '{"apower":9}'),
    ("plug/online", "false"),
]
SHELLY_ROWS = [("online", 1), ("switch:0.apower", 9), ("online", 0)]


def decode(decoders, messages):
    rows = []
    for topic, payload in messages:
        for decoder in decoders:
            rows += list_rows(decoder.decode(topic, payload.encode(), RECEIVED_US))
    return rows


def test_guide_gives_the_recommended_keys_without_warnings():
    mappings = parse_mappings(Path("systems.toml"), GUIDE)
    assert {mapping.preset for mapping in mappings} == set(RECOMMENDATIONS)

    for mapping, table in zip(mappings, tomllib.loads(GUIDE)["mappings"], strict=True):
        recommended = RECOMMENDATIONS[mapping.preset]
        assert (mapping.topics, mapping.ends_offline) == (recommended.topics, recommended.ends_offline)
        assert tuple(table.get("ignore_topics", ())) == recommended.ignore_topics
        assert "time" not in table
        assert mapping.warnings == ()


@pytest.mark.parametrize(
    ("messages", "readings"),
    [
        pytest.param(
            [
                ("tele/plug/STATE", '{"Time":"2026-09-21T16:13:20","POWER":"ON"}'),
                ("cmnd/plug/POWER", "OFF"),
                ("stat/plug/RESULT", '{"POWER":"OFF"}'),
                ("stat/plug/POWER", "OFF"),
                ("stat/plug/POWER16", "ON"),
                ("stat/plug/STATUS11", '{"StatusSTS":{"POWER":"OFF"}}'),
                ("tele/plug/LWT", "Offline"),
            ],
            [("POWER", 1), ("POWER", 0), ("POWER16", 1), ("LWT", 0)],
            id="tasmota",
        ),
        pytest.param(SHELLY, SHELLY_ROWS, id="shelly"),
        pytest.param(
            [
                ("plug/switch/relay/command", "ON"),
                ("plug/switch/relay/state", "ON"),
                ("plug/climate/hall/current_temperature/state", "20.5"),
                ("plug/climate/hall/mode/state", "heat"),
                ("plug/cover/gate/position/state", "40"),
                ("plug/status", "offline"),
            ],
            [
                ("relay", 1),
                ("hall.current_temperature", 20.5),
                ("hall.mode", "heat"),
                ("gate.position", 40),
                ("status", 0),
            ],
            id="esphome",
        ),
        pytest.param(
            [
                ("homeassistant/status", "online"),
                ("oven/status", '{"heat":200}'),
                ("oven/status", "idle"),
                ("chat/online", "17"),
            ],
            [],
            id="other-systems",
        ),
    ],
)
def test_guides_mappings_store_each_value_once(messages, readings):
    decoders = [MessageDecoder(mapping, 1000) for mapping in parse_mappings(Path("systems.toml"), GUIDE)]
    assert decode(decoders, messages) == [("plug", RECEIVED_US, *reading) for reading in readings]


def test_shellys_status_topics_give_the_same_rows_as_its_notifications():
    decoder = make_decoder(f'preset = "shelly"\ntopic = {list(SHELLY_STATUS_TOPICS)}')
    assert decode([decoder], SHELLY) == [("plug", RECEIVED_US, *reading) for reading in SHELLY_ROWS]


@pytest.mark.parametrize(
    ("template", "devices"),
    [
        ("", ["plug"] * 3),
        ("{1}", ["plug"] * 3),
        ("a-{-4}", ["a-plug"] * 3),
        ("{:-3}", ["hut-plug"] * 3),
        ("{-2}", ["air", "air"]),
    ],
)
def test_device_template_names_the_same_device_in_longer_and_shorter_topics(template, devices):
    decoder = make_decoder(f'preset = "esphome"\ntopic = "hut/#"\ndevice = "{template}"')
    messages = [
        ("hut/plug/fan/air/state", "ON"),
        ("hut/plug/fan/air/speed_level/state", "2"),
        ("hut/plug/status", "online"),
    ]
    assert [row[0] for row in decode([decoder], messages)] == devices


@pytest.mark.parametrize(
    ("lines", "warning_count"),
    [
        ('preset = "tasmota"\ntopic = ["tele/#", "stat/#"]', 1),
        ('preset = "tasmota"\ntopic = ["tele/pump/+", "stat/pump/+"]', 1),
        ('preset = "tasmota"\ntopic = ["tele/#", "stat/+/POWER"]', 0),
        ('preset = "tasmota"\ntopic = ["stat/lamp/RESULT", "stat/pump/POWER"]', 0),
        ('preset = "shelly"\ntopic = ["+/events/rpc", "+/status/+"]', 1),
        ('preset = "shelly"\ntopic = ["a/events/rpc", "b/status/+"]', 0),
        ('preset = "shelly"\ntopic = ["+/events/rpc", "b/status/+"]', 1),
        ('preset = "shelly"\ntopic = ["+/events/rpc", "b/status/+"]\nignore_topics = ["b/events/rpc"]', 0),
    ],
)
def test_list_with_both_sources_of_a_value_has_a_warning(lines, warning_count):
    assert ["twice" in text for text in make_decoder(lines).mapping.warnings] == [True] * warning_count


@pytest.mark.parametrize(
    ("name", "value", "offline", "reading"),
    [
        (
            "tasmota",
            ("tele/d/SENSOR", {"ENERGY": {"Power": 9, "Total": 1}}),
            ("tele/d/LWT", b"Offline"),
            "ENERGY.Power",
        ),
        ("tasmota", ("tele/d/SENSOR", {"ENERGY": {"Power": [9]}}), ("tele/d/LWT", b"Offline"), "ENERGY.Power.0"),
        ("shelly", ("d/events/rpc", {"params": {"pm1:0": {"apower": 9}}}), ("d/online", False), "pm1:0.apower"),
        ("shelly1", ("shellies/d/relay/0/power", 9), ("shellies/d/online", False), "relay-0-power"),
        ("esphome", ("d/sensor/plug_power/state", 9), ("d/status", b"offline"), "plug_power"),
        ("zigbee", ("zigbee2mqtt/d", {"power": 9, "energy": 1}), ("zigbee2mqtt/d/availability", b"offline"), "power"),
        ("victron", ("N/p/grid/0/Ac/Power", {"value": 9}), ("N/p/grid/0/Ac/Power", b""), "Ac-Power"),
    ],
)
def test_guides_mapping_ends_the_power_of_a_device_that_goes_offline(tmp_path, name, value, offline, reading):
    table = GUIDE.partition(f'name = "{name}"\n')[2].partition("\n\n")[0]
    keys = "\n".join(line for line in table.splitlines() if not line.startswith("mqtt"))

    with open_service(tmp_path, keys) as service:
        service.send(*value)
        assert [ended for _, _, ended, text in service.send(*offline) if text == "unavailable"] == [reading]
