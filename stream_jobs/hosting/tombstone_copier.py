"""Copy the lake's tombstones into the erasure notes of this host of a cluster. See `mappings/erasure_notes.py`.

The default job's worker does that whether or not it has partitions.

Limits: a host that has journals reads the lake every INTERVAL_S. A stack that is no cluster never does.
"""

import logging
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from edgewater.errors import EdgewaterError, RetryError
from edgewater.system.processes.background_threads import start_thread_without_signals
from lake.devices.tombstones import TOMBSTONES_POSITION, Tombstones, decode_tombstones
from stream_jobs.cluster.hosts import DIRECTORY_VARIABLE, get_cluster
from stream_jobs.ingest.mappings.erasure_notes import ErasureNotes, list_copy_requests
from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER, list_journals

if TYPE_CHECKING:
    from lake.commits import Commits

_log = logging.getLogger("edgewater.worker")

INTERVAL_S = 5.0
_REQUEST_POLL_S = 0.5


class TombstoneCopier:
    def __init__(self, lake: Commits, run_dir: Path, alert: Callable[[str], None]) -> None:
        self._lake = lake
        self._run_dir = run_dir
        self._alert = alert
        self._notes: ErasureNotes | None = None
        self._due_s = 0.0
        self._stopping = threading.Event()
        self._transaction = 0
        self._tombstones: Tombstones = {}
        self._error = ""

    def start(self) -> None:
        """Start the thread, unless the stack can never become a cluster."""
        if os.environ.get(DIRECTORY_VARIABLE):
            start_thread_without_signals(self._run, "tombstones")

    def close(self) -> None:
        self._stopping.set()

    def _run(self) -> None:
        wait_s = 0.0
        while not self._stopping.wait(wait_s):
            wait_s = INTERVAL_S
            try:
                if (cluster := get_cluster()) is not None:
                    self._copy_if_due(cluster.directory / JOURNAL_FOLDER)
                    wait_s = _REQUEST_POLL_S
            except (EdgewaterError, OSError) as error:
                self._report(error)
            else:
                self._error = ""

    def _copy_if_due(self, folder: Path) -> None:
        requests = list_copy_requests(self._run_dir)  # Only a later read of the lake answers them.
        if not requests and time.monotonic() < self._due_s:
            return

        if requests or list_journals(folder):
            self._notes = self._notes or ErasureNotes(folder)
            self._notes.copy_tombstones(self._read_tombstones())
        for request in requests:
            request.unlink(missing_ok=True)
        self._due_s = time.monotonic() + INTERVAL_S

    def _read_tombstones(self) -> Tombstones:
        self._lake.catch_up()
        head = self._lake.list_positions().get(TOMBSTONES_POSITION)
        if head is not None and head.transaction != self._transaction:
            position = self._lake.read_position(*TOMBSTONES_POSITION)
            self._tombstones = decode_tombstones(position.state)
            self._transaction = position.transaction
        return self._tombstones

    def _report(self, error: Exception) -> None:
        text = f"this host cannot learn which devices are erased: {error}"
        if not self._error:
            # The worker reports an outage of the lake anyway.
            (_log.warning if isinstance(error, RetryError) else self._alert)(text)
        self._error = text
