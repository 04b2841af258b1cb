"""Parse and validate the `[[mappings]]` tables of a settings file. Each says how third-party messages become rows.

    [[mappings]]
    name = "boilers"
    topic = "plant/+/state"
    device = "{1}"
    time = "at"
    values = { running = 1, stopped = 0 }

KEYS declares every key with its type and description; `edgewater mapping presets` prints them.

Limits: at most MAPPINGS_MAX mappings, and ENTRIES_MAX entries in each list or table.
"""

from __future__ import annotations

import dataclasses
import functools
import re
import tomllib
from collections.abc import Mapping as Map
from pathlib import Path
from typing import Any

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.limits import BATCH_COLUMNS_MAX, COLUMN_NAME_CHARACTERS_MAX
from edgewater.protocol.mqtt_url import parse_broker_urls
from edgewater.protocol.streams import READINGS, check_user_stream
from edgewater.protocol.topics import LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.loading import get_declared_fields
from edgewater.settings.secret_references import SECRET_PREFIXES
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater.settings.values import check_value
from edgewater.system.time_zones import resolve_timezone
from edgewater.text.suggestions import find_closest_name
from stream_jobs.kafka_connection import KafkaConnection

from .formats.parsers import FORMATS
from .key_checks import describe_changed_keys, find_useless_entries, find_useless_keys
from .line_decoder import adapt_to_line_protocol, adapt_to_telegraf
from .payload_times import check_time_format
from .presets import PRESETS, Preset
from .rules import ColumnRule, Mapping, MappingRule
from .scaling import ReadingScales
from .series_names import SeriesNaming
from .topic_patterns import NameTemplate, compile_pattern

__all__ = ["COLUMN_TYPES", "KEYS", "load_mappings", "parse_mappings"]

MAPPINGS_MAX = 64
ENTRIES_MAX = 1000
_NAME = re.compile(r"[A-Za-z0-9_-]{1,48}\Z")
_KAFKA_TOPIC = re.compile(r"(?!\.\.?\Z)[A-Za-z0-9_.-]{1,249}\Z")
_SOURCE_KEYS = (
    "bootstrap_servers",
    "identity",
    "security_protocol",
    "sasl_mechanism",
    "sasl_username",
    "sasl_password_file",
    "ca_file",
)
_OWN_TOPICS = (LOG_BATCHES, LOG_CHECKPOINTS, LOG_SHARDS, LOG_TABLES)

PROVENANCE = (
    "device",
    "epoch",
    "seq",
    "row",
    "function",
    "function_version",
    "received_at",
    "trace",
    "unset_clock",
)
"""The columns that every table has automatically. They repeat `arrow_columns.py`, so that validation need not import
it.
"""
COLUMN_TYPES = ("string", "float64", "int64", "bool", "timestamp")

