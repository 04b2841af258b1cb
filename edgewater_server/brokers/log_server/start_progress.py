"""Show how far the log is with indexing the segments that have no summary, which it does before it listens."""

import logging

from edgewater.status.brokers import LogStatus
from edgewater.status.decoding import load_status
from edgewater.status.services import UpStatus
from edgewater.status.status_file import StatusFile
from edgewater.system.clock import Clock
from edgewater.text.plurals import count_of

_log = logging.getLogger(__name__)

REPORT_INTERVAL_S = 2.0


class IndexingProgress:
    """Reports in the service log, and under `up` also in the status. Other programs take a status for readiness."""

    def __init__(self, run_dir: str, clock: Clock) -> None:
        up = load_status(run_dir, "up", UpStatus) if run_dir else None
        is_supervised = up is not None and up.state != "stopped" and up.is_writer_alive()
        self._status = StatusFile(run_dir if is_supervised else None, "log", is_service=False)
        self._clock = clock
        self._batches = 0
        self._due_s = clock.monotonic_s() + REPORT_INTERVAL_S

    def count_batch(self) -> None:
        self._batches += 1
        now_s = self._clock.monotonic_s()
        if now_s < self._due_s:
            return

        self._due_s = now_s + REPORT_INTERVAL_S
        progress = f"indexing its files ({count_of(self._batches, 'batch', 'batches')} so far)"
        _log.info("the log is %s", progress)
        self._status.write(LogStatus(state="starting", progress=progress))
