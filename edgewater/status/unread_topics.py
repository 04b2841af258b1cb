"""List the MQTT topics whose messages are acknowledged but not stored. The broker and the mapping service both do.

A shared broker always has such topics, so they are a note and never an alarm.

Limits: each list has TOPICS_MAX topics, in memory and without payloads. A topic leaves it EXPIRY_S after its last
message.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import TypedDict

from edgewater.errors import quote_value
from edgewater.text.plurals import count_of

from .conditions import Condition, make_warning

TOPICS_MAX = 20
EXPIRY_S = 86_400.0
_NAMED_MAX = 3
_CHARACTERS_MAX = 200

_CONTROL_PREFIXES = ("edgewater/", "$", "esphome/discover", "esphome/ping", "tasmota/discovery/", "spBv1.0/STATE/")
_COMMAND_LEVELS = frozenset(("cmnd", "command", "set", "get", "announce", "NCMD", "DCMD"))


class UnreadTopicEntry(TypedDict):
    """The broker knows a topic's `sender`. A `mapping` that takes nothing from it knows only its own name."""

    topic: str
    sender: str
    mapping: str
    broker: str
    """The broker's URL, without credentials."""


def is_control_topic(topic: str) -> bool:
    """Return True for Edgewater's own topics, discovery and commands, which nobody expects in the lake."""
    if topic.startswith(_CONTROL_PREFIXES) or "/$" in topic:  # Homie describes its devices in levels with `$`.
        return True
    if topic.startswith("homeassistant/") and topic.endswith(("/config", "homeassistant/status")):
        return True  # Statestream publishes values under the same prefix.
    if topic.endswith("/rpc"):
        return not topic.endswith("/events/rpc")
    return not _COMMAND_LEVELS.isdisjoint(topic.split("/"))


class UnreadTopicList:
    """The latest unread topics. A source with many topics replaces its own, so that it cannot hide a new sensor."""

    def __init__(self) -> None:
        self.entries: dict[str, UnreadTopicEntry] = {}
        """The entries by topic, starting with the one that has been silent the longest."""
        self._seen_at_s: dict[str, float] = {}
        self._sources: dict[str, str] = {}

    def add(self, entry: UnreadTopicEntry, source: str, now_s: float) -> None:
        topic = entry["topic"]
        self.discard(topic)
        self.entries[topic] = entry
        self._seen_at_s[topic] = now_s
        self._sources[topic] = source

        if len(self.entries) > TOPICS_MAX:
            [(largest_source, _)] = Counter(self._sources.values()).most_common(1)
            self.discard(next(name for name in self.entries if self._sources[name] == largest_source))

    def discard(self, topic: str) -> None:
        if topic in self.entries:
            del self.entries[topic], self._seen_at_s[topic], self._sources[topic]

    def list_current(self, now_s: float) -> list[UnreadTopicEntry]:
        """Return the entries for a status file, starting with the sources that have the fewest."""
        for topic, seen_at_s in list(self._seen_at_s.items()):
            if now_s - seen_at_s >= EXPIRY_S:
                self.discard(topic)

        sizes = Counter(self._sources.values())
        topics = sorted(self.entries, key=lambda topic: (sizes[self._sources[topic]], topic))
        return [self.entries[topic] | {"topic": topic[:_CHARACTERS_MAX]} for topic in topics]


def list_unread_notes(part: str, entries: Sequence[UnreadTopicEntry]) -> Iterator[Condition]:
    """Yield one note for each broker and mapping. With one for each topic, `up` might never stop printing them."""
    groups: dict[tuple[str, str], list[UnreadTopicEntry]] = {}
    for entry in entries[:TOPICS_MAX]:
        groups.setdefault((entry["broker"], entry["mapping"]), []).append(entry)

    for (broker, mapping), group in groups.items():
        topics = ", ".join(map(_describe_topic, group[:_NAMED_MAX]))
        if unnamed := group[_NAMED_MAX:]:
            topics += f" and at least {count_of(len(unnamed), 'more topic')} (see `edgewater status --json`)"

        advice = f"`edgewater mapping learn --mqtt {shlex.quote(broker)}` proposes a mapping"
        if mapping:
            text = f"mapping {mapping} takes nothing from {topics}; {advice}, and `ignore_topics` hides a topic"
        else:
            text = f"no mapping reads {topics}, so these messages are not stored; {advice}"
        yield make_warning(part, "unread topics", f"{mapping or part} at {broker}", text, "note")


def _describe_topic(entry: UnreadTopicEntry) -> str:
    topic = quote_value(entry["topic"])
    return f"{topic} from {entry['sender']}" if entry["sender"] else topic
