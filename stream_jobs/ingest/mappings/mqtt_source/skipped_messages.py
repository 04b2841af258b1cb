"""Report the MQTT messages that a mapping acknowledges without making a row or a dead letter of them.

Their topics are listed as unread. A message from the journal that no longer matches the mapping's `topic` is a loss
instead. It does not become a dead letter, because nobody can tell its device, whose data may have been erased.

Limits: a topic that has values in only some messages is listed until the next of those. The last _MIXED_TOPICS_MAX
such topics are not listed again.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable

from edgewater.errors import quote_value
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.status.unread_topics import UnreadTopicEntry, UnreadTopicList, is_control_topic
from edgewater.text.plurals import count_of
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.service_alerts import DataLoss

from .broker_session import BrokerSession

_MIXED_TOPICS_MAX = 10_000


class SkippedMessages:
    """The skipped messages of all mappings of one service. `alert` raises a service alert."""

    def __init__(self, alert: Callable[[str], None]) -> None:
        self._alert = alert
        self._topics = UnreadTopicList()
        self._definitions: dict[str, str] = {}
        self._mixed_topic_hashes: dict[int, None] = {}
        self._lost_counts = Counter[str]()
        self._unreported_losses: dict[str, str] = {}
        """The topic of each mapping's last lost message."""

    def record_stored(self, topic: str) -> None:
        """Record that a message has become rows or dead letters."""
        if topic in self._topics.entries:
            self._topics.discard(topic)
            self._mixed_topic_hashes[hash(topic)] = None
            if len(self._mixed_topic_hashes) > _MIXED_TOPICS_MAX:
                del self._mixed_topic_hashes[next(iter(self._mixed_topic_hashes))]

    def record_all_stored(self, topics: Iterable[str]) -> None:
        if self._topics.entries:
            for topic in self._topics.entries.keys() & topics:
                self.record_stored(topic)

    def record_skipped(self, session: BrokerSession, topic: str, payload: bytes) -> None:
        """Record that a message has become neither."""
        mapping = session.get_handler(topic).mapping
        if not payload or mapping.ignores(topic):
            return

        if session.journal is not None and not mapping.matches(topic):
            self._lost_counts[session.mapping.name] += 1
            self._unreported_losses[session.mapping.name] = topic
        elif not (hash(topic) in self._mixed_topic_hashes or is_control_topic(topic) or _is_deselected(mapping, topic)):
            entry = UnreadTopicEntry(topic=topic, sender="", mapping=mapping.name, broker=session.url)
            self._topics.add(entry, mapping.name, time.monotonic())

    def report(self, sessions: Iterable[BrokerSession]) -> list[UnreadTopicEntry]:
        """Raise an alert for new losses, and return the unread topics for the status."""
        for name, topic in self._unreported_losses.items():
            text = (
                f"mapping {name} has lost {count_of(self._lost_counts[name], 'message')} from its journal that its "
                f"edited `topic` no longer matches, the last on {quote_value(topic)}; check `topic` for a mistake"
            )
            self._alert(DataLoss(text, f"topic of {name}"))
        self._unreported_losses.clear()

        self._forget_after_edit({session.mapping.name: session.mapping.definition for session in sessions})
        entries = self._topics.list_current(time.monotonic())
        return [entry | {"broker": _remove_credentials(entry["broker"])} for entry in entries]

    def _forget_after_edit(self, definitions: dict[str, str]) -> None:
        """Start afresh if the mappings have changed, because they may now read other topics."""
        if self._definitions and definitions != self._definitions:
            self._topics = UnreadTopicList()
            self._mixed_topic_hashes.clear()
        self._definitions = definitions


def _is_deselected(mapping: Mapping, topic: str) -> bool:
    """Return True if each topic is one reading, and the user has chosen among those with `fields` or `ignore`."""
    rule = mapping.rule_for(topic)
    if rule is None or not rule.selects_plain_values:
        return False
    return bool(rule.fields or rule.ignore[rule.preset_ignore_count :])


def _remove_credentials(url: str) -> str:
    return str(parse_mqtt_url(url))