KEYS: Map[str, tuple[str, str]] = {
    "name": ("text", "name of the mapping; also names its MQTT session and the function of its rows"),
    "topic": ("text", "MQTT filter to subscribe to, such as plant/+/state"),
    "mqtt": ("text", "its broker, such as mqtt://192.168.1.5 (default: `mqtt` in the section [mapping])"),
    "kafka": ("text", "a Kafka topic to read instead: {0} is its name, {1} the record's key; see docs/mappings.md"),
    "bootstrap_servers": ("text", "the Kafka that has the topic: host:port[,host:port...] (default: the log)"),
    "identity": ("text", "folder with the TLS key, certificate and CAs, if that Kafka requires TLS"),
    "security_protocol": ("text", "for that Kafka: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL; see docs/hosted.md"),
    "sasl_mechanism": ("text", "for that Kafka: PLAIN (the default), SCRAM-SHA-256 or SCRAM-SHA-512"),
    "sasl_username": ("text", "the user name at that Kafka"),
    "sasl_password_file": ("text", "file that contains that user's password"),
    "ca_file": ("text", "PEM file with the CAs of that Kafka (default: the system's)"),
    "http_token": ("text", 'take HTTP requests with this token instead: "file:PATH" or "env:NAME"; see docs/http.md'),
    "preset": ("text", f"a built-in mapping: {', '.join(PRESETS)}"),
    "format": ("text", f"encoding of the payloads: {', '.join(FORMATS)} (default: json, or a plain value)"),
    "rebirth": (
        "boolean",
        "for format sparkplug: ask a node for its births if its aliases are unknown (default: false)",
    ),
    "device": ("text", "the device: {1} is level 1 of the topic from 0, {1:} several levels, {field:a.b} a field"),
    "device_digests": ("boolean", "end a device's name with a digest if it is too long, instead of cutting it"),
    "stream": ("text", "stream of the rows (default: readings)"),
    "time": ("text", "field with the time: ISO 8601, or seconds, ms, us or ns since 1970 (default: time of receipt)"),
    "time_format": ("text", 'format of any other time, such as %d.%m.%Y %H:%M; time may be "{field:day} {field:hour}"'),
    "timezone": ("text", "time zone of times without an offset, such as Europe/Vienna (default: UTC)"),
    "reading": (
        "text",
        "reading name for a plain value or for the field `value` (default: {-1}, the last level)",
    ),
    "value": ("text", 'field whose value `reading` names, as in {"value": 87} (default: value)'),
    "prefix": ("text", "put before each reading's name, with a dot: {2}, {field:channel} or {key}"),
    "items": ("text", "field that holds a list of nested messages; in devices.*.tags, * is each object or list"),
    "fields": ("list", "fields that become readings (default: all)"),
    "ignore": ("list", "fields to skip, including their nested fields"),
    "tags": ("list", "for line protocol and Telegraf: the tags that are part of a reading's name (default: all)"),
    "tag_keys": ("boolean", "for line protocol and Telegraf: write a tag as key=value in a name (default: false)"),
    "ignore_topics": ("list", "topics to skip; a leading # matches any levels, as in #/set"),
    "names": ("table", "field = name of its reading"),
    "values": ("table", "text = the number it stands for, such as ON = 1"),
    "units": ("list", 'units to drop after a number, such as ["C"] for "21.5 C"'),
    "scale": ("table", 'reading = the factor for its values, as in { temperature = 0.1, "*.voltage" = 0.001 }'),
    "offset": ("table", "reading = the number to add to its values, after the scale"),
    "columns": ("table", 'column = type, or { type = "int64", field = "a.b" }; for streams other than readings'),
}
"""Maps each key to its TOML type and its description."""


def load_mappings(file: Path) -> tuple[Mapping, ...]:
    """Load the mappings from a TOML file. Raise SettingsError with the file, line and next step for the first error."""
    return _parse_document(TomlFile.read(file))


def parse_mappings(file: Path, text: str) -> tuple[Mapping, ...]:
    """Parse the mappings in `text` as `load_mappings()` does. `file` is used only in error messages."""
    try:
        tables = tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # TOMLDecodeError, and numbers longer than Python reads
        raise SettingsError(f"settings file {file} is not TOML: {error}") from None
    return _parse_document(TomlFile(file, text, tables))


def _parse_document(document: TomlFile) -> tuple[Mapping, ...]:
    file = document.path
    tables = document.tables.get("mappings", [])
    if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
        raise SettingsError(f"{file}: mappings is {quote_value(tables)}; write one [[mappings]] table for each")
    if not tables:
        closest = find_closest_name("mappings", document.tables)
        hint = f"; did you mean [[mappings]] by [[{closest}]]?" if closest else "; add one, see docs/mappings.md"
        raise SettingsError(f"{file} has no [[mappings]] table{hint}")
    if len(tables) > MAPPINGS_MAX:
        raise SettingsError(f"{file} has {len(tables)} mappings; at most {MAPPINGS_MAX} run in one process")
    mappings: dict[str, Mapping] = {}
    for number, values in enumerate(tables):
        with skip_on_error():
            table = TomlTable(document, values, None, "mappings", number)
            mapping = _parse_mapping(table)
            if mapping.name in mappings:
                table.fail(f"the name {mapping.name} is taken by the mapping at {mappings[mapping.name].place}", "name")
            mappings[mapping.name] = mapping
    return tuple(mappings.values())


