"""Parse and validate the `[[mappings]]` tables of a settings file. Each says how third-party messages become rows.

    [[mappings]]
    name = "boilers"
    topic = "plant/+/state"
    device = "{1}"
    time = "at"
    values = { running = 1, stopped = 0 }

`config_keys.py` declares every key with its type and description; `edgewater mapping presets` prints them.

Limits: at most MAPPINGS_MAX mappings, and ENTRIES_MAX entries in each list or table.
"""

import dataclasses
import re
import tomllib
from pathlib import Path
from typing import Any

from edgewater.errors import SettingsError, quote_value
from edgewater.limits import BATCH_COLUMNS_MAX, COLUMN_NAME_CHARACTERS_MAX
from edgewater.protocol.reading_values import DecimalMark
from edgewater.protocol.streams import READINGS, check_user_stream
from edgewater.settings.error_collection import skip_on_error
from edgewater.settings.project import read_project_timezone
from edgewater.settings.toml_file import TomlFile
from edgewater.settings.toml_table import TomlTable
from edgewater.system.time_zones import resolve_timezone
from edgewater.text.suggestions import find_closest_name
from stream_jobs.ingest.mappings.decoders.names import is_decoder, resolve_decoder
from stream_jobs.ingest.mappings.decoding.line_decoder import adapt_to_line_protocol, adapt_to_telegraf
from stream_jobs.ingest.mappings.decoding.payload_times import check_time_format
from stream_jobs.ingest.mappings.decoding.scaling import ReadingScales
from stream_jobs.ingest.mappings.decoding.series_names import SeriesNaming
from stream_jobs.ingest.mappings.decoding.spellings import TextFields
from stream_jobs.ingest.mappings.formats.encodings import SERIALIZER_FORMATS
from stream_jobs.ingest.mappings.formats.parsers import FORMATS

from .added_topics import leave_topics_to_others
from .config_keys import ENTRIES_MAX, KEYS, apply_check, check_keys, format_unknown
from .key_checks import (
    describe_doubled_values,
    find_misspelled_ranges,
    find_useless_entries,
    find_useless_keys,
)
from .presets import PRESETS, Preset
from .rules import RECORD_KEY, AddedTopics, ColumnRule, Mapping, MappingRule
from .schema_config import parse_key_format, parse_schemas
from .source_config import check_broker_urls, parse_http_token, parse_kafka_topic, parse_source, parse_topic_filters
from .topic_patterns import NameTemplate, compile_pattern

__all__ = [
    "COLUMN_TYPES",
    "ENTRIES_MAX",
    "KEYS",
    "SERIALIZER_FORMATS",
    "load_mappings",
    "parse_document",
    "parse_mappings",
]

MAPPINGS_MAX = 64
_NAME = re.compile(r"[A-Za-z0-9_-]{1,48}\Z")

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
"""The columns that every table has automatically.

They repeat `stream_jobs/jobs/arrow_columns.py`, so that validation need not import it.
"""
COLUMN_TYPES = ("string", "float64", "int64", "bool", "timestamp", "key")


def load_mappings(file: Path) -> tuple[Mapping, ...]:
    """Load the mappings from a TOML file. Raise SettingsError with the file, line and next step for the first error."""
    return parse_document(TomlFile.read(file), project_zone=read_project_timezone(file))


def parse_mappings(file: Path, text: str) -> tuple[Mapping, ...]:
    """Parse the mappings in `text` as `load_mappings()` does in a project without a zone. `file` is not read."""
    try:
        tables = tomllib.loads(text)
    except (ValueError, RecursionError) as error:  # TOMLDecodeError, and numbers longer than Python reads
        raise SettingsError(f"settings file {file} is not TOML: {error}") from None
    return parse_document(TomlFile(file, text, tables))


def parse_document(
    document: TomlFile, *, allow_empty: bool = False, project_zone: str | None = None, service: str = ""
) -> tuple[Mapping, ...]:
    """Return the mappings of a settings file. It must have one, unless `allow_empty` is set.

    If `document` is the last good copy of another `service`, name that, so that its schema files are read too.
    """
    file = document.path
    tables = document.tables.get("mappings", [])

    if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
        location = document.location("mappings")
        raise SettingsError(f"{location}: mappings is not a list of tables; write one [[mappings]] table for each")
    is_misspelled = isinstance(document.tables.get("mapping"), list)
    if not tables and (is_misspelled or not allow_empty):
        closest = find_closest_name("mappings", document.tables)
        hint = f"; did you mean [[mappings]] by [[{closest}]]?" if closest else "; add one, see docs/mappings.md"
        raise SettingsError(f"{file} has no [[mappings]] table{hint}")
    if len(tables) > MAPPINGS_MAX:
        raise SettingsError(f"{file} has {len(tables)} mappings; at most {MAPPINGS_MAX} run in one process")

    mappings: dict[str, Mapping] = {}
    for number, values in enumerate(tables):
        with skip_on_error():
            table = TomlTable(document, values, None, "mappings", number)
            mapping = _parse_mapping(table, file.parent, project_zone or "UTC", service)
            if mapping.name in mappings:
                table.fail(f"the name {mapping.name} is taken by the mapping at {mappings[mapping.name].place}", "name")
            mappings[mapping.name] = mapping
    return leave_topics_to_others([*mappings.values()])


