"""What a mapping says, checked: which topics, and how a payload of each becomes rows.

A mapping has rules; the first whose pattern takes a topic counts, and a topic without one is passed over. A mapping
that a user writes out has one rule; the presets have several.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Mapping as Map
from dataclasses import dataclass, field
from typing import Any

from edgewater.protocol.streams import READINGS

from .topic_patterns import Template, matches

__all__ = ["READINGS_TEXT", "ColumnRule", "Mapping", "Rule", "Unpack"]

READINGS_TEXT = "readings_text"
_KEY_BYTES_MAX = 16_384

Unpack = Callable[[str, Any, int], list[Any]]
"""(topic, payload as JSON has it, time of receipt in microseconds) -> the messages in it: formats that need code."""


@dataclass(frozen=True, slots=True)
class ColumnRule:
    """A column of a stream other than readings: its name, its type, and the field it comes from."""

    name: str
    type: str
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """How payloads of the topics that `topic` takes become rows."""

    topic: str
    device: Template
    time: str = ""
    timezone: str = "UTC"
    reading: Template = field(default_factory=lambda: Template("{-1}"))
    """The name of a plain value's reading, and of what stands in the field `value`."""
    value: str = ""
    """The field that `reading` names; "" or absent from a payload: its fields have their own names."""
    items: str = ""
    """The field with objects that are messages of their own; what one lacks is looked for around it."""
    unpack: Unpack | None = None
    identity: Template | None = None
    """What tells two devices apart where `device` does not; two that meet under one name are said."""
    fields: tuple[str, ...] = ()
    """The fields that become readings; none: every number and boolean."""
    ignore: tuple[str, ...] = ()
    """Fields left out, with all that is below them."""
    names: Map[str, str] = field(default_factory=dict)
    """Field -> the name of its reading, where it is another."""
    values: Map[str, float] = field(default_factory=dict)
    """Text -> the number it stands for."""
    columns: tuple[ColumnRule, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Mapping:
    """One `[[mappings]]` table. `topic` is the MQTT filter that is subscribed to, or that records of Kafka pass."""

    name: str
    topic: str
    mqtt: str = ""
    """Its own brokers; "" for those of the process."""
    kafka: str = ""
    """The Kafka topic that it reads instead."""
    bootstrap_servers: str = ""
    """Where that is; "" for the process's log."""
    identity: str = ""
    """The folder with which it connects there by TLS."""
    topic_in_key: bool = False
    """The key of a record is the MQTT topic of its message."""
    stream: str = READINGS
    preset: str = ""
    ignore_topics: tuple[str, ...] = ()
    rules: tuple[Rule, ...]
    place: str = ""
    """File and line, for people."""

    @property
    def function(self) -> str:
        """What stands in the `function` column of its rows."""
        return f"mapping.{self.name}"

    def topic_of(self, key: bytes | None) -> str:
        """What stands for the MQTT topic of a record of Kafka."""
        text = (key or b"")[:_KEY_BYTES_MAX].decode("utf-8", "backslashreplace")
        return text or self.kafka if self.topic_in_key else f"{self.kafka}/{text}" if text else self.kafka

    def rule_for(self, topic: str) -> Rule | None:
        """The rule that counts for the topic, or None where it is passed over."""
        if not matches(self.topic, topic) or any(matches(text, topic) for text in self.ignore_topics):
            return None
        return next((rule for rule in self.rules if matches(rule.topic, topic)), None)
