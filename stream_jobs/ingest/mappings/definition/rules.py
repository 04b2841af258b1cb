"""The validated form of a mapping: which topics it matches, and how their payloads become rows.

A mapping has a list of rules. The first rule that matches a topic applies, and a topic that matches none is skipped. An
explicit mapping has one rule; a preset may have several.
"""

import re
from collections.abc import Callable, Sequence
from collections.abc import Mapping as Map
from dataclasses import dataclass, field
from typing import Any

from edgewater.errors import DecodeError
from edgewater.protocol.reading_values import DecimalMark
from edgewater.protocol.streams import READINGS
from stream_jobs.ingest.mappings.decoders.names import is_decoder, name_registry_decoder
from stream_jobs.ingest.mappings.decoding.scaling import ReadingScales
from stream_jobs.ingest.mappings.decoding.series_names import SeriesNaming
from stream_jobs.ingest.mappings.decoding.spellings import TextFields
from stream_jobs.ingest.mappings.formats.encodings import SchemaSource
from stream_jobs.kafka.connection import KafkaConnection

from .sender_identities import Identify
from .topic_patterns import NameTemplate, compile_pattern, topic_matches

READINGS_TEXT = "readings_text"
RECORD_KEY = "{record key}"
"""The path of a column that comes from the key of a Kafka record."""
_KEY_BYTES_MAX = 16_384
_ESCAPED_BYTE = re.compile(rb"\\x(5c|[89a-f][0-9a-f])")
_AMBIGUOUS_BACKSLASH = re.compile(rb"\\(?=x(?:5c|[89a-f][0-9a-f]))")

Unpack = Callable[[str, Any, int], list[Any]]
"""Splits a vendor's format into messages. It takes (topic, parsed payload, time of receipt in microseconds)."""


@dataclass(frozen=True, slots=True)
class ColumnRule:
    """A column of a stream other than `readings`, with the path of the field that it comes from."""

    name: str
    type: str
    path: str
    key_field: str = ""
    """For a column from the key, the path inside the decoded key, or "" for all of it."""

    @property
    def is_key(self) -> bool:
        return self.path == RECORD_KEY