def _parse_mapping(table: TomlTable, folder: Path, project_zone: str, service: str) -> Mapping:
    http_token = parse_http_token(table)
    check_keys(table)
    name = table.values.get("name")
    if name is None:
        table.fail('this mapping has no name; write name = "..."')
    if _NAME.match(name) is None:
        table.fail(f"name is {quote_value(name)}; use 1 to 48 letters, digits, '_', '-'", "name")

    payload_format = _parse_format(table, folder)
    preset_name = "sparkplug" if payload_format == "sparkplug" else table.text("preset")
    preset = PRESETS.get(preset_name)
    if "preset" in table and preset is None:
        table.fail(format_unknown("preset", preset_name, list(PRESETS)), "preset")

    kafka = parse_kafka_topic(table)
    topics = parse_topic_filters(table, default="#" if http_token else _choose_default_topic(kafka, preset))
    topic_in_key = bool(kafka and (table.values.get("topic") or preset))
    device_is_key = preset is None and "device" not in table
    if device_is_key and not kafka:
        table.fail('this mapping has no device; write device = "{1}" for level 1 of the topic, counted from 0')

    stream = apply_check(table, "stream", check_user_stream, table.values.get("stream", READINGS))
    columns = _parse_columns(table, stream)
    ignored = tuple(table.values.get("ignore_topics", ()))
    for text in ignored:
        apply_check(table, "ignore_topics", compile_pattern, text)

    device = table.text("device")
    rules: tuple[MappingRule, ...]
    if device_is_key:
        rules = (_create_key_rule(kafka, topic_in_key=topic_in_key),)
    elif preset is None:
        rules = (MappingRule(topic="#", device=apply_check(table, "device", NameTemplate, device)),)
    else:
        rules = apply_check(table, "device", preset.rules, device)

    warnings = _remove_useless_keys(table, preset_name, rules)
    rules = tuple(_apply_overrides(rule, table, columns) for rule in rules)
    rules = tuple(_apply_time_defaults(rule, table, preset, project_zone) for rule in rules)
    if http_token and preset is not None and preset.has_webhook:
        rules = tuple(dataclasses.replace(rule, topic="#") for rule in rules)
    if preset_name == "telegraf":
        rules = (adapt_to_telegraf(rules[0], _parse_series_naming(table)),)
    elif payload_format == "influx":
        rules = (adapt_to_line_protocol(rules[0], _parse_series_naming(table), has_reading="reading" in table),)

    added_topics = _choose_added_topics(table, preset)
    key_format = parse_key_format(table, folder)
    schemas = parse_schemas(table, folder, service)
    mapping = Mapping(
        name=name,
        topics=(*topics, *added_topics.filters) if added_topics else topics,
        added_topics=added_topics,
        mqtt=apply_check(table, "mqtt", check_broker_urls, table.text("mqtt")),
        kafka=kafka,
        source=parse_source(table),
        topic_in_key=topic_in_key,
        device_is_key=device_is_key,
        http_token=http_token,
        folder=str(folder.absolute()) if http_token else "",
        stream=stream,
        preset=preset_name,
        format=payload_format,
        schema=schemas.value,
        key_format=key_format,
        key_schema=schemas.key,
        rebirth=_parse_rebirth(table, payload_format),
        keep_alive=_parse_portal_ids(table),
        ignore_topics=(*(preset.ignore_topics if preset else ()), *ignored),
        ends_offline=tuple(table.values.get("ends_offline", preset.ends_offline if preset and not columns else ())),
        device_digests=table.flag("device_digests"),
        skip_unmatched=table.values.get("skip_unmatched", preset is not None or payload_format == "influx"),
        watch=table.values.get("watch", not (device_is_key and columns)),
        rules=rules,
        warnings=warnings,
        place=table.location(),
        user_words=tuple(table.values.get("values", ())),
        definition=repr(table.values) + schemas.digest,
    )
    if warning := describe_doubled_values(mapping):
        return dataclasses.replace(mapping, warnings=(*warnings, f"{warning} ({table.location('topic')})"))
    return mapping


