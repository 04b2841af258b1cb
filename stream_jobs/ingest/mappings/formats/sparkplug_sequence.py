"""Put the messages of a Sparkplug node in order by their `seq`, which counts from 0 to 255 and starts again. No I/O.

A message's position is its `seq` without that wraparound. A broker keeps the order only within one topic, so a
message of one device may overtake that of another.
"""

OVERTAKING_MAX = 16
"""A message is lost once this many later ones have been sent."""
_SEQ_COUNT = 256


class NodeSequence:
    """The positions of the messages of a node since its birth."""

    def __init__(self) -> None:
        self.newest: int | None = None
        self.missing: set[int] = set()
        """The positions of the messages that may still arrive."""
        self._newest_timestamp = 0

    def place(self, seq: int, timestamp: int) -> int:
        """Record a message, and return its position."""
        if self.newest is None:
            self.newest = seq % _SEQ_COUNT - 1
        position = self.newest + 1 + (seq - self.newest - 1) % _SEQ_COUNT
        # After a birth that was missed, the same number comes with a later timestamp.
        if position - _SEQ_COUNT in self.missing and timestamp <= self._newest_timestamp:
            self.missing.remove(position - _SEQ_COUNT)
            return position - _SEQ_COUNT

        self.missing.update(range(self.newest + 1, position))
        self.newest = position
        self._newest_timestamp = timestamp
        return position

    def skip(self) -> None:
        """Record a message whose `seq` cannot be read."""
        if self.newest is not None:
            self.newest += 1

    def take_lost_position(self) -> int | None:
        """Stop waiting for any message if one is lost. Return the last position that was missing then, or None."""
        if self.newest is None or not self.missing or self.newest - min(self.missing) <= OVERTAKING_MAX:
            return None
        lost = max(self.missing)
        self.missing.clear()
        return lost

    def is_complete(self, first: int, last: int) -> bool:
        """Return True if `first` is not after `last`, and every message between them has arrived."""
        return first <= last and not any(first < position < last for position in self.missing)
