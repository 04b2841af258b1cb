"""Test parsing `[[mappings]]` tables. Each error must give its line, the value and the next step."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mappings.definition.config import KEYS, PROVENANCE, load_mappings, parse_mappings
from stream_jobs.jobs import arrow_columns

HEAD = '# a comment\n\n[[mappings]]\nname = "first"\npreset = "number"\n\n[[mappings]]\n'


@pytest.mark.parametrize(
    ("lines", "line", "words"),
    [
        ('preset = "number"', 7, "no name"),
        ('name = "a b"\npreset = "number"', 8, "name is 'a b'"),
        ('name = "first"\npreset = "number"', 8, "taken by the mapping at m.toml:3"),
        ('name = "a"\npresett = "number"', 9, "did you mean preset?"),
        ('name = "a"\npreset = "zigbeemqtt"', 9, "did you mean zigbee2mqtt?"),
        ('name = "a"\ndevice = "{1}"', 7, "no topic"),
        ('name = "a"\ntopic = "x/+"', 7, "no device"),
        ('name = "a"\npreset = "number"\ntopic = []', 10, "has 0 filters"),
        ('name = "a"\npreset = "number"\ntopic = ["x", 1]', 10, "a list of such texts"),
        ('name = "a"\npreset = "number"\ntopic = ["x", "#/y"]', 10, "only as the last level"),
        ('name = "a"\npreset = "number"\ntopic = ["x/#", "y", "+/z"]', 10, "overlap in 'x/z'"),
        ('name = "a"\npreset = "number"\nends_offline = "power"', 10, "write a list"),
        ('name = "a"\npreset = "number"\nkeep_alive = ["c0"]', 10, 'with preset = "victron"'),
        ('name = "a"\npreset = "victron"\nkeep_alive = ["+"]', 10, "write the PORTAL"),
        ('name = "a"\ntopic = "x/+y"\ndevice = "{1}"', 9, "whole levels"),
        ('name = "a"\ntopic = "#/x"\ndevice = "{1}"', 9, "only as the last level"),
        ('name = "a"\ntopic = "x"\ndevice = "{one}"', 10, "{one} is not {1}"),
        ('name = "a"\ntopic = "x"\ndevice = "{1"', 10, "unmatched brace"),
        ('name = "a"\ntopic = "x"\ndevice = 1', 10, "write text in quotes"),
        ('name = "a"\npreset = "number"\nfields = "x"', 10, "write a list"),
        ('name = "a"\npreset = "number"\nvalues = { ON = "1" }', 10, "write a number"),
        ('name = "a"\npreset = "number"\nnames = { t = 1 }', 10, 'names: t is 1; write t = "name"'),
        ('name = "a"\npreset = "number"\nmqtt = "http://x"', 10, "mqtt: MQTT URL 'http://x' is not mqtt://host:port"),
        ('name = "a"\ndevice = "b"\nkafka = "a/b"', 10, "kafka is 'a/b'; use 1 to 249 letters"),
        ('name = "a"\ndevice = "b"\nkafka = "edgewater.batches"', 10, "choose another topic"),
        ('name = "a"\npreset = "number"\nmqtt = "mqtt://a"\nkafka = "b"', 11, "write two mappings"),
        ('name = "a"\npreset = "number"\nbootstrap_servers = "a:1"', 10, 'write kafka = "..." too'),
        ('name = "a"\ndevice = "b"\nkafka = "b"\nidentity = "c"', 11, "name it in bootstrap_servers"),
        ('name = "a"\npreset = "number"\n[mappings.values]\nON = true\nx = []', 12, "x is []"),
        ('name = "a"\npreset = "number"\ntimezone = "Europe/Wien"', 10, "no time zone 'Europe/Wien'"),
        ('name = "a"\npreset = "number"\nstream = "1a"', 10, "stream name '1a'"),
        ('name = "a"\npreset = "number"\nstream = "events"', 10, "needs columns"),
        ('name = "a"\npreset = "number"\ncolumns = { a = "int64" }', 10, "stream of your own"),
        ('name = "a"\npreset = "number"\nstream = "e"\n[mappings.columns]\na = "int65"', 12, "did you mean int64?"),
        (
            'name = "a"\npreset = "number"\nstream = "e"\n[mappings.columns]\nts = "int64"',
            12,
            "ts is added automatically",
        ),
        (
            'name = "a"\npreset = "number"\nstream = "e"\n[mappings.columns]\nrow = "int64"',
            12,
            "row is added to every table automatically",
        ),
        ('name = "a"\npreset = "number"\nstream = "e"\n[mappings.columns]\nb = { typ = "bool" }', 12, "write b ="),
        ('name = "a"\npreset = "number"\nignore_topics = ["a/#/#"]', 10, "only one #"),
        ('name = "a"\npreset = "number"\nignore_topics = [' + '"a",' * 1001 + "]", 10, "1001 entries; at most 1000"),
    ],
)
def test_invalid_mapping_is_reported_with_its_line(lines: str, line: int, words: str) -> None:
    with pytest.raises(SettingsError) as caught:
        parse_mappings(Path("m.toml"), HEAD + lines)
    assert str(caught.value).startswith(f"m.toml:{line}: ")
    assert words in str(caught.value)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[[mapping]]\nname = 1", "did you mean [[mappings]] by [[mapping]]?"),
        ("", "no [[mappings]] table"),
        ("[mappings]\nname = 1", "write one [[mappings]] table"),
        ("[[mappings", "is not TOML"),
    ],
)
def test_file_without_mappings_is_rejected_with_a_hint(text: str, words: str) -> None:
    with pytest.raises(SettingsError, match=r"m\.toml") as caught:
        parse_mappings(Path("m.toml"), text)
    assert words in str(caught.value)


def test_missing_or_unreadable_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(SettingsError, match="does not exist"):
        load_mappings(tmp_path / "none.toml")
    with pytest.raises(SettingsError, match="is a directory"):
        load_mappings(tmp_path)
    (tmp_path / "binary.toml").write_bytes(b"\xff\x00")
    with pytest.raises(SettingsError, match="not UTF-8"):
        load_mappings(tmp_path / "binary.toml")


def test_table_extends_its_preset() -> None:
    text = (
        '[[mappings]]\nname = "a"\npreset = "zigbee2mqtt"\nignore = ["linkquality"]\nvalues = { single = 7 }\n'
        'ignore_topics = ["zigbee2mqtt/test/#"]\n'
    )
    (mapping,) = parse_mappings(Path("m.toml"), text)
    rule = mapping.rule_for("zigbee2mqtt/lamp")
    assert rule is not None
    assert {"linkquality", "update"} <= set(rule.ignore)
    assert rule.values["single"] == 7
    assert rule.values["ON"] == 1
    assert mapping.rule_for("zigbee2mqtt/test/x") is None
    assert mapping.rule_for("zigbee2mqtt/bridge/log") is None
    assert mapping.function == "mapping.a"


def test_reserved_columns_match_those_of_the_worker() -> None:
    assert PROVENANCE == arrow_columns.PROVENANCE


@pytest.mark.parametrize(
    ("lines", "key", "topic", "device"),
    [
        ('device = "{1}"', b"pump/7", "plant/pump/7", "pump"),
        ('device = "{0}"', None, "plant", "plant"),
        ('preset = "zigbee2mqtt"', b"zigbee2mqtt/kitchen/lamp", "zigbee2mqtt/kitchen/lamp", "kitchen-lamp"),
        ('preset = "telegraf"', None, "plant", "web-1"),
    ],
)
def test_kafka_record_gets_its_topic_from_the_topic_name_and_key(
    lines: str, key: bytes | None, topic: str, device: str
) -> None:
    """With a preset, the key alone is the topic, because MQTT-to-Kafka connectors put the MQTT topic there."""
    (mapping,) = parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "a"\nkafka = "plant"\n{lines}')
    assert mapping.topic_for_key(key) == topic
    payload = b'{"name":"cpu","tags":{"host":"web-1"},"fields":{"idle":5},"timestamp":1767319445}'
    assert {item.device for item in MessageDecoder(mapping, 1000).decode(topic, payload, 0)} == {device}


@pytest.mark.parametrize("source", ['preset = "number"', 'http_token = "env:TOKEN"\npreset = "number"'])
def test_deeply_nested_value_in_any_key_is_refused_with_its_place(source: str) -> None:
    """Dotted keys nest to any depth, although `tomllib` refuses deeply nested brackets."""
    half = "a." * 800 + "a"  # `tomllib` allows a single key only 1,000 parts.
    nested = f"{half} = {{ {half} = 1 }}"
    keys = [key for key in KEYS if key not in ("name", "preset", "http_token")]
    lines = [f"{key}.{nested}" for key in keys]
    lines += [f'stream = "s"\ncolumns.c.{key}.{nested}' for key in ("type", "other")]
    lines += [f'stream = "s"\ncolumns.c.type = "int64"\ncolumns.c.field.{nested}']
    if "http_token" in source:
        lines = [f"topic.{nested}"]

    for line in lines:
        with pytest.raises(SettingsError, match=r"^m\.toml:\d: .{10,400}$"):
            parse_mappings(Path("m.toml"), f'[[mappings]]\nname = "m"\n{source}\n{line}')