def _create_key_rule(kafka: str, *, topic_in_key: bool) -> MappingRule:
    """Return the rule of a mapping whose device is the key. The decoder escapes that, instead of using the template."""
    if topic_in_key:
        return MappingRule(topic="#", device=NameTemplate("{0:}"))
    # By default, a plain value would be named after its key.
    return MappingRule(topic="#", device=NameTemplate("{1:}"), reading=NameTemplate(kafka))


def _remove_useless_keys(table: TomlTable, preset: str, rules: tuple[MappingRule, ...]) -> tuple[str, ...]:
    """Remove the keys that cannot take effect from `table`, and return a warning for each."""
    for key, check in (("time_format", check_time_format), ("timezone", resolve_timezone)):
        if key in table:  # An invalid value is an error even where it would have no effect.
            apply_check(table, key, check, table.text(key))
    reasons = find_useless_keys(table.values, preset, rules)
    warnings = [f"`{key}` has no effect, because {reason} ({table.location(key)})" for key, reason in reasons.items()]
    table.values = {key: value for key, value in table.values.items() if key not in reasons}

    for key, text in (*find_useless_entries(table.values), *find_misspelled_ranges(table.values)):
        warnings.append(f"{text} ({table.location(key)})")
    return tuple(warnings)


def _choose_default_topic(kafka: str, preset: Preset | None) -> str:
    if kafka:
        # The user chose the Kafka topic for this mapping, so all of its records match.
        return "#" if preset else f"{kafka}/#"
    return preset.topic if preset else ""


_KEYS_WITHOUT_ADDED_TOPICS = ("topic", "kafka", "http_token", "columns", "items", "value", "reading")
"""These choose the source, or describe the main filter's messages in a way that may not fit other ones."""


def _choose_added_topics(table: TomlTable, preset: Preset | None) -> AddedTopics | None:
    if preset is None or any(table.values.get(key) for key in _KEYS_WITHOUT_ADDED_TOPICS):
        return None
    if "{field:" in table.text("device") + table.text("prefix"):
        return None  # Switchings and availability are plain values, which have no fields.
    return preset.added_topics


_FORMAT_PRESETS = {"influx": "telegraf", "sparkplug": "sparkplug"}
"""The formats that fix the layout of a message, each with the preset that has the same layout."""


def _parse_format(table: TomlTable, folder: Path) -> str:
    name: str = table.values.get("format", "json")
    if is_decoder(name):
        return resolve_decoder(name, folder)
    if ".py" in name:
        table.fail(f'format is {quote_value(name)}; name a file and its function, as in "decode.py:parse"', "format")
    if name not in FORMATS + SERIALIZER_FORMATS:
        table.fail(format_unknown("format", name, [*FORMATS, *SERIALIZER_FORMATS]), "format")
    if name in _FORMAT_PRESETS and table.values.get("preset", _FORMAT_PRESETS[name]) != _FORMAT_PRESETS[name]:
        table.fail(f"format {name} works without a preset, or with {_FORMAT_PRESETS[name]}", "preset")
    return name


def _parse_rebirth(table: TomlTable, payload_format: str) -> bool:
    can_ask = payload_format == "sparkplug" and "kafka" not in table and "http_token" not in table
    if table.flag("rebirth") and not can_ask:
        table.fail('rebirth is for a mapping of MQTT topics with format = "sparkplug"', "rebirth")
    return table.flag("rebirth") if "rebirth" in table else can_ask


def _parse_portal_ids(table: TomlTable) -> tuple[str, ...]:
    portal_ids = tuple(table.values.get("keep_alive", ()))
    if portal_ids and (table.text("preset") != "victron" or "kafka" in table or "http_token" in table):
        table.fail('keep_alive is for a mapping of MQTT topics with preset = "victron"', "keep_alive")
    for portal_id in portal_ids:
        if _NAME.match(portal_id) is None:
            table.fail(f"keep_alive has {quote_value(portal_id)}; write the PORTAL of N/PORTAL/...", "keep_alive")
    return portal_ids


def _parse_series_naming(table: TomlTable) -> SeriesNaming:
    kept_tags = None
    if "tags" in table:
        # `ignore` and templates write a tag as `tags.host`, so that spelling works here too.
        kept_tags = frozenset(key for tag in table.values["tags"] for key in (tag, tag.removeprefix("tags.")))
    return SeriesNaming(kept_tags, table.flag("tag_keys"))


