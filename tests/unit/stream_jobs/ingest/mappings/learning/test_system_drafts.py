"""Test that `mapping learn` gives each recognized system one mapping, which stores each value once."""

import random
import tomllib
from collections import defaultdict
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.learning.inference import MappingProposal, SampledMessage, propose_mappings
from tests.support.data.firmware_traffic import NOW_S, NOW_US, SOURCES, encode_payload, make_shelly_notification

Messages = Sequence[tuple[str, object]]


def learn(messages: Messages) -> MappingProposal:
    samples = [SampledMessage(topic, encode_payload(payload)) for topic, payload in messages]
    return propose_mappings(samples, NOW_US, dict.fromkeys(samples, NOW_US))


def store(proposal: MappingProposal, messages: Messages) -> dict[tuple[str, str], list[object]]:
    """Return the values of each series. Fail on a dead letter or a wrong time."""
    mappings = parse_mappings(Path("m.toml"), proposal.text)
    assert not any(mapping.warnings for mapping in mappings)
    decoders = [MessageDecoder(mapping, 65536) for mapping in mappings]

    series = defaultdict(list)
    for topic, payload in messages:
        for decoder in decoders:
            for item in decoder.decode(topic, encode_payload(payload), NOW_US):
                assert item.time_us // 1_000_000 == NOW_S, topic
                assert not item.left_out
                for name, value in (*item.readings.items(), *item.texts.items()):
                    series[item.device, name].append(value)
    return dict(series)


@pytest.mark.parametrize("names", [*([name] for name in SOURCES), [*SOURCES]], ids=[*SOURCES, "together"])
def test_each_source_gets_one_mapping_that_stores_each_value_once(names: list[str], seed: int) -> None:
    messages = []
    expected = {}
    for name in names:
        messages += SOURCES[name].messages
        expected |= SOURCES[name].series

    proposal = learn(random.Random(seed).sample(messages, len(messages)))
    series = store(proposal, messages)

    assert len(tomllib.loads(proposal.text)["mappings"]) == len(names)
    assert not proposal.doubts
    assert {key: series.get(key) for key in expected} == expected
    assert {device for device, _ in series} == {device for device, _ in expected}
    assert all(len(values) == 1 for key, values in series.items() if key not in expected)

    # The measurements are distinct, so a repetition under another name would show here.
    stored = [value for values in series.values() for value in values]
    for values in expected.values():
        assert all(stored.count(value) == 1 for value in values if value not in (0, 1))


@pytest.mark.parametrize(
    ("name", "topic", "power"),
    [
        ("tasmota", "tele/kettle/LWT", ("kettle", "ENERGY.Power")),
        ("shelly", "shellyhtg3-84fce63ad204/online", ("pump", "switch:0.apower")),
        ("esphome", "garage/sensor/power/state", ("garage", "power")),
        ("zigbee2mqtt", "zigbee2mqtt/dryer/availability", ("dryer", "power")),
        ("victron", "N/c0619ab12f30/system/0/Serial", ("c0619ab12f30-system-0", "Dc-Pv-Power")),
    ],
)
def test_one_retained_topic_gives_the_mapping_for_the_whole_system(
    name: str, topic: str, power: tuple[str, str]
) -> None:
    messages, expected = SOURCES[name]

    proposal = learn([(topic, dict(messages)[topic])])
    series = store(proposal, messages)

    assert {key: series.get(key) for key in expected} == expected
    (table,) = tomllib.loads(proposal.text)["mappings"]
    (mapping,) = parse_mappings(Path("m.toml"), proposal.text)
    assert [key for key in series if any(fnmatchcase(key[1], entry) for entry in mapping.ends_offline)] == [power]
    assert not table.keys() & {"topic", "ignore_topics", "ends_offline"}
    assert table.get("keep_alive") == (["c0619ab12f30"] if name == "victron" else None)


def test_similar_topics_of_other_senders_are_inferred_and_stored_once() -> None:
    others = [("mower7/status", "online"), ("tank2/online", "true"), ("stat/boiler1/flow", 4.5), ("garage/co2", 612)]

    proposal = learn([*SOURCES["esphome"].messages, *SOURCES["shelly"].messages, *SOURCES["tasmota"].messages, *others])

    assert store(proposal, others) == {
        ("mower7", "status"): [1],
        ("tank2", "online"): [1],
        ("boiler1", "flow"): [4.5],
        ("garage", "co2"): [612],
    }
    for mapping in parse_mappings(Path("m.toml"), proposal.text):
        assert not (mapping.preset and any(mapping.rule_for(topic) for topic, _ in others))


