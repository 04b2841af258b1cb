"""Keep the last retained message of each topic, in memory. All times are monotonic."""

from edgewater.errors import quote_value
from edgewater.protocol.topic_filters import filter_matches

from .busy_topics import find_commonest_prefix
from .subscriptions import has_wildcard
from .wire.incoming import Message

_OVERHEAD_BYTES = 512
"""The estimated size of a message apart from its topic, payload and properties."""
_SWEEP_INTERVAL_S = 1.0
_SURVEY_INTERVAL_S = 60.0


class RetainedMessages:
    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._by_topic: dict[str, Message] = {}
        self._sweep_at_s = 0.0
        self._survey_at_s = 0.0
        self._usage = ""
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._by_topic)

    def store(self, message: Message) -> bool:
        """Replace the topic's message, or delete it if the payload is empty. Return False if there is no space."""
        self._delete(message.topic)  # Even without space, an outdated value must not pass for the current one.
        if not message.payload:
            return True

        size = message.size + _OVERHEAD_BYTES
        if self.bytes + size > self._bytes_max:
            self._delete_expired(message.arrived_s)
        if self.bytes + size > self._bytes_max:
            return False
        self._by_topic[message.topic] = message
        self.bytes += size
        return True

    def get(self, topic: str) -> Message | None:
        return self._by_topic.get(topic)

    def find(self, topic_filter: str, now_s: float) -> list[Message]:
        if has_wildcard(topic_filter):
            topics = [topic for topic in self._by_topic if filter_matches(topic_filter, topic)]
        else:
            topics = [topic_filter] if topic_filter in self._by_topic else []
        return [self._by_topic[topic] for topic in topics if not self._by_topic[topic].has_expired(now_s)]

    def describe_usage(self, now_s: float) -> str:
        """Say what takes the space. The text is reused for a while, because it takes a look at every topic."""
        if now_s < self._survey_at_s:
            return self._usage

        self._usage = f"{self.bytes:,} bytes are already"
        sizes = {topic: message.size + _OVERHEAD_BYTES for topic, message in self._by_topic.items()}
        if (prefix := find_commonest_prefix(sizes)) is not None:
            self._usage += f", {prefix.size:,} of them under {quote_value(prefix.topic_filter)}"
            self._survey_at_s = now_s + _SURVEY_INTERVAL_S
        return self._usage

    def _delete(self, topic: str) -> None:
        if (message := self._by_topic.pop(topic, None)) is not None:
            self.bytes -= message.size + _OVERHEAD_BYTES

    def _delete_expired(self, now_s: float) -> None:
        if now_s < self._sweep_at_s:
            return
        self._sweep_at_s = now_s + _SWEEP_INTERVAL_S
        for message in list(self._by_topic.values()):
            if message.has_expired(now_s):
                self._delete(message.topic)
