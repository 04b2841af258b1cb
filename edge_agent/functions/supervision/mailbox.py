"""Bounded queues for the inputs of functions: MQTT messages and the rows of other functions.

The MQTT network thread adds messages and the main thread removes them. Neither thread ever waits for a function.

Guarantees: delivery is at most once. The queues do not survive the agent, and a message whose call was interrupted is
lost. Each new process gets the retained messages again, except those during which a process of the same code ended
and those that `repeat_guard.py` leaves out.

Limits: each function's queue holds MESSAGES_MAX inputs and QUEUED_BYTES_MAX bytes. Beyond that, the oldest input is
dropped and counted as missed, as is any message larger than MESSAGE_BYTES_MAX. Repeated retained messages are
recognized for the TRACKED_TOPICS_MAX most recent topics of each function.
"""

from __future__ import annotations

import threading
from collections import OrderedDict, deque
from collections.abc import Collection, Sequence

from edge_agent.functions.ipc_messages import StreamInput, TopicInput
from edge_agent.functions.topic_filter import matches
from edgewater import limits

MESSAGES_MAX = 1000
QUEUED_BYTES_MAX = 8 * limits.MIB
MESSAGE_BYTES_MAX = 1 * limits.MIB
TRACKED_TOPICS_MAX = 1000

assert QUEUED_BYTES_MAX > limits.BODY_RAW_BYTES_MAX > MESSAGE_BYTES_MAX


def _get_input_size(item: TopicInput | StreamInput) -> int:
    return len(item.body) if isinstance(item, StreamInput) else len(item.topic) + len(item.payload)


def _matches_trigger(item: TopicInput | StreamInput, topic: str, reads: str) -> bool:
    if isinstance(item, StreamInput):
        return item.stream == reads
    return bool(topic) and matches(topic, item.topic)


class Mailbox:
    """The queued inputs of one function, oldest first."""

    def __init__(self) -> None:
        self._items: deque[TopicInput | StreamInput] = deque()
        self._bytes = 0
        self._latest_payload_hashes: OrderedDict[str, int] = OrderedDict()
        """The hash of each topic's latest payload. The most recently used topic comes last."""
        self._fatal_payload_hashes: dict[str, int] = {}
        """The hash of the payload during whose call a process ended, by topic."""
        self.missed = 0
        self.immediate = False
        """Whether the function reads its stream without waiting for the spool."""

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: TopicInput | StreamInput) -> None:
        """Queue an input, dropping the oldest ones if the mailbox is full."""
        self._items.append(item)
        self._bytes += _get_input_size(item)
        self._trim()

    def put_back(self, items: Sequence[TopicInput | StreamInput]) -> None:
        """Return unprocessed messages to the front of the queue, in their order."""
        self._items.extendleft(reversed(items))
        self._bytes += sum(map(_get_input_size, items))
        self._trim()

    def keep_matching(self, topic: str, reads: str) -> int:
        """Drop the messages that do not match this trigger, count them as missed, and return their number."""
        before = len(self._items)
        self._items = deque(item for item in self._items if _matches_trigger(item, topic, reads))
        self._bytes = sum(map(_get_input_size, self._items))
        dropped = before - len(self._items)
        self.missed += dropped
        return dropped

    def forget_delivered(self, left_out: Collection[str] = ()) -> None:
        """Accept retained messages again, except on the topics that are `left_out` or have a message in the queue."""
        queued = {item.topic for item in self._items if isinstance(item, TopicInput)}
        for topic in self._latest_payload_hashes.keys() - queued.union(left_out):
            del self._latest_payload_hashes[topic]

    def mark_fatal(self, message: TopicInput) -> None:
        """Refuse the retained copies of a message, which would end one process after another."""
        self._fatal_payload_hashes[message.topic] = hash(message.payload)
        if len(self._fatal_payload_hashes) > TRACKED_TOPICS_MAX:
            oldest_topic = next(iter(self._fatal_payload_hashes))
            del self._fatal_payload_hashes[oldest_topic]

    def forget_fatal(self) -> None:
        """Accept the messages that ended a process again, because the function's code has changed."""
        self._fatal_payload_hashes.clear()

    def _trim(self) -> None:
        while len(self._items) > MESSAGES_MAX or self._bytes > QUEUED_BYTES_MAX:
            self._bytes -= _get_input_size(self._items.popleft())
            self.missed += 1

    def put_message(self, message: TopicInput) -> None:
        """Queue a message unless it is a retained duplicate. Brokers resend retained messages on every subscription."""
        if len(message.payload) > MESSAGE_BYTES_MAX:
            self.missed += 1
            return

        payload_hash = hash(message.payload)
        if payload_hash == self._fatal_payload_hashes.get(message.topic):
            if message.retained:
                return
            del self._fatal_payload_hashes[message.topic]  # It was published again, so it gets another chance.

        previous_hash = self._latest_payload_hashes.pop(message.topic, None)
        self._latest_payload_hashes[message.topic] = payload_hash
        if len(self._latest_payload_hashes) > TRACKED_TOPICS_MAX:
            self._latest_payload_hashes.popitem(last=False)

        if not message.retained or payload_hash != previous_hash:
            self.put(message)

    def pop(self) -> TopicInput | StreamInput | None:
        """Remove and return the oldest input, or None if the mailbox is empty."""
        if not self._items:
            return None
        item = self._items.popleft()
        self._bytes -= _get_input_size(item)
        return item