def _parse_mapping(table: TomlTable) -> Mapping:
    http_token = _parse_http_token(table)
    _check_keys(table)
    name = table.values.get("name")
    if name is None:
        table.fail('this mapping has no name; write name = "..."')
    if _NAME.match(name) is None:
        table.fail(f"name is {quote_value(name)}; use 1 to 48 letters, digits, '_', '-'", "name")
    payload_format = _parse_format(table)
    preset_name = "sparkplug" if payload_format == "sparkplug" else table.text("preset")
    preset = PRESETS.get(preset_name)
    if "preset" in table and preset is None:
        table.fail(_format_unknown("preset", preset_name, list(PRESETS)), "preset")
    kafka = _parse_kafka_topic(table)
    topic = table.text("topic")
    topic_in_key = bool(kafka and (topic or preset))
    topic = topic or ("#" if http_token else _choose_default_topic(kafka, preset))
    if not topic:
        table.fail('this mapping has no topic; write topic = "..." (an MQTT filter), preset, kafka or http_token')
    _apply_check(table, "topic", _check_topic_filter, topic)
    if preset is None and "device" not in table:
        table.fail('this mapping has no device; write device = "{1}" for level 1 of the topic, counted from 0')
    stream = _apply_check(table, "stream", check_user_stream, table.values.get("stream", READINGS))
    columns = _parse_columns(table, stream)
    ignored = tuple(table.values.get("ignore_topics", ()))
    for text in ignored:
        _apply_check(table, "ignore_topics", compile_pattern, text)
    device = table.text("device")
    if preset is None:
        rules: tuple[MappingRule, ...] = (
            MappingRule(topic="#", device=_apply_check(table, "device", NameTemplate, device)),
        )
    else:
        rules = _apply_check(table, "device", preset.rules, device)

    warnings = _remove_useless_keys(table, preset_name, rules)
    rules = tuple(_apply_overrides(rule, table, columns) for rule in rules)
    if http_token and preset is not None and preset.has_webhook:
        rules = tuple(dataclasses.replace(rule, topic="#") for rule in rules)
    if preset_name == "telegraf":
        rules = (adapt_to_telegraf(rules[0], _parse_series_naming(table)),)
    elif payload_format == "influx":
        rules = (adapt_to_line_protocol(rules[0], _parse_series_naming(table), has_reading="reading" in table),)

    return Mapping(
        name=name,
        topic=topic,
        mqtt=_apply_check(table, "mqtt", _check_broker_urls, table.text("mqtt")),
        kafka=kafka,
        source=_parse_source(table),
        topic_in_key=topic_in_key,
        http_token=http_token,
        stream=stream,
        preset=preset_name,
        format=payload_format,
        rebirth=table.flag("rebirth"),
        ignore_topics=(*(preset.ignore_topics if preset else ()), *ignored),
        device_digests=table.flag("device_digests"),
        rules=rules,
        warnings=warnings,
        upgrade_note=describe_changed_keys(table.values, preset_name, rules),
        place=table.location(),
    )


def _remove_useless_keys(table: TomlTable, preset: str, rules: tuple[MappingRule, ...]) -> tuple[str, ...]:
    """Remove the keys that cannot take effect from `table`, and return a warning for each."""
    for key, check in (("time_format", check_time_format), ("timezone", resolve_timezone)):
        if key in table:  # An invalid value is an error even where it would have no effect.
            _apply_check(table, key, check, table.text(key))
    reasons = find_useless_keys(table.values, preset, rules)
    warnings = [f"`{key}` has no effect, because {reason} ({table.location(key)})" for key, reason in reasons.items()]
    table.values = {key: value for key, value in table.values.items() if key not in reasons}
    warnings += [f"{text} ({table.location(key)})" for key, text in find_useless_entries(table.values)]
    return tuple(warnings)


def _choose_default_topic(kafka: str, preset: Preset | None) -> str:
    if kafka:
        # The user chose the Kafka topic for this mapping, so all of its records match.
        return "#" if preset else f"{kafka}/#"
    return preset.topic if preset else ""


_FORMAT_PRESETS = {"influx": "telegraf", "sparkplug": "sparkplug"}
"""The formats that fix the layout of a message, each with the preset that has the same layout."""


def _parse_format(table: TomlTable) -> str:
    name: str = table.values.get("format", "json")
    if name not in FORMATS:
        table.fail(_format_unknown("format", name, list(FORMATS)), "format")
    if table.flag("rebirth") and (name != "sparkplug" or "kafka" in table or "http_token" in table):
        table.fail('rebirth is for a mapping of MQTT topics with format = "sparkplug"', "rebirth")
    if name in _FORMAT_PRESETS and table.values.get("preset", _FORMAT_PRESETS[name]) != _FORMAT_PRESETS[name]:
        table.fail(f"format {name} works without a preset, or with {_FORMAT_PRESETS[name]}", "preset")
    return name


def _parse_series_naming(table: TomlTable) -> SeriesNaming:
    kept_tags = None
    if "tags" in table:
        # `ignore` and templates write a tag as `tags.host`, so that spelling works here too.
        kept_tags = frozenset(key for tag in table.values["tags"] for key in (tag, tag.removeprefix("tags.")))
    return SeriesNaming(kept_tags, table.flag("tag_keys"))


def _format_unknown(kind: str, name: str, choices: list[str]) -> str:
    return f"there is no {kind} {quote_value(name)}; {suggest_name(name, choices, 'choose from')}"


