"""Find the numbers that mappings store in place of the words in a rule's `equals` or `not_equals`.

A rule matches such a number only if it is unambiguous: every mapping that may write numbers for the rule's reading
stores the word as that number, and the user's `values` give that number to no word that the rule lacks. A preset's
own words do not count, because those that share a number (`ON`, `OPEN`, `LOCK`) come from different kinds of devices.

Limits: only the settings file is read. A mapping counts unless its keys show that it cannot write the rule's reading
or devices.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from edgewater.errors import RejectError, quote_value
from edgewater.protocol.names import sanitize_device_name
from edgewater.protocol.streams import READINGS
from edgewater.settings.error_collection import collect_errors
from edgewater.settings.toml_file import TomlFile

from .config_types import AlarmRule

if TYPE_CHECKING:
    from stream_jobs.ingest.mappings.definition.rules import Mapping, MappingRule


class StoredWord(NamedTuple):
    """A rule's word, and a number that a mapping stores for it. `doubt` says why that number is ambiguous, if it is."""

    word: str
    mapping: str
    number: float
    doubt: str | None


def parse_valid_mappings(document: TomlFile, previous: Sequence[Mapping]) -> Sequence[Mapping]:
    """Return the file's valid mappings. After an error, the `previous` ones stay, as they do in the mapping service."""
    if "mappings" not in document.tables:
        return ()
    from stream_jobs.ingest.mappings.definition.config import parse_document

    mappings: Sequence[Mapping] = ()
    with collect_errors() as errors:  # `check` and the mapping service report these errors.
        mappings = parse_document(document, allow_empty=True)
    return previous if errors and previous else mappings


def add_stored_numbers(alarm: AlarmRule, mappings: Sequence[Mapping]) -> AlarmRule:
    """Return the rule with the unambiguous number of each of its words."""
    numbers = [stored.number for stored in list_stored_words(alarm, mappings) if stored.doubt is None]
    return replace(alarm, equals=(*alarm.equals, *dict.fromkeys(numbers))) if numbers else alarm


def list_stored_words(alarm: AlarmRule, mappings: Sequence[Mapping]) -> Iterator[StoredWord]:
    """Yield each word of the rule that a mapping may store as a number which the rule does not have."""
    for word in alarm.equals:
        if not isinstance(word, str):
            continue
        for mapping in mappings:
            if missed := _find_numbers(alarm, word, mapping).difference(alarm.equals):
                number = min(missed)
                yield StoredWord(word, mapping.name, number, _find_doubt(alarm, word, number, mappings))
                break


def find_text_mapping(alarm: AlarmRule, mappings: Sequence[Mapping]) -> str | None:
    """Return the name of a mapping whose `texts` has the rule's reading."""
    for mapping in mappings:
        if any(_is_text(rule, alarm.reading) and _may_write(mapping, rule, alarm) for rule in mapping.rules):
            return mapping.name
    return None


def _find_doubt(alarm: AlarmRule, word: str, number: float, mappings: Sequence[Mapping]) -> str | None:
    for mapping in mappings:
        if not any(_may_write_numbers(mapping, rule, alarm) for rule in mapping.rules):
            continue
        if _find_numbers(alarm, word, mapping) != {number}:
            return f"mapping {mapping.name} may store it differently"
        for other in mapping.user_words:
            if other not in alarm.equals and number in _find_numbers(alarm, other, mapping):
                return f"that number also stands for {quote_value(other)}"
    return None


def _find_numbers(alarm: AlarmRule, word: str, mapping: Mapping) -> set[float]:
    """Return the numbers that the mapping's `values` may store for the word in the alarm's reading."""
    numbers = set()
    for rule in mapping.rules:
        if word in rule.values and _may_write_numbers(mapping, rule, alarm):
            number = rule.values[word]
            try:
                numbers.add(rule.scales.apply(alarm.reading, number) if rule.scales else number)
            except RejectError:
                continue  # The scaled number is too large, so the mapping makes a dead letter of it.
    return numbers


def _may_write_numbers(mapping: Mapping, rule: MappingRule, alarm: AlarmRule) -> bool:
    return _may_write(mapping, rule, alarm) and not _is_text(rule, alarm.reading)


def _may_write(mapping: Mapping, rule: MappingRule, alarm: AlarmRule) -> bool:
    return _may_write_reading(mapping, rule, alarm) and _may_name_device(rule, alarm)


def _is_text(rule: MappingRule, reading: str) -> bool:
    fields = [path for path, name in rule.names.items() if name == reading]
    return rule.texts is not None and rule.texts.covers(reading, fields)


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
