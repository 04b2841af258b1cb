"""What waits for functions: MQTT messages and rows of other functions, on their way to a function's process.

The network thread of MQTT puts messages in, the main thread takes them out; neither ever waits for a function.

**Delivery**: at most once: nothing here survives the agent, and a message whose call was cut short is gone.
**Bounds**: for each function MESSAGES_MAX things of WAITING_BYTES_MAX together; then the oldest is dropped, counted
as missed. A message over MESSAGE_BYTES_MAX is not taken, counted likewise. Of TOPICS_KNOWN_MAX topics a function's
latest message is known again when the broker repeats it.
"""

from __future__ import annotations

import threading
from collections import OrderedDict, deque
from collections.abc import Sequence

from edgewater import limits

from .ipc_messages import Deliver, Rows
from .topic_filter import matches

__all__ = ["MESSAGE_BYTES_MAX", "Mailbox", "Mailboxes"]

MESSAGES_MAX = 1000
WAITING_BYTES_MAX = 8 * limits.MIB
MESSAGE_BYTES_MAX = 1 * limits.MIB
TOPICS_KNOWN_MAX = 1000

assert WAITING_BYTES_MAX > limits.BODY_RAW_BYTES_MAX > MESSAGE_BYTES_MAX


def _size(thing: Deliver | Rows) -> int:
    return len(thing.body) if isinstance(thing, Rows) else len(thing.topic) + len(thing.payload)


class Mailbox:
    """What waits for one function, oldest first."""

    def __init__(self) -> None:
        self._things: deque[Deliver | Rows] = deque()
        self._bytes = 0
        self._latest: OrderedDict[str, int] = OrderedDict()
        """Topic -> hash of its latest payload, the latest topic last."""
        self.missed = 0

    def __len__(self) -> int:
        return len(self._things)

    def put(self, thing: Deliver | Rows) -> None:
        """Let `thing` wait; the oldest are dropped where there is no room."""
        self._things.append(thing)
        self._bytes += _size(thing)
        self._trim()

    def put_back(self, things: Sequence[Deliver | Rows]) -> None:
        """Return unprocessed messages to the front of the queue, in their order."""
        self._things.extendleft(reversed(things))
        self._bytes += sum(map(_size, things))
        self._trim()

    def keep_matching(self, topic: str, reads: str) -> int:
        """Drop the messages that do not match this trigger, count them as missed, and return their number."""
        before = len(self._things)
        self._things = deque(
            thing
            for thing in self._things
            if (thing.stream == reads if isinstance(thing, Rows) else topic and matches(topic, thing.topic))
        )
        self._bytes = sum(map(_size, self._things))
        dropped = before - len(self._things)
        self.missed += dropped
        return dropped

    def forget_delivered(self) -> None:
        """Accept retained messages again, except on topics that still have a message in the queue."""
        queued = {thing.topic for thing in self._things if isinstance(thing, Deliver)}
        self._latest = OrderedDict((topic, payload) for topic, payload in self._latest.items() if topic in queued)

    def _trim(self) -> None:
        while len(self._things) > MESSAGES_MAX or self._bytes > WAITING_BYTES_MAX:
            self._bytes -= _size(self._things.popleft())
            self.missed += 1

    def message(self, message: Deliver) -> None:
        """Let a message wait, unless it tells nothing new: brokers repeat what they keep at each subscription."""
        if len(message.payload) > MESSAGE_BYTES_MAX:
            self.missed += 1
            return
        payload = hash(message.payload)
        known = self._latest.pop(message.topic, None)
        self._latest[message.topic] = payload
        if len(self._latest) > TOPICS_KNOWN_MAX:
            self._latest.popitem(last=False)
        if not message.retained or payload != known:
            self.put(message)

    def take(self) -> Deliver | Rows | None:
        """The oldest, or None."""
        if not self._things:
            return None
        thing = self._things.popleft()
        self._bytes -= _size(thing)
        return thing


class Mailboxes:
    """The mailboxes of all functions that wait for messages or rows, by function name; for all threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._topics: dict[str, tuple[str, Mailbox]] = {}
        self._streams: dict[str, tuple[str, Mailbox]] = {}

    def open(self, function: str, *, topic: str = "", reads: str = "") -> Mailbox:
        """The mailbox of `function`, which from now on takes messages on the filter `topic`, or rows of `reads`."""
        with self._lock:
            known = self._topics.get(function) or self._streams.get(function)
            mailbox = Mailbox() if known is None else known[1]
            for places, what in ((self._topics, topic), (self._streams, reads)):
                places.pop(function, None)
                if what:
                    places[function] = what, mailbox
            return mailbox

    def close(self, function: str) -> None:
        """Stop collecting messages for `function`."""
        self.open(function)

    def get_trigger(self, function: str) -> tuple[str, str]:
        """Return the topic filter and the stream for which `function` has a mailbox. At least one is empty."""
        with self._lock:
            return self._topics.get(function, ("",))[0], self._streams.get(function, ("",))[0]

    def hand_over(self, old_name: str, new_name: str) -> None:
        """Pass a mailbox to a new version of its function, which has not seen any retained message yet."""
        with self._lock:
            for places in (self._topics, self._streams):
                if old_name in places:
                    places[old_name][1].forget_delivered()
                    places[new_name] = places.pop(old_name)

    def put_back(self, mailbox: Mailbox, things: Sequence[Deliver | Rows]) -> None:
        """Return unprocessed messages to the front of `mailbox`."""
        with self._lock:
            mailbox.put_back(things)

    def keep_matching(self, mailbox: Mailbox, topic: str, reads: str) -> int:
        """Drop the messages in `mailbox` that do not match this trigger, and return their number."""
        with self._lock:
            return mailbox.keep_matching(topic, reads)

    @property
    def filters(self) -> tuple[str, ...]:
        """The topic filter of each function that waits for messages."""
        with self._lock:
            return tuple(topic for topic, _ in self._topics.values())

    def reads(self, stream: str) -> bool:
        """Whether some function reads `stream`."""
        return any(reads == stream for reads, _ in tuple(self._streams.values()))

    def message(self, message: Deliver, filters: tuple[str, ...] = ()) -> bool:
        """Let a message wait for each function that wants it; whether there is one. `filters`: only for these, since
        others get a copy of their own. For the network thread."""
        wanted = False
        with self._lock:
            for topic_filter, mailbox in self._topics.values():
                if (not filters or topic_filter in filters) and matches(topic_filter, message.topic):
                    wanted = True
                    mailbox.message(message)
        return wanted

    def rows(self, rows: Rows) -> None:
        """Let an accepted batch wait for each function that reads its stream."""
        with self._lock:
            for reads, mailbox in self._streams.values():
                if reads == rows.stream:
                    mailbox.put(rows)

    def take(self, mailbox: Mailbox) -> Deliver | Rows | None:
        """The oldest thing in `mailbox`, or None."""
        with self._lock:
            return mailbox.take()