@pytest.mark.parametrize(
    ("notifying", "reporting"),
    [
        ([], ["fan"]),
        ([], ["fan", "barn/lamp"]),
        (["pump", "barn/lamp"], []),
        (["pump"], ["fan"]),
        (["barn/pump"], ["fan"]),
        (["pump"], [f"fan{number}" for number in range(40)]),
    ],
)
def test_each_shelly_is_read_from_one_source_that_it_uses(notifying: list[str], reporting: list[str]) -> None:
    devices = notifying + reporting
    statuses = [(f"{device}/status/switch:0", {"apower": 7.5}) for device in devices]
    notifications = [make_shelly_notification(device, {"switch:0": {"apower": 7.5}}) for device in devices]
    sampled = notifications[: len(notifying)] + statuses[len(notifying) :]

    proposal = learn(sampled)

    expected = {(device.replace("/", "-"), "switch:0.apower"): [7.5] for device in devices}
    assert len(tomllib.loads(proposal.text)["mappings"]) == 1
    assert store(proposal, sampled) == store(proposal, statuses + notifications) == expected


def test_system_with_more_topics_than_a_list_takes_still_gets_one_mapping() -> None:
    messages = [(f"site/unit{number}", [{"bn": f"unit{number}", "n": "t", "v": number}]) for number in range(40)]

    proposal = learn(messages)

    assert [table["preset"] for table in tomllib.loads(proposal.text)["mappings"]] == ["senml"]
    assert [*store(proposal, messages).values()] == [[number] for number in range(40)]


def test_esphome_nodes_with_and_without_a_prefix_share_a_mapping() -> None:
    messages = [
        ("node1/sensor/t/state", 1.5),
        ("esphome/node2/sensor/t/state", 2.5),
        ("esphome/node2/status", "online"),
    ]

    proposal = learn(messages)

    assert len(tomllib.loads(proposal.text)["mappings"]) == 1
    assert store(proposal, messages) == {
        ("node1", "t"): [1.5],
        ("esphome-node2", "t"): [2.5],
        ("esphome-node2", "status"): [1],
    }


@pytest.mark.parametrize(
    ("topic", "payload", "device"),
    [
        ("owntracks/{}/phone", {"_type": "location", "tst": NOW_S, "lat": 48.2}, "{}-phone"),
        ("N/{}/battery/0/Soc", {"value": 20}, "{}-battery-0"),
        ("spBv1.0/plant/DDATA/{}/PLC1", {"metrics": [{"name": "speed", "value": 10}]}, "plant-{}-PLC1"),
        ("tele/{}/plug/SENSOR", {"ENERGY": {"Power": 9}}, "{}-plug"),
    ],
)
def test_learned_mapping_gives_the_first_and_later_senders_their_full_names(topic, payload, device) -> None:
    messages = [(topic.format(owner), payload) for owner in ("first", "later")]

    series = store(learn(messages[:1]), messages)

    assert {name for name, _ in series} == {device.format("first"), device.format("later")}


@pytest.mark.parametrize(
    ("base", "topic", "payload"),
    [
        ("statestream", "sensor/u/state", "1"),
        ("homeassistant", "sensor/t/friendly_name", '"Hall"'),
        ("house/states", "sun/sun/state", "below_horizon"),
        ("villa", "binary_sensor/door/state", "off"),
    ],
)
def test_statestream_is_not_taken_for_esphome_nor_are_its_later_entities(base: str, topic: str, payload: str) -> None:
    proposal = learn([(f"{base}/sensor/t/state", 21.5), (f"{base}/{topic}", payload), *SOURCES["esphome"].messages])

    assert store(proposal, [(f"{base}/sensor/new/state", 3)]) == {("home", "sensor.new"): [3]}
    assert not proposal.doubts


def test_two_statestreams_are_two_devices() -> None:
    messages = [("flat/statestream/sensor/t/state", 1), ("hut/statestream/sensor/t/state", 2)]

    assert store(learn(messages), messages) == {
        ("flat-statestream", "sensor.t"): [1],
        ("hut-statestream", "sensor.t"): [2],
    }


def test_tasmota_that_reports_switchings_only_as_results_gets_a_warning() -> None:
    ((warning,),) = learn([("stat/fan/RESULT", {"POWER": "ON"})]).doubts

    assert "the switchings in stat/fan/RESULT are ignored" in warning


def test_malformed_message_of_a_recognized_device_is_still_reported() -> None:
    ((warning,),) = learn([("tele/fan/LWT", "Online"), ("tele/fan/SENSOR", '{"ENERGY":')]).doubts

    assert "tele/fan/SENSOR is a dead letter" in warning