_KINDS: Map[str, tuple[type[Any], str]] = {
    "text": (str, 'text in quotes, as in key = "..."'),
    "boolean": (bool, "true or false"),
    "list": (list, 'a list of strings, as in ["a", "b"]'),
    "table": (dict, "a table, as in { a = 1 }"),
}


def _check_keys(table: TomlTable) -> None:
    for key, value in table.values.items():
        if key not in KEYS:
            table.fail(_format_unknown("key", key, list(KEYS)), key)
        kind, expected = _KINDS[KEYS[key][0]]
        if not isinstance(value, kind) or (
            isinstance(value, list) and not all(isinstance(item, str) for item in value)
        ):
            table.fail(f"{key} is {quote_value(value)}; write {expected}", key)
        if isinstance(value, (list, dict)) and len(value) > ENTRIES_MAX:
            table.fail(f"{key} has {len(value)} entries; at most {ENTRIES_MAX} are allowed", key)


def _apply_check(table: TomlTable, key: str, check: Any, value: Any) -> Any:
    """Return `check(value)`, adding the key's file and line to any error."""
    try:
        return check(value)
    except (RejectError, SettingsError) as error:
        table.fail(str(error), key)


def _check_topic_filter(topic: str) -> str:
    compile_pattern(topic)
    if "#" in topic[:-1] or "\0" in topic:
        raise RejectError(f"topic {quote_value(topic)}: an MQTT broker accepts # only as the last level")
    return topic


def _parse_kafka_topic(table: TomlTable) -> str:
    """Return the Kafka topic to read, or "" if the mapping reads from MQTT."""
    kafka: str = table.text("kafka")
    if "kafka" not in table:
        for key in _SOURCE_KEYS:
            if key in table:
                table.fail(f'{key} is for a mapping of a Kafka topic; write kafka = "..." too', key)
        return ""
    if "mqtt" in table:
        table.fail("a mapping reads from mqtt or from kafka; write two mappings to read both", "kafka")
    if _KAFKA_TOPIC.match(kafka) is None:
        table.fail(f"kafka is {quote_value(kafka)}; use 1 to 249 letters, digits, '_', '.', '-'", "kafka")
    if kafka in _OWN_TOPICS:
        table.fail(f"kafka is {kafka}, in which Edgewater keeps its rows; choose another topic", "kafka")
    return kafka


def _parse_http_token(table: TomlTable) -> str:
    """Return the reference to the token, or "" if the mapping takes no HTTP requests. No error shows the value."""
    if "http_token" not in table:
        return ""
    reference = table.values["http_token"]
    if not isinstance(reference, str) or not reference.startswith(SECRET_PREFIXES):
        table.fail('this file gets copied and displayed, so write http_token = "file:PATH" or "env:NAME"', "http_token")
    for key in ("mqtt", "kafka"):
        if key in table:
            table.fail(f"a mapping reads from {key} or takes HTTP requests; write two mappings for both", key)
    if str(table.values.get("topic")).startswith("/"):
        table.fail("a request's topic is its path without the first slash; remove that slash", "topic")
    return reference


class _SourceConnection(KafkaConnection):
    """The connection to a mapping's own Kafka. It inherits nothing, so the log's password never goes there."""

    service = "the mapping's Kafka"

    def name_setting(self, name: str) -> str:
        return f"[[mappings]] {name}"


def _parse_source(table: TomlTable) -> KafkaConnection | None:
    """Return the connection to the mapping's own Kafka, or None if it has none."""
    values = {key: table.values[key] for key in _SOURCE_KEYS if key in table}
    if not values.get("bootstrap_servers"):
        for key in values.keys() - {"bootstrap_servers"}:
            table.fail(f"{key} is only for a separate Kafka; name it in bootstrap_servers", key)
        return None
    if "sasl_username" in values and "sasl_password_file" not in values:
        table.fail("sasl_username needs sasl_password_file, the file with the password", "sasl_username")
    fields = get_declared_fields(KafkaConnection)
    for key, value in values.items():
        _apply_check(table, key, functools.partial(check_value, field=fields[key][1], where=key), value)
    try:
        return _SourceConnection(**values)
    except SettingsError as error:
        table.fail(str(error), "bootstrap_servers")


def _check_broker_urls(text: str) -> str:
    if text:
        parse_broker_urls(text)
    return text


