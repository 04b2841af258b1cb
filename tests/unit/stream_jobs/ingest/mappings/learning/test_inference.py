"""Test the proposals of `edgewater mapping learn`, and how presets decode the messages of their systems."""

import json
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.settings.project import find_settings_file
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import parse_mappings
from stream_jobs.ingest.mappings.learning import message_sampler
from stream_jobs.ingest.mappings.learning.inference import SampledMessage, propose_mappings

RECEIVED_US = 1_790_000_000_000_000
AT = "1767319445"


def read(preset: str, topic: str, payload: object) -> list[tuple[str, dict[str, float]]]:
    """Decode a message with a preset that subscribes to its topic, and return each item's device and readings."""
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\npreset = "{preset}"\ntopic = "#"')
    items = MessageDecoder(mapping, 65536).decode(topic, json.dumps(payload).encode(), RECEIVED_US)
    return [(item.device, item.readings) for item in items]


@pytest.mark.parametrize(
    ("preset", "topic", "payload", "expected"),
    [
        ("victron", "N/b827/battery/512/Soc", {"value": 81.5}, [("battery-512", {"Soc": 81.5})]),
        ("victron", "N/b827/keepalive", {"value": 1}, []),
        ("tasmota", "stat/attic/fan/POWER2", "ON", [("fan", {"POWER2": 1})]),
        ("tasmota", "tele/fan/INFO1", {"Info1": {"Module": "Sonoff"}}, []),
        (
            "shelly",
            "home/pump/events/rpc",
            {"params": {"ts": 1e9, "switch:1": {"apower": 7}}},
            [("home-pump", {"switch:1.apower": 7})],
        ),
        ("shelly", "pump/status/switch:1", {"apower": 7}, [("pump", {"switch:1.apower": 7})]),
        ("esphome", "garden/switch/valve/state", "OFF", [("garden", {"valve": 0})]),
        ("esphome", "garden/debug/valve/state", "OFF", []),
        (
            "openmqttgateway",
            "home/gw/BTtoMQTT/A4C138",
            {"id": "A4:C1:38", "tempc": 20.5},
            [("A4C138", {"tempc": 20.5})],
        ),
        ("openmqttgateway", "home/gw/BTtoMQTT", {"id": "A4:C1:38", "t": 1}, [("A4-C1-38", {"t": 1})]),
        ("openmqttgateway", "home/gw/433toMQTT", {"t": 1}, [("gw", {"t": 1})]),
        ("openmqttgateway", "home/gw/SYStoMQTT", {"uptime": 7}, []),
        (
            "sparkplug",
            "spBv1.0/g/DDATA/n/pump",
            {
                "timestamp": 1,
                "metrics": [{"name": "rpm", "value": 7, "dataType": "Int32"}, {"name": "flow", "isNull": True}],
            },
            [("pump", {"rpm": 7})],
        ),
        (
            "telegraf",
            "telegraf/pi/cpu",
            {"fields": {"idle": 97.5}, "name": "cpu", "tags": {"cpu": "cpu0", "host": "pi"}, "timestamp": 1767319445},
            [("pi", {"cpu.cpu0.idle": 97.5})],
        ),
        (
            "thingsboard",
            "v1/gateway/telemetry",
            {"a": [{"t": 1}], "b": [{"ts": 1767319445000, "values": {"t": 2}}]},
            [("a", {"t": 1}), ("b", {"t": 2})],
        ),
        ("thingsboard", "v1/gateway/connect", {"device": "a"}, []),
        (
            "things-network",
            "v3/a@ttn/devices/well/up",
            {
                "uplink_message": {
                    "rx_metadata": [{"rssi": -99, "snr": 1}, {"rssi": -70, "snr": 9}],
                    "decoded_payload": {"level": 2.5},
                }
            },
            [("well", {"rssi": -70, "snr": 9, "level": 2.5})],
        ),
        ("chirpstack", "application/1/device/ab/event/join", {"devAddr": "1"}, []),
        (
            "chirpstack",
            "application/1/device/ab/event/up",
            {"rxInfo": [{"rssi": -50}, {"rssi": -40}], "object": {"co2": 400}},
            [("ab", {"rssi": -40, "co2": 400})],
        ),
        (
            "chirpstack",
            "application/1/device/ab/event/status",
            {"margin": 7, "batteryLevel": 90.5},
            [("ab", {"margin": 7, "batteryLevel": 90.5})],
        ),
        ("homie", "homie/hut/climate/temperature", 21.5, [("hut", {"climate/temperature": 21.5})]),
        ("homie", "homie/hut/climate/temperature/set", 21.5, []),
        (
            "neuron",
            "/neuron/x",
            {"node": "plc", "group": "g", "tags": [{"name": "a", "value": 1}, {"name": "b", "error": 3}]},
            [("plc", {"g.a": 1})],
        ),
        (
            "meshtastic",
            "msh/EU_868/2/json/L/!0badf00d",
            {"from": 17, "type": "telemetry", "payload": {"voltage": 4.1}},
            [("00000011", {"voltage": 4.1})],
        ),
        (
            "rtl_433",
            "rtl_433/pi/events",
            {"model": "Oregon", "id": 3, "humidity": 40},
            [("Oregon-3", {"humidity": 40})],
        ),
        (
            "zwave",
            "zwave/plug/meter/endpoint_1/value/66049",
            {"time": 1767319445000, "value": 12.5},
            [("plug", {"endpoint_1/value/66049": 12.5})],
        ),
        ("cloudevents", "x", {"source": "/rooms/7", "data": {"co2": 600}}, [("rooms-7", {"co2": 600})]),
    ],
)
def test_presets_decode_messages_of_their_systems(
    preset: str, topic: str, payload: object, expected: list[tuple[str, dict[str, float]]]
) -> None:
    assert read(preset, topic, payload) == expected


