"""Until when the lake has everything that the log took, also while nothing comes.

The log is asked where its partitions end. Once the lake has read that far, it has all that was received before.
**Bounds**: the clocks of the log and of this machine may be SKEW apart.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import TYPE_CHECKING

from edgewater.errors import RetryError
from edgewater.protocol.topics import LOG_BATCHES
from edgewater.system.clock import Clock
from lake.commits import Commits
from lake.snapshot import Snapshot
from stream_jobs.jobs.job import DEFAULT_JOB

from .incremental_reader import as_time

if TYPE_CHECKING:
    from stream_jobs.kafka_client import LogClient

__all__ = ["Landed"]

SKEW = timedelta(seconds=5)


class Landed:
    """For one thread."""

    def __init__(self, lake: Commits, open_log: Callable[[], LogClient], clock: Clock) -> None:
        self._lake = lake
        self._open_log = open_log
        self._clock = clock
        self._log: LogClient | None = None
        self._asked: tuple[datetime, list[int]] | None = None

    def until(self, snapshot: Snapshot) -> datetime | None:
        """A time before which every row that was received is in `snapshot`; None: not known yet. RetryError."""
        if self._asked is None:
            self._asked = as_time(self._clock.time_us()) - SKEW, self._ends()
        at, ends = self._asked
        read = {key: one.offset for key, one in self._lake.chains().items() if one.transaction <= snapshot.transaction}
        read |= snapshot.held_offsets
        if any(read.get((DEFAULT_JOB, partition), 0) < end for partition, end in enumerate(ends)):
            return None
        self._asked = None
        return at

    def _ends(self) -> list[int]:
        log = self._log = self._log or self._open_log()
        try:
            return [log.end(LOG_BATCHES, partition) for partition in range(log.partition_count(LOG_BATCHES))]
        except RetryError:
            log.close()
            self._log = None
            raise
