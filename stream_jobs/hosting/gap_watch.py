"""Store the gaps of the Kafka sources as their marks arrive, so that the views `<table>_late` have them."""

import copy
import logging
from typing import TYPE_CHECKING

from edgewater.protocol.streams import MARKS
from edgewater.protocol.time_units import datetime_to_us
from edgewater.status.periodic import PeriodicCheck
from lake.commits import Commits
from stream_jobs.engine.watermark import WatermarkTracker

if TYPE_CHECKING:
    from stream_jobs.engine.sources.reader import MarkFeed

_log = logging.getLogger("edgewater.worker")

_INTERVAL_S = 5.0
_STORE_INTERVAL_US = 3600 * 1_000_000
"""Without a new gap, the state is stored this often. That bounds the marks that a process reads at its start."""


class GapWatch(PeriodicCheck):
    """A thread of the default worker."""

    def __init__(self, lake: Commits, tracker: WatermarkTracker) -> None:
        super().__init__("store the gaps of the Kafka sources", _INTERVAL_S, _log)
        self._lake = lake
        self._tracker = tracker
        self._feed: MarkFeed | None = None

    def close(self) -> None:
        super().close()
        self._tracker.close()

    def _check_once(self) -> None:
        if MARKS not in self._lake.snapshot(held=False).tables:
            return

        # Other sites need not load the planner.
        from stream_jobs.engine.sources.changes import store_marks
        from stream_jobs.engine.sources.reader import MarkFeed, read_stored_sources

        snapshot = self._lake.snapshot(merged=False)
        if (watermark := self._tracker.get_watermark(snapshot)) is None:
            return

        stored = read_stored_sources(snapshot)
        current = copy.deepcopy(stored)
        self._feed = self._feed or MarkFeed()
        self._feed.apply(current, snapshot, datetime_to_us(watermark))

        names = [[(source.site, source.mapping) for source in state.sources] for state in (stored, current)]
        is_due = (
            current.sources != stored.sources and not 0 <= current.applied_us - stored.applied_us < _STORE_INTERVAL_US
        )
        if is_due or current.gaps != stored.gaps or names[0] != names[1]:
            store_marks(self._lake, datetime_to_us(watermark))
