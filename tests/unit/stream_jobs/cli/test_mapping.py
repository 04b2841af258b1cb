"""Tests for `edgewater mapping check` and `presets`, which start no service."""

import json
import re
from pathlib import Path

import pytest

from edgewater.cli.main import main
from stream_jobs.ingest.mappings.definition.config import KEYS
from stream_jobs.ingest.mappings.definition.presets import PRESETS

ROOT = Path(__file__).resolve().parents[4]
CONFIG = """
[[mappings]]
name = "zigbee"
preset = "zigbee2mqtt"

[[mappings]]
name = "buttons"
preset = "zigbee2mqtt"
stream = "buttons"
columns = { action = "string", at = { type = "timestamp", field = "last_seen" } }
"""


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """Write a settings file with two mappings for the same topic."""
    path = tmp_path / "edgewater.toml"
    path.write_text(CONFIG)
    return path


def test_check_shows_the_rows_of_each_matching_mapping(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    payload = '{"temperature":21.5,"action":"single"}'
    assert main(["mapping", "check", "--config", str(config), "--topic", "zigbee2mqtt/a", "--payload", payload]) == 0
    out = capsys.readouterr().out
    assert "mapping zigbee: 2 rows of stream readings" in out
    assert "action       single" in out
    assert "temperature  21.5" in out
    assert "mapping buttons: 1 row of stream buttons" in out
    assert "ts is the time of receipt" in out


def test_check_shows_an_odd_value_in_its_sibling_column(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    payload = '{"action":"single","last_seen":"never"}'
    assert main(["mapping", "check", "--config", str(config), "--topic", "zigbee2mqtt/a", "--payload", payload]) == 0
    names, values = capsys.readouterr().out.partition("of stream buttons\n")[2].splitlines()[:2]
    assert names.index("at__text") == values.index("never")


def test_check_prints_json_with_microsecond_times(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    payload = '{"action":"single","last_seen":"2026-01-02T03:04:05.000006Z"}'
    at = {"device": "a", "ts": "2026-01-02T03:04:05.000006+00:00"}
    arguments = ["--config", str(config), "--topic", "zigbee2mqtt/a", "--payload", payload, "--json"]
    assert main(["mapping", "check", *arguments]) == 0
    assert [json.loads(line) for line in capsys.readouterr().out.splitlines()] == [
        {"stream": "readings_text", **at, "name": "action", "value": "single"},
        {"stream": "buttons", **at, "action": "single", "at": at["ts"]},
    ]


@pytest.mark.parametrize(
    ("topic", "payload", "status", "words"),
    [
        ("zigbee2mqtt/a", "{", 1, "a dead letter, payload is neither JSON"),
        ("zigbee2mqtt/bridge/state", "{}", 0, "ignores this topic"),
        ("zigbee2mqtt/a", '{"x":null}', 0, "nothing in the message is mapped"),
        ("tele/a", "{}", 1, "no mapping matches the topic tele/a; there are zigbee (zigbee2mqtt/#)"),
    ],
)
def test_check_explains_why_a_message_gives_no_rows(
    config: Path, capsys: pytest.CaptureFixture[str], topic: str, payload: str, status: int, words: str
) -> None:
    arguments = ["--config", str(config), "--topic", topic, "--payload", payload]
    assert main(["mapping", "check", *arguments]) == status
    captured = capsys.readouterr()
    assert words in captured.out + captured.err


def test_check_shows_the_good_lines_beside_a_malformed_one(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    config.write_text('[[mappings]]\nname = "lines"\ntopic = "lines/+"\nformat = "influx"\ndevice = "{1}"\n')
    payload = "tank level=1.5\nnonsense\ntank flow=2"
    assert main(["mapping", "check", "--config", str(config), "--topic", "lines/a", "--payload", payload]) == 1

    captured = capsys.readouterr()
    assert re.findall(r"(tank\.\w+) +(\S+)", captured.out) == [("tank.level", "1.5"), ("tank.flow", "2.0")]
    assert "a dead letter, line 2" in captured.err


def test_settings_errors_name_the_line_and_suggest_a_fix(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mapping", "check", "--config", str(config), "--payload", "1"]) == 1
    assert "--payload needs its --topic" in capsys.readouterr().err
    config.write_text(CONFIG.replace('"zigbee"\npreset', '"zigbee"\npresset'))
    assert main(["mapping", "run", "--config", str(config)]) == 1
    assert capsys.readouterr().err == f"edgewater: {config}:4: there is no key 'presset'; did you mean preset?\n"


def test_zigbee_example_is_valid(capsys: pytest.CaptureFixture[str]) -> None:
    config = ROOT / "examples" / "zigbee.toml"
    assert main(["mapping", "check", "--config", str(config)]) == 0
    assert len(capsys.readouterr().out.splitlines()) == 4
    payload = '{"at":1767319445,"water":{"temperature":60.5},"pump":"running","other":1}'
    arguments = ["--config", str(config), "--topic", "plant/7/state", "--payload", payload, "--json"]
    assert main(["mapping", "check", *arguments]) == 0
    rows = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert [(row["device"], row["name"], row["value"]) for row in rows] == [
        ("boiler-7", "temperature", 60.5),
        ("boiler-7", "pump", 1.0),
    ]


def test_presets_lists_every_preset_and_key(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mapping", "presets"]) == 0
    mappings, _, keys = capsys.readouterr().out.partition("keys of a [[mappings]] table:")
    for name, preset in PRESETS.items():
        assert re.search(
            rf"^ +{name} +topic {re.escape(' '.join(preset.topics))} .* {re.escape(preset.help)}$",
            mappings,
            re.MULTILINE,
        )
    for name, (kind, meaning) in KEYS.items():
        assert re.search(rf"^ +{name} +{kind} +{re.escape(meaning)}$", keys, re.MULTILINE)


def test_invalid_broker_url_or_setting_gives_a_one_line_error(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["mapping", "run", "--config", str(config), "--mqtt", "http://x"]) == 1
    assert "mqtt: MQTT URL 'http://x' is not mqtt://host:port" in capsys.readouterr().err
    config.write_text(CONFIG + "[mapping]\nflush_interval = 1\n")
    assert main(["mapping", "run", "--config", str(config)]) == 1
    assert "did you mean flush_interval_s?" in capsys.readouterr().err


def test_explicit_device_name_disables_the_presets_identity() -> None:
    """A preset's identity separates devices with equal names, but a user may want to merge them."""
    for name, preset in PRESETS.items():
        assert {rule.identity for rule in preset.rules("{1}")} == {None}, name
    assert any(rule.identity for preset in PRESETS.values() for rule in preset.rules(""))


@pytest.mark.parametrize(
    ("name", "warns"),
    [("x" * 128, False), ("x" * 129, True), ("\u6e29" * 128, True), ("K\u00fcche", False), ("Ku\u0308che", True)],
    ids=["longest", "too long", "too long as Punycode", "NFC", "NFD"],
)
def test_check_warns_of_a_name_that_is_cut_or_decomposed(
    config: Path, capsys: pytest.CaptureFixture[str], name: str, warns: bool
) -> None:
    assert (
        main(["mapping", "check", "--config", str(config), "--topic", f"zigbee2mqtt/{name}", "--payload", '{"a":1}'])
        == 0
    )
    assert bool(re.search("warning: .*(is cut to|NFC)", capsys.readouterr().out)) == warns
