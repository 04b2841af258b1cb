"""Detect a client that stalls while sending a request or reading its responses.

A transfer is stalled if it neither finishes nor advances by MIN_PROGRESS_BYTES within the period. A client that
trickles single bytes is therefore stalled too.
"""

MIN_PROGRESS_BYTES = 64 * 1024


class StallDetector:
    """Watches one direction of one connection. Times are seconds on any monotonic clock."""

    def __init__(self) -> None:
        self._since_s: float | None = None
        self._task = 0
        self._moved = 0

    def reset(self) -> None:
        """Record that no transfer is in progress."""
        self._since_s = None

    def is_stalled(self, now_s: float, period_s: float, *, task: int, moved: int) -> bool:
        """Return True if the transfer made too little progress for `period_s`.

        `task` identifies the transfer; a new value restarts the period. `moved` is the total number of bytes
        transferred on the connection.
        """
        if self._since_s is None or task != self._task or moved - self._moved >= MIN_PROGRESS_BYTES:
            self._since_s = now_s
            self._task = task
            self._moved = moved
            return False
        return now_s - self._since_s >= period_s
