"""Warn of a rule whose `equals` or `not_equals` has a word that it never sees, because a mapping stores a number.

The reverse is a rule with a number, on a reading that a mapping's `texts` stores as text.

The rule is not translated, because several words may share a number: `ON`, `OPEN` and `LOCK` are all 1.

Limits: only the settings file is read. A mapping counts unless its keys show that it cannot write the rule's reading
or devices.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import sanitize_device_name
from edgewater.protocol.streams import READINGS
from edgewater.settings.error_collection import collect_errors
from edgewater.settings.toml_file import TomlFile
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule

from .rule_names import format_rule_setting

if TYPE_CHECKING:
    from stream_jobs.mappings.definition.rules import Mapping, MappingRule

__all__ = ["check_mapped_words"]


def check_mapped_words(rules: AlarmConfig, file: Path) -> dict[str, str]:
    """Return a warning for each rule that misses a word because of a mapping in `file`, by the rule's name."""
    word_rules = [rule for rule in rules.alarms.values() if rule.equals]
    if not word_rules:
        return {}

    mappings = _load_valid_mappings(file)
    warnings = {}
    for rule in word_rules:
        if clauses := [*_describe_missed_words(rule, mappings), *_describe_missed_texts(rule, mappings)]:
            verb = "also fires for" if rule.is_negated else "misses"
            warnings[rule.name] = f"{format_rule_setting(rule)} {verb} {', and '.join(clauses)}"
    return warnings


def _load_valid_mappings(file: Path) -> Sequence[Mapping]:
    with collect_errors():  # `check` and the mapping service report these errors.
        document = TomlFile.read(file)
        if "mappings" in document.tables:
            from stream_jobs.mappings.definition.config import parse_document

            return parse_document(document)
    return ()


def _describe_missed_words(alarm: AlarmRule, mappings: Sequence[Mapping]) -> Iterator[str]:
    key = "not_equals" if alarm.is_negated else "equals"
    words = [value for value in alarm.equals if isinstance(value, str)]
    for word in words:
        for mapping, number in _list_stored_numbers(alarm, word, mappings):
            if number not in alarm.equals:
                digits = repr(number).removesuffix(".0")
                yield f"{quote_value(word)}, which mapping {mapping} stores as {digits} (add {digits} to `{key}`)"
                break


def _describe_missed_texts(alarm: AlarmRule, mappings: Sequence[Mapping]) -> Iterator[str]:
    if any(isinstance(value, str) for value in alarm.equals):
        return  # A text such as "007" also stands for its number, so a number need not be the user's.

    for mapping in mappings:
        for rule in mapping.rules:
            if (
                _is_text(rule, alarm.reading)
                and _may_write_reading(mapping, rule, alarm)
                and _may_name_device(rule, alarm)
            ):
                digits = repr(alarm.equals[0]).removesuffix(".0")
                yield f"{digits}, which mapping {mapping.name} stores as text (write it in quotes, as it is sent)"
                return


def _is_text(rule: MappingRule, reading: str) -> bool:
    fields = [path for path, name in rule.names.items() if name == reading]
    return rule.texts is not None and rule.texts.covers(reading, fields)


def _list_stored_numbers(alarm: AlarmRule, word: str, mappings: Sequence[Mapping]) -> Iterator[tuple[str, float]]:
    """Yield the name of each mapping that may turn the word into a number for this alarm, with that number."""
    for mapping in mappings:
        for rule in mapping.rules:
            if word in rule.values and _may_write_reading(mapping, rule, alarm) and _may_name_device(rule, alarm):
                number = rule.values[word]
                try:
                    yield mapping.name, rule.scales.apply(alarm.reading, number) if rule.scales else number
                except RejectError:
                    continue  # The scaled number is too large, so the mapping makes a dead letter of it.


def _may_write_reading(mapping: Mapping, rule: MappingRule, alarm: AlarmRule) -> bool:
    if mapping.stream != (alarm.stream or READINGS):
        return False
    if mapping.stream != READINGS:
        return any(column.name == alarm.reading and column.type != "string" for column in rule.columns)

    paths = [alarm.reading, *(path for path, name in rule.names.items() if name in alarm.reading)]
    last_level = rule.topic.rpartition("/")[2]
    if mapping.preset and last_level in ("availability", "LWT", "status", "online"):
        return any(last_level in path for path in paths)  # Such a topic has only this one reading.
    if alarm.reading in rule.ignore and len(paths) == 1:
        return False
    if not rule.fields or rule.value:
        return True

    # A field's path has several spellings, but each includes its last part.
    return any(field.rpartition(".")[2].strip("*") in path for field in rule.fields for path in paths)


def _may_name_device(rule: MappingRule, alarm: AlarmRule) -> bool:
    """Return False if the mapping's device names start differently from all that the alarm selects."""
    mapped_start = rule.device.text.partition("{")[0]
    if not alarm.watches.names or sanitize_device_name(f"{mapped_start}1") != f"{mapped_start}1":
        return True

    starts = [re.split(r"[*?\[]", name)[0] for name in alarm.watches.names]
    return any(start.startswith(mapped_start) or mapped_start.startswith(start) for start in starts)
