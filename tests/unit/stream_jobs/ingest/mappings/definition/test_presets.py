"""Run presets without further keys side by side on the messages of their systems."""

import tomllib
from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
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


def test_guide_needs_no_keys_that_adjust_a_preset():
    for mapping, table in zip(parse_mappings(Path("m.toml"), GUIDE), tomllib.loads(GUIDE)["mappings"], strict=True):
        assert table.keys() <= {"name", "preset", "mqtt", "keep_alive"}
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
    decoder = make_decoder('preset = "shelly"\ntopic = ["+/status/+", "+/online"]')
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


TASMOTA = 'preset = "tasmota"\n'
SWITCHING = [("stat/plug/RESULT", '{"POWER":"ON"}'), ("stat/plug/POWER", "ON")]


def parse_tables(tables):
    text = "".join(f'[[mappings]]\nname = "m{number}"\n{keys}\n' for number, keys in enumerate(tables))
    return parse_mappings(Path("m.toml"), text)


@pytest.mark.parametrize(
    ("tables", "row_counts"),
    [
        ([TASMOTA], [1]),
        ([TASMOTA + 'topic = "tele/#"'], [0]),
        ([TASMOTA + 'topic = ["tele/#", "stat/+/RESULT"]'], [1]),
        ([TASMOTA + 'ignore_topics = ["tele/plug/#"]'], [0]),
        ([TASMOTA + 'ignore_topics = ["tele/lamp/#"]'], [1]),
        ([TASMOTA + 'device = "{field:Hostname}"'], [0]),
        ([TASMOTA + 'stream = "s"\ncolumns = { POWER = "string" }', TASMOTA], [0, 1]),
        ([TASMOTA, TASMOTA], [1, 0]),
        ([TASMOTA + 'ignore_topics = ["tele/plug/#"]', TASMOTA], [0, 1]),
        ([TASMOTA, TASMOTA + 'topic = "stat/+/POWER"'], [0, 1]),
        ([TASMOTA, TASMOTA + 'topic = "stat/plug/RESULT"'], [0, 1]),
        ([TASMOTA, TASMOTA + 'topic = "stat/lamp/RESULT"'], [1, 0]),
        ([TASMOTA, 'topic = "#"\ndevice = "all"\nignore_topics = ["stat/#"]'], [1, 0]),
        ([TASMOTA + 'mqtt = "mqtt://hut"', TASMOTA + 'mqtt = "mqtt://barn"\ntopic = "stat/+/POWER"'], [1, 1]),
        ([TASMOTA + 'mqtt = "mqtt://hut"', TASMOTA + 'mqtt = "mqtt://hut:1883"\ntopic = "stat/+/POWER"'], [0, 1]),
    ],
)
def test_added_topics_store_a_switching_unless_it_is_excluded_or_read_elsewhere(tables, row_counts):
    decoders = [MessageDecoder(mapping, 1000) for mapping in parse_tables(tables)]
    assert [len(decode([decoder], SWITCHING)) for decoder in decoders] == row_counts


def test_edit_of_another_mapping_changes_the_mapping_that_leaves_topics_to_it():
    others = ("stat/a/POWER", "stat/b/POWER", "plant/#")
    first, second, unrelated = (parse_tables([TASMOTA, f'topic = "{topic}"\ndevice = "d"'])[0] for topic in others)

    assert first.definition != second.definition
    assert unrelated.definition == parse_tables([TASMOTA])[0].definition


@pytest.mark.parametrize(("entries", "ended"), [("[]", []), ('["current"]', ["current"])])
def test_ends_offline_replaces_the_list_of_the_preset(tmp_path, entries, ended):
    with open_service(tmp_path, f'preset = "zigbee2mqtt"\nends_offline = {entries}') as service:
        service.send("zigbee2mqtt/d", {"power": 9, "current": 1})
        rows = service.send("zigbee2mqtt/d/availability", b"offline")
    assert [name for _, _, name, text in rows if text == "unavailable"] == ended
