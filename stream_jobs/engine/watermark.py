"""Compute the watermark: the time up to which the lake has every record of the message log, even when it is idle.

The tracker notes the time and the end offsets of the log's partitions. Once the lake has consumed up to those offsets,
it has everything that was received before that time. A jump of the clock is left out, so that it closes no window,
unless the clock is synchronized.

Limits: the clocks of the message log and of this machine must differ by at most CLOCK_SKEW_MAX.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from edgewater.errors import RetryError
from edgewater.protocol.time_units import datetime_to_us, us_to_datetime
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock
from lake.commits import Commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.job import DEFAULT_JOB

if TYPE_CHECKING:
    from stream_jobs.kafka.client import LogClient

CLOCK_SKEW_MAX = timedelta(seconds=5)


class WatermarkTracker:
    """Tracks the watermark of one lake. Not thread-safe."""

    def __init__(self, lake: Commits, open_log: Callable[[], LogClient], clock: Clock) -> None:
        self._lake = lake
        self._open_log = open_log
        self._clock = clock
        self._log: LogClient | None = None
        self._candidate: tuple[datetime, list[int]] | None = None

    def get_watermark(self, snapshot: InternalSnapshot) -> datetime | None:
        """Return a time such that `snapshot` has every row received before it, or None if none is known yet.

        Raise RetryError if the message log or the lake is unavailable.
        """
        now = us_to_datetime(self._clock.time_us())
        if self._candidate is None or self._candidate[0] > now:  # The clock may have been set back.
            self._candidate = now - CLOCK_SKEW_MAX, self._fetch_end_offsets()
        watermark, ends = self._candidate

        consumed = {
            key: position.offset
            for key, position in self._lake.list_positions().items()
            if position.transaction <= snapshot.transaction
        }
        consumed |= snapshot.uncommitted_offsets
        if any(consumed.get((DEFAULT_JOB, partition), 0) < end for partition, end in enumerate(ends)):
            return None  # The candidate stays until the lake has reached its offsets.

        self._candidate = None
        return us_to_datetime(self._leave_out_jumps(datetime_to_us(watermark)))

    def close(self) -> None:
        """Close the connection to the log. The next call opens another."""
        log, self._log = self._log, None
        if log is not None:
            log.close()

    def _leave_out_jumps(self, time_us: int) -> int:
        trusted_us = self._lake.coordinator.find_trusted_time(time_us)
        if trusted_us == time_us or not self._clock.is_synchronized():
            return trusted_us

        # The time service may have set the clock back just now, and does not vouch for the earlier reading.
        return time_us if time_us <= self._clock.time_us() else trusted_us

    def _fetch_end_offsets(self) -> list[int]:
        log = self._log = self._log or self._open_log()
        try:
            return [log.end(LOG_BATCHES, partition) for partition in range(log.partition_count(LOG_BATCHES))]
        except RetryError:
            self.close()
            raise
