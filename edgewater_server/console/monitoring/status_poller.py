"""Poll a stack's status files, to derive rates and half an hour of history.

The values are for display only. They are what each service last wrote to its status file, so they may be out of date.

Limits: the lake is read only while someone has the overview open, because its libraries take a lot of memory.
"""

import threading
import time
from collections import deque
from contextlib import suppress
from pathlib import Path

from edgewater.errors import StopError
from edgewater.status.services import UpStatus
from edgewater_server.status.observation import StackObservation
from edgewater_server.status.reader import LakeStatsReader, get_lake_location, observe_stack
from edgewater_server.status.report import build_status_report
from edgewater_server.status.report_types import LakeStats, StatusReport

from .delays import NOT_RUNNING, list_delays
from .overview import EmptyOverview, Overview, build_overview
from .overview_history import OverviewHistory

POLL_INTERVAL_S = 2.0
RATE_WINDOW_POLLS = 5
VIEWER_TIMEOUT_S = 10.0
LAKE_STATS_AGE_MAX_S = 30.0


class StatusPoller:
    """Holds the latest status of the stack in `directory`.

    One thread calls `poll_services()` every POLL_INTERVAL_S, and another `poll_lake()`, so that a lake that does not
    respond cannot freeze the status. Any thread may call the other methods.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._samples: deque[StackObservation] = deque(maxlen=RATE_WINDOW_POLLS)
        self._history: OverviewHistory | None = None
        self._lake: LakeStatsReader | None = None
        self._lake_stats: LakeStats = {}
        self._lake_read_s = float("-inf")
        self._lake_lock = threading.Lock()
        self._last_viewed_s = float("-inf")
        self._document: StatusReport | None = None
        self._overview: Overview | EmptyOverview | None = None
        self._lock = threading.Lock()

    def poll(self) -> None:
        self.poll_lake()
        self.poll_services()

    def poll_lake(self) -> None:
        """Read the lake's figures for the next `poll_services()`, which also reports it if there is no stack."""
        with self._lake_lock, suppress(StopError):
            self._lake_stats = self._read_lake_stats()
            self._lake_read_s = time.monotonic()

    def _get_recent_lake_stats(self) -> LakeStats:
        return self._lake_stats if time.monotonic() < self._lake_read_s + LAKE_STATS_AGE_MAX_S else {}

    def poll_services(self) -> None:
        """Read the status files, and update the status document and the overview."""
        with self._lock:
            try:
                sample = observe_stack(self.directory, self._get_recent_lake_stats, with_memory=True)
            except StopError as error:
                self._document = None
                self._overview = {
                    "at": time.time(),
                    "directory": str(self.directory),
                    "state": "",
                    "nothing": str(error),
                    "delays": [NOT_RUNNING],
                }
                return
            document = build_status_report(sample, self._samples[0] if self._samples else None)
            self._samples.append(sample)
            overview = build_overview(document)
            overview["delays"] = list_delays(document, sample)
            self._add_history(overview, sample)
            self._document = document
            self._overview = overview

    def _read_lake_stats(self) -> LakeStats:
        if time.monotonic() > self._last_viewed_s + VIEWER_TIMEOUT_S:
            return {}
        if self._lake is None:
            self._lake = LakeStatsReader(get_lake_location(self.directory))
        return self._lake()

    def _add_history(self, overview: Overview, sample: StackObservation) -> None:
        if self._history is None:
            up = sample.select_alive(UpStatus).get("up")
            self._history = OverviewHistory(None if up is None else up.history)
        self._history.add(sample)
        overview["log"]["past"] = [log for log, _ in self._history.rates]
        overview["lake"]["past"] = [lake for _, lake in self._history.rates]

    def get_overview(self) -> Overview | EmptyOverview:
        """Return the latest overview, and note that someone is viewing it."""
        self._last_viewed_s = time.monotonic()
        if self._overview is None:
            self.poll()
        assert self._overview is not None, "every poll sets the overview"
        return self._overview

    def get_status(self) -> StatusReport | None:
        """Return the latest status document.

        It is None if the latest poll met a StopError, for example because the directory holds no stack.
        """
        if self._overview is None:
            self.poll()
        return self._document
