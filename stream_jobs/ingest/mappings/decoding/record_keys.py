"""Find the device and the values of the columns that come from the key of a Kafka record."""

import re
from collections.abc import Sequence
from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.names import are_own_devices, key_to_device
from stream_jobs.ingest.mappings.definition.rules import ColumnRule, Mapping
from stream_jobs.ingest.mappings.formats.encodings import JSON_FORMATS, Encoding, skip_json_header

from .payloads import find_field

CONTROL_BYTES = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1c]")
"""Text has none of these, but a number or a registry's header has. Barcodes use the separators from 0x1d on."""
KEY_FORMAT_ADVICE = 'set key_format, as in key_format = "int64" or "avro"'


class RecordKeys:
    """Decodes the keys of one mapping."""

    def __init__(self, mapping: Mapping) -> None:
        self._mapping = mapping
        self.encoding = Encoding(mapping.key_format, mapping.key_schema)
        self._columns = [(index, column) for index, column in enumerate(mapping.rules[0].columns) if column.is_key]
        self._needs_text = any(column.type != "string" for _, column in self._columns)

    def read_columns(self, topic: str) -> list[tuple[int, ColumnRule, Any]]:
        """Return the index, the rule and the value of each key column, for the record that `topic` stands for."""
        key = self._decode(topic)
        return [(index, column, find_field(key, column.key_field)) for index, column in self._columns]

    def read_whole_columns(self, topics: Sequence[str]) -> dict[int, list[Any]]:
        """Like `read_columns()`, for many records. Return the values by the index of their column."""
        if not self._columns:
            return {}
        keys_by_topic = {topic: self._decode(topic) for topic in dict.fromkeys(topics)}
        keys = [keys_by_topic[topic] for topic in topics]
        return {
            index: [find_field(key, column.key_field) for key in keys] if column.key_field else keys
            for index, column in self._columns
        }

    def name_devices(self, topics: Sequence[str]) -> list[str]:
        """Return the device of each record, for a mapping whose device is the key and whose keys are no topics."""
        start = len(self._mapping.kafka) + 1
        keys = [topic[start:] for topic in topics]
        if are_own_devices(keys):
            return keys
        devices = {topic: key_to_device(self._mapping.key_for_topic(topic)) for topic in dict.fromkeys(topics)}
        return [devices[topic] for topic in topics]

    def _decode(self, topic: str) -> Any:
        mapping = self._mapping
        if not mapping.key_format:
            if self._needs_text and CONTROL_BYTES.search(mapping.key_for_topic(topic)):
                raise DecodeError(f"the record's key is binary; {KEY_FORMAT_ADVICE}")
            return mapping.key_text(topic)

        key = mapping.key_for_topic(topic)
        try:
            value = self.encoding.parse(skip_json_header(key) if mapping.key_format in JSON_FORMATS else key)
        except DecodeError as error:
            raise DecodeError(f"the record's key is not {mapping.key_format}: {error}") from None

        for _, column in self._columns:
            field = column.key_field
            if field and key and not (isinstance(value, list) or _has_field(value, field)):
                raise DecodeError(f"the record's key has no field {field}, which column {column.name} needs")
        return value


def _has_field(value: Any, path: str) -> bool:
    return isinstance(value, dict) and (path in value or path.partition(".")[0] in value)
