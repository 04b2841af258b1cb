"""Decide when a worker commits its offsets to its consumer group. No I/O: the caller passes the time.

The worker resumes from the lake, so these offsets serve only tools that display lag, and the trimming of the log, for
which an old offset is safe. Each commit costs the log a sync.
"""

import math
from collections.abc import Mapping

LAG_S_MAX = 30.0
LAG_RECORDS_MAX = 500


class GroupOffsets:
    """The offsets that have been committed during the current assignment."""

    def __init__(self, log_retention_s: float) -> None:
        self._lag_s_max = min(LAG_S_MAX, log_retention_s)  # A longer lag would delay the trimming.
        self._committed: dict[int, int] = {}
        self._due_s = -math.inf

    def select_due(self, offsets: Mapping[int, int], now_s: float, *, is_last: bool = False) -> dict[int, int]:
        """Return the offsets to commit now, by partition."""
        changed = {number: offset for number, offset in offsets.items() if self._committed.get(number) != offset}
        is_urgent = any(self._is_urgent(number, offset) for number, offset in changed.items())
        return changed if is_last or is_urgent or now_s >= self._due_s else {}

    def record_commit(self, offsets: Mapping[int, int], now_s: float) -> None:
        self._committed.update(offsets)
        self._due_s = now_s + self._lag_s_max

    def clear(self) -> None:
        """Forget the offsets, because another worker may have committed its own."""
        self._committed.clear()

    def _is_urgent(self, number: int, offset: int) -> bool:
        committed = self._committed.get(number)
        if committed is None or offset < committed:
            return True  # Until this commit, the group does not protect the unread records from trimming.
        return offset - committed >= LAG_RECORDS_MAX