def _parse_columns(table: TomlTable, stream: str) -> tuple[ColumnRule, ...]:
    columns = table.values.get("columns", {})
    if stream == READINGS and columns:
        table.fail(f"columns belong to a stream of your own; write stream = ... (it is {READINGS})", "columns")
    if stream != READINGS and not columns:
        table.fail(f'stream {stream} needs columns, as in columns = {{ action = "string" }}', "stream")
    if len(columns) >= BATCH_COLUMNS_MAX:
        table.fail(f"{len(columns)} columns; at most {BATCH_COLUMNS_MAX - 1} are allowed", "columns")
    return tuple(_parse_column(table, name, declared) for name, declared in columns.items())


def _parse_column(table: TomlTable, name: str, declared: Any) -> ColumnRule:
    if name == "ts":
        table.fail("column ts is added automatically; its value is the mapping's `time`", "columns", name)
    if name in PROVENANCE:
        table.fail(f"column {name} is added to every table automatically; choose another name", "columns", name)
    if not 1 <= len(name) <= COLUMN_NAME_CHARACTERS_MAX:
        table.fail(
            f"column name {quote_value(name)}: use 1 to {COLUMN_NAME_CHARACTERS_MAX} characters", "columns", name
        )
    if isinstance(declared, str):
        declared = {"type": declared}
    if not isinstance(declared, dict) or set(declared) - {"type", "field"} or "type" not in declared:
        table.fail(f'column {name} is {quote_value(declared)}; write {name} = "int64"', "columns", name)
    if declared["type"] not in COLUMN_TYPES:
        table.fail(_format_unknown("type", str(declared["type"]), list(COLUMN_TYPES)), "columns", name)
    path = declared.get("field", name)
    if not isinstance(path, str) or not path:
        table.fail(f'column {name}: field is {quote_value(path)}; write field = "a.b"', "columns", name)
    return ColumnRule(name, declared["type"], path)


def _apply_overrides(rule: MappingRule, table: TomlTable, columns: tuple[ColumnRule, ...]) -> MappingRule:
    """Return `rule` with the settings from the user's table applied. Lists and tables extend those of a preset."""
    changes: dict[str, Any] = {"columns": columns}
    if "time" in table and (rule.time or "preset" not in table):
        changes["time"] = table.text("time")
        if "{field:" in table.text("time"):
            changes["time_parts"] = _apply_check(table, "time", NameTemplate, table.text("time"))
    if "time_format" in table:
        changes["time_format"] = _apply_check(table, "time_format", check_time_format, table.text("time_format"))
    if "prefix" in table:
        changes["prefix"] = _apply_check(table, "prefix", NameTemplate, table.text("prefix"))
    changes["units"] = tuple(table.values.get("units", ()))
    if "timezone" in table:
        changes["timezone"] = _apply_check(table, "timezone", resolve_timezone, table.text("timezone"))
    if "reading" in table:
        changes["reading"] = _apply_check(table, "reading", NameTemplate, table.text("reading"))
        changes["value"] = "value"
    changes |= {key: table.text(key) for key in ("value", "items") if key in table}
    changes["fields"] = (*rule.fields, *table.values.get("fields", ()))
    changes["ignore"] = (*rule.ignore, *table.values.get("ignore", ()))
    changes["preset_ignore_count"] = len(rule.ignore)
    names = table.values.get("names", {})
    for field, name in names.items():
        if not isinstance(name, str) or not name:
            table.fail(f'names: {field} is {quote_value(name)}; write {field} = "name"', "names", field)
    changes["names"] = {**rule.names, **names}
    changes["values"] = {**rule.values, **_parse_numbers(table, "values")}
    changes["scales"] = _parse_scales(table)
    return dataclasses.replace(rule, **changes)


def _parse_numbers(table: TomlTable, key: str) -> dict[str, float]:
    numbers: dict[str, float] = {}
    for name, number in table.values.get(key, {}).items():
        if isinstance(number, dict) and number:
            table.fail(f'{key}: put a name with a dot in quotes, as in "{name}.{next(iter(number))}" = 1', key, name)
        if not isinstance(number, (int, float)) or not -1e300 < number < 1e300:
            table.fail(f"{key}: {name} is {quote_value(number)}; write a number, as in {name} = 1", key, name)
        numbers[name] = float(number)
    return numbers


def _parse_scales(table: TomlTable) -> ReadingScales | None:
    scales = _parse_numbers(table, "scale")
    offsets = _parse_numbers(table, "offset")
    for name, scale in scales.items():
        if scale == 0:
            table.fail(f"scale: {name} is 0, which would erase its values; `ignore` drops a field", "scale", name)
    return ReadingScales(scales, offsets, table.values.get("names", {}).values()) if scales or offsets else None
