"""Share out the space beyond a journal's limit by topic, so that a sensor in a loop leaves room for the others.

A login or a connection cannot have the shares, because a gateway is one sender for hundreds of devices.

Limits: a sender that keeps changing its topic can use up the reserve. Only topics that have taken space are counted,
so the reserve also bounds the memory of the counts.
"""

from collections import Counter
from collections.abc import Iterable

from .journal import decode_message

_RESERVE_DIVISOR = 8
_SHARES = 64


class JournalReserve:
    """The reserve of a journal that holds `records`. Those beyond the limit count as taken, as after a restart."""

    def __init__(self, journal_bytes_max: int, records: Iterable[bytes]) -> None:
        self._bytes_max = journal_bytes_max // _RESERVE_DIVISOR
        self._topic_bytes_max = self._bytes_max // _SHARES
        self._bytes_by_topic: Counter[str] = Counter()
        self.taken_bytes = 0

        offset = 0
        for record in records:
            if offset >= journal_bytes_max:
                self._take(decode_message(record).topic, len(record))
            offset += len(record)

    def try_take(self, topic: str, size: int) -> bool:
        """Take space for a record. Return False if it does not fit in the topic's share, or in the reserve."""
        if self._bytes_by_topic[topic] + size > self._topic_bytes_max or self.taken_bytes + size > self._bytes_max:
            return False
        self._take(topic, size)
        return True

    def _take(self, topic: str, size: int) -> None:
        self._bytes_by_topic[topic] += size
        self.taken_bytes += size

    def renew(self) -> None:
        self._bytes_by_topic.clear()
        self.taken_bytes = 0