class MailboxRegistry:
    """The mailboxes of all `on_topic` and `on_stream` functions, by function name. It is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._topics: dict[str, tuple[str, Mailbox]] = {}
        self._streams: dict[str, tuple[str, Mailbox]] = {}

    def open(self, function: str, *, topic: str = "", reads: str = "") -> Mailbox:
        """Return the mailbox of `function`, which from now on collects messages on `topic` or rows of `reads`."""
        with self._lock:
            existing = self._topics.get(function) or self._streams.get(function)
            mailbox = Mailbox() if existing is None else existing[1]
            for registry, trigger in ((self._topics, topic), (self._streams, reads)):
                registry.pop(function, None)
                if trigger:
                    registry[function] = trigger, mailbox
            return mailbox

    def close(self, function: str) -> None:
        """Stop collecting messages for `function`."""
        self.open(function)

    def get_trigger(self, function: str) -> tuple[str, str]:
        """Return the topic filter and the stream for which `function` has a mailbox. At least one is empty."""
        with self._lock:
            topic, _ = self._topics.get(function, ("", None))
            reads, _ = self._streams.get(function, ("", None))
        return topic, reads

    def hand_over(self, old_name: str, new_name: str) -> None:
        """Pass a mailbox to a new version of its function, which may cope with messages that ended the old one."""
        with self._lock:
            for registry in (self._topics, self._streams):
                if old_name in registry:
                    _, mailbox = registry[old_name]
                    mailbox.forget_fatal()
                    registry[new_name] = registry.pop(old_name)

    def forget_delivered(self, mailbox: Mailbox, left_out: Collection[str] = ()) -> None:
        """Let `mailbox` accept the retained messages again that an earlier process has received."""
        with self._lock:
            mailbox.forget_delivered(left_out)

    def mark_fatal(self, mailbox: Mailbox, message: TopicInput) -> None:
        """Note that a process has ended during its call with `message`."""
        with self._lock:
            mailbox.mark_fatal(message)

    def put_back(self, mailbox: Mailbox, items: Sequence[TopicInput | StreamInput]) -> None:
        """Return unprocessed messages to the front of `mailbox`."""
        with self._lock:
            mailbox.put_back(items)

    def keep_matching(self, mailbox: Mailbox, topic: str, reads: str) -> int:
        """Drop the messages in `mailbox` that do not match this trigger, and return their number."""
        with self._lock:
            return mailbox.keep_matching(topic, reads)

    @property
    def filters(self) -> tuple[str, ...]:
        """The topic filter of each `on_topic` function."""
        with self._lock:
            return tuple(topic for topic, _ in self._topics.values())

    def has_reader(self, stream: str) -> bool:
        """Return True if any function reads `stream`."""
        return any(reads == stream for reads, _ in tuple(self._streams.values()))

    @property
    def immediate_streams(self) -> frozenset[str]:
        """The streams that have an immediate reader."""
        return frozenset(reads for reads, mailbox in tuple(self._streams.values()) if mailbox.immediate)

    def route_message(self, message: TopicInput, filters: tuple[str, ...] = ()) -> bool:
        """Queue a message for each function whose filter matches, and return True if there was one.

        If `filters` is given, only those subscriptions are considered, because the broker sends the others their own
        copy. The network thread calls this.
        """
        matched = False
        with self._lock:
            for topic_filter, mailbox in self._topics.values():
                if (not filters or topic_filter in filters) and matches(topic_filter, message.topic):
                    matched = True
                    mailbox.put_message(message)
        return matched

    def route_rows(self, rows: StreamInput, *, immediate: bool = False) -> None:
        """Queue rows for the immediate readers of their stream, or an accepted batch for its other readers."""
        with self._lock:
            for reads, mailbox in self._streams.values():
                if reads == rows.stream and mailbox.immediate == immediate:
                    mailbox.put(rows)

    def pop(self, mailbox: Mailbox) -> TopicInput | StreamInput | None:
        """Remove and return the oldest input of `mailbox`, or None if it is empty."""
        with self._lock:
            return mailbox.pop()
