"""Track the messages of one connection that have no PUBACK yet, and limit them to what the link carries in QUEUE_S.

A published message cannot be overtaken. So the backlog stays in the spool, where urgent streams, replies to calls and
health reports can pass it. This module does no I/O.

Limits: there is room while fewer than `window_bytes` bytes and MESSAGES_MAX messages wait, so a message of any size
can be sent.
"""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass

from edgewater.limits import KIB

QUEUE_S = 2.0
WINDOW_BYTES_MIN = 4 * KIB
"""The first and smallest window. It takes about 3 s at 12 kbit/s."""
MESSAGES_MAX = 1024
_GROWTH_MAX = 4
"""Traffic shapers let a short burst through at full speed, so a measurement says little about far larger amounts."""
_ELAPSED_MIN_S = 0.001


@dataclass(frozen=True, slots=True)
class _QueuedMessage:
    number: int
    size: int
    published_at_s: float
    queued_bytes: int
    """The size of the queue up to and including this message, when it was published."""


class SendQueue:
    """Numbers messages from 1, and measures the link by their PUBACKs.

    The network thread calls `on_puback()` and `on_transfer()`. The publishing thread calls everything else.
    """

    def __init__(self, bytes_max: int, monotonic_s: Callable[[], float]) -> None:
        self._bytes_max = bytes_max
        self._monotonic_s = monotonic_s
        self._messages: OrderedDict[int, _QueuedMessage] = OrderedDict()
        self._bytes = 0
        self._pubacks: deque[tuple[int, float]] = deque()
        self._round_trip_s = math.inf
        self._progress_at_s = -math.inf
        self.window_bytes = WINDOW_BYTES_MIN
        self.last_number = 0
        """The number of the message that was published last."""
        self.transfer_count = 0
        """Increases while the link is slowly working through a transfer."""

    def on_published(self, message_id: int, size: int) -> None:
        self.last_number += 1
        self._bytes += size
        self._messages[message_id] = _QueuedMessage(self.last_number, size, self._monotonic_s(), self._bytes)

    def on_puback(self, message_id: int) -> None:
        """Record a PUBACK for `apply_pubacks()`. It may arrive before `on_published()` was called for its message."""
        self._pubacks.append((message_id, self._monotonic_s()))

    def on_transfer(self) -> None:
        """Record that the link has carried part of a transfer, behind which PUBACKs have to wait."""
        self.transfer_count += 1
        self._progress_at_s = self._monotonic_s()

    def apply_pubacks(self) -> None:
        """Remove the messages whose PUBACK has arrived, and adapt the window to the time that they took."""
        while self._pubacks:
            message_id, arrived_at_s = self._pubacks.popleft()
            oldest = self._oldest
            message = self._messages.pop(message_id, None)
            if message is None:
                continue

            # The PUBACKs of later messages must not hide that one is missing.
            if message is oldest:
                self._progress_at_s = max(self._progress_at_s, arrived_at_s)
            self._bytes -= message.size
            elapsed_s = max(_ELAPSED_MIN_S, arrived_at_s - message.published_at_s)
            self._adapt_window(message.queued_bytes, elapsed_s)

    def _adapt_window(self, carried_bytes: int, elapsed_s: float) -> None:
        # The fastest PUBACK so far stands for the link's latency. Any time beyond it counts as time in the queue.
        self._round_trip_s = min(self._round_trip_s, elapsed_s)
        target_s = self._round_trip_s + QUEUE_S
        estimate = int(carried_bytes * min(target_s / elapsed_s, _GROWTH_MAX))

        if elapsed_s > target_s:
            self.window_bytes = max(WINDOW_BYTES_MIN, min(self.window_bytes, estimate))
        else:
            # The link may have been idle, so it carries at least this much.
            self.window_bytes = max(self.window_bytes, estimate)

    @property
    def _oldest(self) -> _QueuedMessage | None:
        return next(iter(self._messages.values()), None)

    @property
    def room_bytes(self) -> int:
        """The unused part of the window."""
        if len(self._messages) >= MESSAGES_MAX:
            return 0
        return max(0, min(self.window_bytes, self._bytes_max) - self._bytes)

    @property
    def received_number(self) -> int:
        """The number up to which the broker has received all messages."""
        oldest = self._oldest
        return self.last_number if oldest is None else oldest.number - 1

    @property
    def has_large_message(self) -> bool:
        """Whether a waiting message is so large that a slow link can explain a long wait."""
        return any(message.size > WINDOW_BYTES_MIN for message in self._messages.values())

    @property
    def has_message_beyond_window(self) -> bool:
        """Whether a waiting message is larger than what this connection has shown that it carries in QUEUE_S."""
        return any(message.size > self.window_bytes for message in self._messages.values())

    @property
    def waited_s(self) -> float:
        """How long the oldest message has waited, or 0 if there is none."""
        oldest = self._oldest
        return 0.0 if oldest is None else self._monotonic_s() - oldest.published_at_s

    @property
    def stalled_s(self) -> float:
        """How long the oldest message has waited since the link last made progress."""
        return min(self.waited_s, self._monotonic_s() - self._progress_at_s)
