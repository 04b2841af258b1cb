"""Let the later offset win if records of one key have the same timestamp. No I/O.

Kafka's timestamps are in milliseconds, and rows have microseconds. A record's time is therefore delayed by one
microsecond for each earlier record with its key and timestamp.

Guarantees: a delay depends only on the partition's records from `find_lookback_start()` on. A process that resumes a
chunk thus builds the same batches.

Limits: the earlier record is noticed if it is at most BLOCK_RECORDS offsets back. A delay stays within the millisecond.
"""

from collections.abc import Sequence

from stream_jobs.kafka.client import TopicRecord

BLOCK_RECORDS = 1000
_DELAY_US_MAX = 999

_Counts = dict[tuple[bytes | None, int | None], int]


def find_lookback_start(offset: int) -> int:
    """Return the first offset that can affect the delay of the record at `offset`. It may be negative."""
    return (offset // BLOCK_RECORDS - 1) * BLOCK_RECORDS


class TiedTimes:
    """Counts the records of one partition by key and timestamp, in the current block of offsets and the one before."""

    def __init__(self) -> None:
        self._block_end = 0
        self._current: _Counts = {}
        self._previous: _Counts = {}

    def compute_delays_us(self, records: Sequence[TopicRecord]) -> list[int]:
        """Take the partition's next records, and return the delay of each."""
        counts = []
        current, previous, block_end = self._current, self._previous, self._block_end
        for record in records:
            if record.offset >= block_end:
                self._start_block(record.offset)
                current, previous, block_end = self._current, self._previous, self._block_end
            tie = record.key, record.timestamp
            count = current.get(tie, 0)
            current[tie] = count + 1
            counts.append(count + previous.get(tie, 0))

        if max(counts, default=0) <= _DELAY_US_MAX:
            return counts
        return [min(count, _DELAY_US_MAX) for count in counts]

    def _start_block(self, offset: int) -> None:
        is_next_block = offset < self._block_end + BLOCK_RECORDS
        self._previous = self._current if is_next_block else {}
        self._current = {}
        self._block_end = (offset // BLOCK_RECORDS + 1) * BLOCK_RECORDS