@dataclass(frozen=True, slots=True, kw_only=True)
class MappingRule:
    """Describes how the payloads of the topics that match `topic` become rows."""

    topic: str
    device: NameTemplate
    time: str = ""
    time_parts: NameTemplate | None = None
    """Joins the time from several fields, in place of `time`."""
    time_format: str = ""
    """The time's format for `strptime`, or "" for ISO 8601 and numbers."""
    timezone: str = "UTC"
    project_zone: str = ""
    """The zone of the times without an offset, in a message whose receipt shows that they are local."""
    ignores_bare_times: bool = False
    """Whether the time of receipt replaces a time without an offset, because the senders keep no backlog."""
    finds_own_time: bool = False
    """Whether a time under a usual key dates a row, because nobody has set `time`."""
    keeps_old_times: bool = False
    """Whether a time before 2000 is valid, as it is in an import."""
    reading: NameTemplate = field(default_factory=lambda: NameTemplate("{-1}"))
    """The name of the reading for a plain value, or for the field that `value` names."""
    value: str = ""
    """The field whose reading is named by `reading`. If it is "" or not in the payload, fields use their own names."""
    prefix: NameTemplate | None = None
    """Comes before the name of each reading, with a dot."""
    series: SeriesNaming = field(default_factory=SeriesNaming)
    """How the tags of line protocol and of Telegraf's JSON become part of a name."""
    items: str = ""
    """The field that holds nested messages. A field that a nested message lacks is looked up in the outer payload."""
    unpack: Unpack | None = None
    skips: Callable[[Any], bool] | None = None
    """Tells the messages that are not about their device, if their topic does not."""
    adds: Callable[[str, Any], list[Any]] | None = None
    """Takes a topic and one of its messages, and returns further messages whose readings are stored too."""
    adds_from: str = ""
    """A field without which a message adds nothing, if there is one."""
    identity: Identify | None = None
    """Distinguishes senders where `device`, which then follows from the topic, does not. See `device_owners.py`."""
    fields: tuple[str, ...] = ()
    """The fields that become readings. If empty, all fields do."""
    ignore: tuple[str, ...] = ()
    """The fields to skip, including their nested fields."""
    preset_ignore_count: int = 0
    """How many entries at the start of `ignore` are the preset's, and not the user's."""
    selects_plain_values: bool = False
    """Whether `fields` also selects among plain values, by the names that their topics give them."""
    names: Map[str, str] = field(default_factory=dict)
    """Maps a field to the name of its reading, if that differs."""
    values: Map[str, float] = field(default_factory=dict)
    """Maps a string to the number that it stands for."""
    texts: TextFields | None = None
    """The fields that are stored only as text."""
    units: tuple[str, ...] = ()
    """The units that may follow a number in a string."""
    decimal: DecimalMark = DecimalMark.UNKNOWN
    scales: ReadingScales | None = None
    columns: tuple[ColumnRule, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AddedTopics:
    """The topics that a preset reads besides its main filter, unless its mapping has a `topic`."""

    filters: tuple[str, ...]
    to_main_topic: Callable[[str], str]
    """Returns a topic on the main filter that belongs to the same device as an added topic."""
    repeating_level: str = ""
    """The last level of the topic on which a device repeats its other added topics."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mapping:
    """One `[[mappings]]` table. `topics` are the MQTT filters to subscribe to, or those for other sources."""

    name: str
    topics: tuple[str, ...]
    """At least one filter. No topic matches two of them."""
    mqtt: str = ""
    """The mapping's own brokers, or "" to use those of the process."""
    kafka: str = ""
    """The Kafka topic to read instead of MQTT."""
    source: KafkaConnection | None = None
    """The connection to the Kafka cluster that has that topic, or None for the process's message log."""
    topic_in_key: bool = False
    """Whether a record's key is the MQTT topic of its message."""
    device_is_key: bool = False
    """Whether a record's whole key is its device, because the mapping has neither a `device` nor a preset."""
    http_token: str = ""
    """Where the token is, as `env:NAME` or `file:PATH`, if the mapping takes HTTP requests instead of MQTT."""
    folder: str = ""
    """With `http_token`, the folder of the settings file, which may have the token's file."""
    stream: str = READINGS
    preset: str = ""
    format: str = "json"
    """The encoding of the payloads; see `formats/parsers.py`."""
    schema: SchemaSource | None = None
    key_format: str = ""
    """The encoding of the keys, or "" for text. It matters only to columns."""
    key_schema: SchemaSource | None = None
    rebirth: bool = False
    """Whether to ask a Sparkplug node for its birth messages when its aliases are not known."""
    keep_alive: tuple[str, ...] = ()
    """The portal ids of the Victron devices that get keep-alives."""
    ignore_topics: tuple[str, ...] = ()
    added_topics: AddedTopics | None = None
    """Describes the filters after the first, if they are the preset's."""
    rivals: tuple[Mapping, ...] = field(default=(), repr=False)
    """The other mappings, whose messages the added topics do not take."""
    ends_offline: tuple[str, ...] = ()
    """The readings whose values end when their device goes offline. `*` stands for any text."""
    device_digests: bool = False
    """Whether a device name that is too long ends with a digest, instead of being cut."""
    skip_unmatched: bool = False
    """Whether a message without a mapped value is skipped, instead of becoming a dead letter or a row of NULLs."""
    watch: bool = True
    """Whether the silence of the mapping's devices is a problem in `status`."""
    rules: tuple[MappingRule, ...]
    user_words: tuple[str, ...] = field(default=(), repr=False)
    """The words in the user's `values`. Those of the rules include the preset's."""
    warnings: tuple[str, ...] = ()
    """Describes each key that cannot take effect."""
    place: str = ""
    """The file and line of the definition, for messages."""
    definition: str = field(default="", repr=False)
    """The keys and values that have an effect. It tells whether a saved file has changed this mapping."""

    @property
    def topic(self) -> str:
        """The filters as one text, for messages and the status."""
        return ", ".join(self.topics)

    @property
    def expects_times(self) -> bool:
        """Whether the user has named a time for all messages, so that a row with the time of receipt is a mistake."""
        return not self.preset and self.format != "influx" and all(rule.time for rule in self.rules)

    @property
    def payload_decoder(self) -> str | None:
        """The user's function, or a registry if the main loop would wait for it. Kafka has a thread of its own."""
        if self.schema is not None and self.schema.registry is not None and not self.kafka:
            return name_registry_decoder(self.format, self.schema.registry)
        return self.format if is_decoder(self.format) else None

    @property
    def decoders(self) -> tuple[str, ...]:
        """What decodes the payloads and the keys outside the thread that reads them."""
        decoders = (self.payload_decoder, self.key_format if is_decoder(self.key_format) else None)
        return tuple(filter(None, decoders))

    @property
    def has_owners(self) -> bool:
        """Whether a device's name belongs to the first sender that uses it."""
        return self.rules[0].identity is not None

    @property
    def judges_clocks(self) -> bool:
        """Whether a row's time may depend on its device's earlier messages; see `clock_judge.py`."""
        return any(rule.finds_own_time or (rule.time and rule.project_zone) for rule in self.rules)

    @property
    def has_key_column(self) -> bool:
        return any(column.is_key for column in self.rules[0].columns)

    @property
    def uses_whole_key(self) -> bool:
        return self.device_is_key or self.has_key_column

    @property
    def stores_tombstones(self) -> bool:
        """Whether a Kafka record without a value gives a row of NULLs. That needs columns and a device from the key."""
        if not self.kafka or self.stream == READINGS or self.format == "sparkplug":
            return False
        first_level = 0 if self.topic_in_key else 1
        return any(rule.device.uses_levels_from(first_level) and not rule.device.fields for rule in self.rules)

    @property
    def uses_mqtt(self) -> bool:
        return not (self.kafka or self.http_token)

    @property
    def source_kind(self) -> str:
        if self.uses_mqtt:
            return "mqtt"
        return "kafka" if self.kafka else "http"

    @property
    def function(self) -> str:
        """The value of the `function` column in the mapping's rows."""
        return f"mapping.{self.name}"

    @property
    def consumer_name(self) -> str:
        """The mapping's client id at MQTT brokers, and its consumer group at Kafka."""
        return f"edgewater-mapping-{self.name}"

    def topic_for_key(self, key: bytes | None) -> str:
        """Return the MQTT-style topic that stands for a Kafka record with this key."""
        if not key:
            return "" if self.device_is_key and self.topic_in_key else self.kafka

        key = key[:_KEY_BYTES_MAX]
        if self.device_is_key:
            key = key.replace(b"\\", b"\\x5c")  # Dead letters keep only the topic, so it must give the key back.
        elif self.key_format:
            key = _AMBIGUOUS_BACKSLASH.sub(rb"\\x5c", key)  # Other backslashes stay, because `device` may use them.
        text = key.decode("utf-8", "backslashreplace")
        return text if self.topic_in_key else f"{self.kafka}/{text}"

    def topics_for_keys(self, keys: Sequence[bytes]) -> list[str]:
        """Return `topic_for_key()` of each key. A record without a key has an empty one."""
        text = b"".join(keys)
        if not all(keys) or len(text) > _KEY_BYTES_MAX or not text.isascii() or b"\\" in text:
            topics = {key: self.topic_for_key(key) for key in dict.fromkeys(keys)}
            return [topics[key] for key in keys]

        prefix = "" if self.topic_in_key else f"{self.kafka}/"
        return [prefix + key.decode() for key in keys]

    def key_for_topic(self, topic: str) -> bytes:
        """Return the key that `topic_for_key()` was given. Raise DecodeError if it may have been cut.

        Bytes that are not UTF-8 stay escaped, unless the key is the device or has a format.
        """
        key = (topic if self.topic_in_key else topic[len(self.kafka) + 1 :]).encode("utf-8", "backslashreplace")
        if (self.device_is_key or self.key_format) and "\\" in topic:
            key = _ESCAPED_BYTE.sub(lambda match: bytes([int(match[1], 16)]), key)
        if len(key) >= _KEY_BYTES_MAX:
            raise DecodeError(
                f"the record's key has {_KEY_BYTES_MAX} bytes or more; use a field of the payload instead"
            )
        return key

    def key_text(self, topic: str) -> str | None:
        """Return the value of a `key` column, which is None for a record without a key."""
        return self.key_for_topic(topic).decode("utf-8", "backslashreplace") or None

    def matches(self, topic: str) -> bool:
        """Return True if the topic matches one of the filters."""
        return any(topic_matches(topic_filter, topic) for topic_filter in self.topics)

    def rule_for(self, topic: str) -> MappingRule | None:
        """Return the rule that applies to the topic, or None if the topic is skipped."""
        if not self.matches(topic) or self.ignores(topic):
            return None
        # Only the subscription keeps `$` topics from wildcards.
        for rule in self.rules:
            if compile_pattern(rule.topic).fullmatch(topic):
                return rule
        return None

    def ignores(self, topic: str) -> bool:
        """Return True if the topic matches one of `ignore_topics`, or is an added topic that must be left out."""
        return self._is_in_ignore_topics(topic) or self._leaves_added_topic(topic)

    def _is_in_ignore_topics(self, topic: str) -> bool:
        return any(compile_pattern(text).fullmatch(topic) for text in self.ignore_topics)

    def _leaves_added_topic(self, topic: str) -> bool:
        added = self.added_topics
        if added is None or not any(topic_matches(topic_filter, topic) for topic_filter in added.filters):
            return False
        if self._is_in_ignore_topics(added.to_main_topic(topic)):
            return True

        sources = [topic]
        if added.repeating_level:
            repetition = f"{topic.rpartition('/')[0]}/{added.repeating_level}"
            if topic == repetition:
                return True
            sources.append(repetition)
        return any(rival.rule_for(source) for rival in self.rivals for source in sources)