def _parse_columns(table: TomlTable, stream: str) -> tuple[ColumnRule, ...]:
    columns = table.values.get("columns", {})
    if stream == READINGS and columns:
        table.fail(f"columns belong to a stream of your own; write stream = ... (it is {READINGS})", "columns")
    if stream != READINGS and not columns:
        table.fail(f'stream {stream} needs columns, as in columns = {{ action = "string" }}', "stream")
    if len(columns) >= BATCH_COLUMNS_MAX:
        table.fail(f"{len(columns)} columns; at most {BATCH_COLUMNS_MAX - 1} are allowed", "columns")

    rules = tuple(_parse_column(table, name, declared) for name, declared in columns.items())
    if rules and all(rule.is_key for rule in rules):
        table.fail('columns has only the key; add a field of the payload, as in action = "string"', "columns")
    return rules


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
    if not isinstance(declared, dict) or set(declared) - {"type", "field", "key"} or "type" not in declared:
        table.fail(f'column {name} is {quote_value(declared)}; write {name} = "int64"', "columns", name)
    if not isinstance(declared["type"], str):
        table.fail(f'column {name}: type is {quote_value(declared["type"])}; write type = "int64"', "columns", name)
    if declared["type"] not in COLUMN_TYPES:
        table.fail(format_unknown("type", declared["type"], list(COLUMN_TYPES)), "columns", name)

    if declared["type"] == "key" or declared.get("key", False) is not False:
        return _parse_key_column(table, name, declared)

    path = declared.get("field", name)
    if not isinstance(path, str) or not path:
        table.fail(f'column {name}: field is {quote_value(path)}; write field = "a.b"', "columns", name)
    return ColumnRule(name, declared["type"], path)


def _parse_key_column(table: TomlTable, name: str, declared: dict[str, Any]) -> ColumnRule:
    if "kafka" not in table and declared["type"] == "key":
        table.fail(f'column {name}: the type key is for a mapping of a Kafka topic; write "string"', "columns", name)
    if "kafka" not in table:
        table.fail(f"column {name}: `key` is for a mapping of a Kafka topic", "columns", name)
    if "field" in declared:
        table.fail(f"column {name} has the record's key, which is no field; remove `field`", "columns", name)

    column_type = "string" if declared["type"] == "key" else declared["type"]
    key = declared.get("key", True)
    if key is True:
        return ColumnRule(name, column_type, RECORD_KEY)
    if not isinstance(key, str) or not key:
        table.fail(f'column {name}: key is {quote_value(key)}; write key = true, or key = "id"', "columns", name)
    if "key_format" not in table:
        table.fail(f'column {name} has a field of the key, which needs a key_format such as "json"', "columns", name)
    return ColumnRule(name, column_type, RECORD_KEY, key)


def _apply_overrides(rule: MappingRule, table: TomlTable, columns: tuple[ColumnRule, ...]) -> MappingRule:
    """Return `rule` with the settings from the user's table applied. Lists and tables extend those of a preset."""
    changes: dict[str, Any] = {"columns": columns}

    if "time" in table and (rule.time or "preset" not in table):
        changes["time"] = table.text("time")
        if "{field:" in table.text("time"):
            changes["time_parts"] = apply_check(table, "time", NameTemplate, table.text("time"))
    if "time_format" in table:
        changes["time_format"] = apply_check(table, "time_format", check_time_format, table.text("time_format"))
    if "prefix" in table:
        changes["prefix"] = apply_check(table, "prefix", NameTemplate, table.text("prefix"))
    if "timezone" in table:
        changes["timezone"] = apply_check(table, "timezone", resolve_timezone, table.text("timezone"))

    if "reading" in table:
        changes["reading"] = apply_check(table, "reading", NameTemplate, table.text("reading"))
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

    if table.values.get("texts"):
        changes["texts"] = TextFields(table.values["texts"], names.values())
    changes["units"] = tuple(table.values.get("units", ()))
    changes["decimal"] = _parse_decimal_mark(table)
    changes["values"] = {**rule.values, **_parse_numbers(table, "values")}
    changes["scales"] = _parse_scales(table)
    return dataclasses.replace(rule, **changes)


def _apply_time_defaults(rule: MappingRule, table: TomlTable, preset: Preset | None, project_zone: str) -> MappingRule:
    """Return `rule` with what applies to live messages in place of a missing `time` or `timezone`."""
    if preset is None and "time" not in table:
        other_zone = "" if project_zone == "UTC" or "timezone" in table else project_zone
        return dataclasses.replace(rule, finds_own_time=True, project_zone=other_zone)
    if not rule.time or "timezone" in table:
        return rule
    if preset is not None and preset.ignores_bare_times:
        return dataclasses.replace(rule, ignores_bare_times=True)
    return dataclasses.replace(rule, project_zone="" if project_zone == "UTC" else project_zone)


def _parse_decimal_mark(table: TomlTable) -> DecimalMark:
    mark = table.text("decimal")
    if "decimal" in table and mark not in (".", ","):
        table.fail(f'decimal is {quote_value(mark)}; write "." if 1,480 is 1480, or "," if it is 1.48', "decimal")
    return DecimalMark(mark)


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

    if not scales and not offsets:
        return None
    new_names = table.values.get("names", {}).values()
    return ReadingScales(scales, offsets, new_names)