@pytest.mark.parametrize(
    ("heard", "keys"),
    [
        ({"hall/co2": "600", "attic/co2": "700"}, {"topic": "hall/+", "device": "{0}", "reading": "{1}"}),
        (
            {"farm/cow7/state": '{"temp":38.5,"ts":' + AT + "}"},
            {"topic": "farm/+/state", "device": "{1}", "time": "ts"},
        ),
        (
            {"plc": '{"Station":"a7","rows":[{"tag":"x","val":1},{"tag":"y","val":2}]}'},
            {"device": "{field:Station}", "items": "rows", "reading": "{field:tag}", "value": "val"},
        ),
        ({"gate/east": "closed"}, {"values": {"open": 1, "closed": 0}}),
    ],
)
def test_unknown_systems_get_an_explicit_mapping(heard: dict[str, str], keys: dict[str, object]) -> None:
    import tomllib

    proposal = propose_mappings([SampledMessage(topic, payload.encode()) for topic, payload in heard.items()])
    table = tomllib.loads(proposal.text)["mappings"][0]
    assert {key: table.get(key) for key in keys} == keys
    assert (proposal.taken, proposal.passed_over) == (len(heard), 0)


def test_proposal_reports_device_name_collisions() -> None:
    heard = [SampledMessage(f"zigbee2mqtt/{name}", b'{"A":1}') for name in ("my plug", "my-plug")]
    assert "both the device my-plug: tell them apart" in propose_mappings(heard).text


def test_learn_proposes_a_valid_config_from_a_recorded_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    recorded, config = tmp_path / "heard.txt", tmp_path / "edgewater.toml"
    recorded.write_text('zigbee2mqtt/lamp {"brightness":215}\n{"topic":"hut/\\u001b[2J","payload":21.5}\n')
    assert main(["mapping", "learn", "--from", str(recorded), "--output", str(config)]) == 0
    out = capsys.readouterr().out
    assert "#   zigbee2mqtt/lamp -> lamp: brightness = 215\n" in out
    assert out.isascii()
    assert "\x1b" not in out
    assert main(["mapping", "check", "--config", str(config), "--topic", "zigbee2mqtt/x", "--payload", "{}"]) == 0
    assert main(["mapping", "learn", "--from", str(recorded), "--output", str(config)]) == 1
    assert "exists; give --output a new file" in capsys.readouterr().err
    recorded.write_text("{}\n")
    assert main(["mapping", "learn", "--from", str(recorded)]) == 1
    assert "heard.txt:1: expected an object" in capsys.readouterr().err


@pytest.mark.parametrize(("login", "is_warned"), [("", False), ("anna:sesame@", True)])
def test_learn_writes_a_project_and_warns_if_that_has_a_password(
    login: str, is_warned: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    recorded = tmp_path / "heard.txt"
    recorded.write_text('zigbee2mqtt/lamp {"brightness":215}\n')
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("EDGEWATER_PROJECT", raising=False)
    monkeypatch.setattr(message_sampler, "sample_broker", lambda *_: message_sampler.sample_file(recorded))
    monkeypatch.setattr("stream_jobs.cli.mapping.handle_stop_signals", lambda _: None)

    assert main(["mapping", "learn", "--mqtt", f"mqtt://{login}127.0.0.1", "--output", "edgewater.toml"]) == 0

    out, err = capsys.readouterr()
    assert find_settings_file() == Path("edgewater.toml")
    assert ("EDGEWATER_MAPPING__MQTT" in err) == is_warned
    assert "sesame" not in out + err


def test_draft_for_a_list_that_only_some_messages_have_makes_no_dead_letters_of_the_others():
    lists = [{"meters": [{"id": name, "power": number} for name in ("east", "west")]} for number in range(5)]
    samples = [SampledMessage("plant/hall", json.dumps(message).encode()) for message in (*lists, {"uptime": 7})]
    mappings = parse_mappings(Path("m.toml"), propose_mappings(samples).text)
    (decoder,) = (MessageDecoder(mapping, 65536) for mapping in mappings if mapping.rules[0].items)
    assert [len(decoder.decode(*sample, RECEIVED_US)) for sample in samples] == [2] * 5 + [0]
