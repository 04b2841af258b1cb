"""The keys of a `[[mappings]]` table, and the checks that all of them share."""

from collections.abc import Mapping as Map
from typing import Any

from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.settings.sections import suggest_name
from edgewater.settings.toml_table import TomlTable
from stream_jobs.ingest.mappings.formats.encodings import SERIALIZER_FORMATS
from stream_jobs.ingest.mappings.formats.parsers import FORMATS

from .presets import PRESETS

ENTRIES_MAX = 1000

_FORMATS = (*FORMATS, *SERIALIZER_FORMATS, "FILE.py:FUNCTION")
KEYS: Map[str, tuple[str, str]] = {
    "name": ("text", "name of the mapping; also names its MQTT session and the function of its rows"),
    "topic": ("text or list", "MQTT filter to subscribe to, such as plant/+/state, or several that do not overlap"),
    "mqtt": ("text", "its broker, such as mqtt://192.168.1.5 (default: `mqtt` in the section [mapping])"),
    "kafka": ("text", "a Kafka topic to read instead; without `device`, each key is a device; see docs/mappings.md"),
    "bootstrap_servers": ("text", "the Kafka that has the topic: host:port[,host:port...] (default: the log)"),
    "identity": ("text", "folder with the TLS key, certificate and CAs, if that Kafka requires TLS"),
    "security_protocol": ("text", "for that Kafka: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"),
    "sasl_mechanism": ("text", "for that Kafka: PLAIN (the default), SCRAM-SHA-256 or SCRAM-SHA-512"),
    "sasl_username": ("text", "the user name at that Kafka"),
    "sasl_password_file": ("text", "file that contains that user's password"),
    "ca_file": ("text", "PEM file with the CAs of that Kafka (default: the system's)"),
    "http_token": ("text", 'take HTTP requests with this token instead: "file:PATH" or "env:NAME"; see docs/http.md'),
    "preset": ("text", f"a built-in mapping: {', '.join(PRESETS)}"),
    "format": (
        "text",
        f"encoding of the payloads: {', '.join(_FORMATS)} (default: json, or a plain value)",
    ),
    "key_format": (
        "text",
        "encoding of a Kafka record's key, for the columns that have it; as `format` (default: text)",
    ),
    "schema_registry": ("text", "for avro and protobuf: the URL of a schema registry with Confluent's protocol"),
    "registry_user": ("text", "the user name at that registry"),
    "registry_password": ("text", 'that user\'s password: "file:PATH" or "env:NAME"'),
    "registry_ca_file": ("text", "PEM file with the CAs of that registry (default: the system's)"),
    "registry_identity": ("text", "folder with the TLS key, certificate and CAs, if that registry requires them"),
    "schema": ("text", "instead of a registry: the file with the Avro schema, or with Protobuf's descriptor set"),
    "message": ("text", "the payloads' message in that descriptor set, such as shop.Order"),
    "key_schema": ("text", "as `schema`, for keys"),
    "key_message": ("text", "as `message`, for keys"),
    "rebirth": (
        "boolean",
        "for format sparkplug over MQTT: ask a node for its births if its aliases are unknown (default: true)",
    ),
    "keep_alive": ("list", "for preset victron: the portal ids of the GX devices to which it publishes keep-alives"),
    "device": ("text", "the device: {1} is level 1 of the topic from 0, {1:} several levels, {field:a.b} a field"),
    "device_digests": ("boolean", "end a device's name with a digest if it is too long, instead of cutting it"),
    "stream": ("text", "stream of the rows (default: readings)"),
    "time": (
        "text",
        'field with the time (ISO 8601 or Unix time), or "" for the receipt (default: ts, time or timestamp)',
    ),
    "time_format": ("text", 'format of any other time, such as %d.%m.%Y %H:%M; time may be "{field:day} {field:hour}"'),
    "timezone": (
        "text",
        "time zone of times without an offset, such as Europe/Vienna (default: UTC, unless they show the local time)",
    ),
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
    "skip_unmatched": (
        "boolean",
        "skip a message whose mapped fields are all missing or null (default: only with a preset or line protocol)",
    ),
    "watch": (
        "boolean",
        "report silent devices in `status` (default: true, except for Kafka with `columns` and no `device` or preset)",
    ),
    "ignore_topics": ("list", "topics to skip; a leading # matches any levels, as in #/set"),
    "names": ("table", "field = name of its reading"),
    "values": ("table", "text = the number it stands for, such as ON = 1"),
    "texts": ("list", 'fields to store only as text, such as ["card"] for the id "0004417265"'),
    "units": ("list", 'units to drop after a number, such as ["C"] for "21.5 C"'),
    "decimal": ("text", 'the decimal mark of numbers in texts: "." reads 1,480 as 1480, and "," reads 1.480 as 1480'),
    "scale": ("table", 'reading = the factor for its values, as in { temperature = 0.1, "*.voltage" = 0.001 }'),
    "offset": ("table", "reading = the number to add to its values, after the scale"),
    "ends_offline": ("list", "readings whose values end when their device goes offline, in place of the preset's"),
    "columns": (
        "table",
        'column = type, or { type = "int64", field = "a.b" } or key = true; for streams other than readings',
    ),
}
"""Maps each key to its TOML type and its description."""


def format_unknown(kind: str, name: str, choices: list[str]) -> str:
    return f"there is no {kind} {quote_value(name)}; {suggest_name(name, choices, 'choose from')}"


_KINDS: Map[str, tuple[type[Any] | tuple[type[Any], ...], str]] = {
    "text": (str, 'text in quotes, as in key = "..."'),
    "text or list": ((str, list), 'text in quotes, as in key = "...", or a list of such texts'),
    "boolean": (bool, "true or false"),
    "list": (list, 'a list of strings, as in ["a", "b"]'),
    "table": (dict, "a table, as in { a = 1 }"),
}


def check_keys(table: TomlTable) -> None:
    for key, value in table.values.items():
        if key not in KEYS:
            table.fail(format_unknown("key", key, list(KEYS)), key)
        kind, expected = _KINDS[KEYS[key][0]]
        has_other_items = isinstance(value, list) and not all(isinstance(item, str) for item in value)
        if not isinstance(value, kind) or has_other_items:
            table.fail(f"{key} is {quote_value(value)}; write {expected}", key)
        if isinstance(value, (list, dict)) and len(value) > ENTRIES_MAX:
            table.fail(f"{key} has {len(value)} entries; at most {ENTRIES_MAX} are allowed", key)


def apply_check(table: TomlTable, key: str, check: Any, value: Any) -> Any:
    """Return `check(value)`, adding the key's file and line to any error."""
    try:
        return check(value)
    except (RejectError, SettingsError) as error:
        table.fail(str(error), key)
