"""Decide when the rows from one MQTT session are flushed to the log. No I/O: the caller passes the time.

Each flush costs a sync in every partition, so rows normally wait for `flush_interval_s`. But a broker sends only a
window of unacknowledged messages (Mosquitto's default is 20), and messages are acknowledged only after their flush.
When the window is full, waiting would limit the session to one window per interval.

MQTT does not tell a subscriber the size of that window, and a short silence proves nothing, because ordinary traffic
has many. So the size is learned from a long silence. From then on, a short one at that size causes a flush. The size is
forgotten when the broker sends far more, and after WINDOW_TRUSTED_S, because the silence may have been a coincidence.

While the session waits, the broker queues messages, and Mosquitto by default drops those beyond 1,000. So the faster
the last messages came, the shorter the long silence is. A flood that follows slow traffic fills the window before its
pace shows. So at exactly Mosquitto's default window, a tenth of the interval is enough for a flush.

Guarantees: a flush is due within `flush_interval_s`. `QuietRhythm` may postpone it for the broker of `up`.

Limits: a window of fewer than WINDOW_MESSAGES_MIN is not recognized. Learning a small window again and again takes
under 1 % of the time. That many messages at once look like a full window, so each such burst is flushed.
"""

import math
from collections import deque

WINDOW_MESSAGES_MIN = 10
DEFAULT_WINDOW_MESSAGES = 20
DEFAULT_WINDOW_STOPS = 4
"""The default window is learned when this many flushes in a row follow a silence at its size."""
LARGE_FLUSH_MESSAGES = 500
"""This many messages are worth a flush, so a larger window does not have to be learned."""
SHORT_SILENCE_S = 0.01
LONG_SILENCE_S = 0.25
QUEUED_MESSAGES = 200
"""A long silence ends once this many messages would have arrived at the pace of the last ones."""
WINDOW_TRUSTED_S = 30.0


class FlushSchedule:
    """The flush times of one MQTT session. `unacknowledged` is always the session's current number of such messages."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        # The silence must fit into an interval, or the regular flush would always end it.
        self._silence_max_s = min(LONG_SILENCE_S, interval_s / 2)
        # This is twice the longest gap of regular traffic that reaches the default window within an interval.
        self._default_window_silence_s = max(SHORT_SILENCE_S, 2 * interval_s / DEFAULT_WINDOW_MESSAGES)
        self._default_window_stops = 0
        self._deadline_s = math.inf
        self._silent_since_s = math.inf
        """The time of the last message that took a place in the window, if one has arrived since the last flush."""
        self._arrivals_s: deque[float] = deque(maxlen=WINDOW_MESSAGES_MIN)
        self._window = 0
        self._trusted_until_s = -math.inf

    def on_message(self, now_s: float, unacknowledged: int, *, qos: int, has_rows: bool) -> None:
        """Record a run, which `unacknowledged` includes. `qos` is the number of its messages that have QoS 1."""
        if has_rows and self._deadline_s == math.inf:
            self._deadline_s = now_s + self._interval_s
        if qos:
            self._silent_since_s = now_s
            self._arrivals_s += [now_s] * qos
            # Less than twice the size proves nothing, because some brokers limit bytes instead of messages.
            if unacknowledged >= 2 * self._window:
                self._trusted_until_s = -math.inf

    def due_s(self, unacknowledged: int) -> float:
        """Return the time of the next flush if no further message arrives. It is infinite if no rows are waiting."""
        if unacknowledged < WINDOW_MESSAGES_MIN or self._deadline_s == math.inf:
            return self._deadline_s

        at_window = self._silent_since_s < self._trusted_until_s and unacknowledged >= self._window
        silence_s = SHORT_SILENCE_S if at_window or unacknowledged >= LARGE_FLUSH_MESSAGES else self._long_silence_s
        if unacknowledged == DEFAULT_WINDOW_MESSAGES:
            silence_s = min(silence_s, self._default_window_silence_s)
        return min(self._deadline_s, self._silent_since_s + silence_s)

    def on_flush(self, now_s: float, unacknowledged: int) -> None:
        """Record that all rows were flushed, which another session may have caused."""
        silence_s = self._long_silence_s
        is_long = silence_s > SHORT_SILENCE_S and now_s >= self._silent_since_s + silence_s
        is_silent = now_s >= self._silent_since_s + self._default_window_silence_s
        has_stopped = is_silent and unacknowledged == DEFAULT_WINDOW_MESSAGES
        self._default_window_stops = self._default_window_stops + 1 if has_stopped else 0

        if (is_long and unacknowledged >= WINDOW_MESSAGES_MIN) or self._default_window_stops >= DEFAULT_WINDOW_STOPS:
            self._window = unacknowledged
            self._trusted_until_s = now_s + WINDOW_TRUSTED_S
        self._deadline_s = self._silent_since_s = math.inf

    @property
    def _long_silence_s(self) -> float:
        if len(self._arrivals_s) < WINDOW_MESSAGES_MIN:
            return self._silence_max_s
        gap_s = (self._arrivals_s[-1] - self._arrivals_s[0]) / (WINDOW_MESSAGES_MIN - 1)
        return min(self._silence_max_s, max(SHORT_SILENCE_S, QUEUED_MESSAGES * gap_s))
