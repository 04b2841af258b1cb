"""Make a backlog wait until this host of a cluster knows what was erased while it was away.

At each connection to the log, the service asks the host's worker to copy the lake's tombstones (see
`erasure_notes.py`). Until the answer, nothing that waits in the outbox is sent. After a start, no journal is read
either.

Guarantees: if rows were stored late, and their erasure may have been unknown here, the status advises repeating it.

Limits: the wait ends after WAIT_S. Rows that are stored within _LATE_S count as sent after an erasure. The periods in
which rows were late are kept in memory, and only the last _PERIODS_MAX.
"""

import logging
from collections import deque
from collections.abc import Callable, Mapping
from itertools import batched
from pathlib import Path

from edgewater.system.clock import Clock, format_utc_minute
from stream_jobs.ingest.mappings.erasure_notes import request_copy
from stream_jobs.ingest.mappings.writing.log_writer import MappingLogWriter

_log = logging.getLogger(__name__)

WAIT_S = 60.0
_LATE_S = 5.0
_PERIODS_MAX = 100
_DEVICES_SHOWN = 5


class ErasureWait:
    def __init__(self, run_dir: Path, writer: MappingLogWriter, clock: Clock, alert: Callable[[str], None]) -> None:
        self._run_dir = run_dir
        self._writer = writer
        self._clock = clock
        self._alert = alert
        self._connects = 0
        self._request: Path | None = None
        self._is_answered = False
        self._deadline_s = 0.0
        self._late_periods_us: deque[tuple[int, int]] = deque(maxlen=_PERIODS_MAX)
        """From the arrival of late rows until the log had them. An erasure in between has missed them."""
        self._unchecked_since_us: int | None = None
        self.holds_journals = True
        self.holds_appends = False

    def tick(self, now_s: float) -> None:
        """Call this after the writer's own tick, and before it sends."""
        if self._writer.connects != self._connects:
            self._connects = self._writer.connects
            self._deadline_s = now_s + WAIT_S
            self._is_answered = False
            self.holds_appends = self._writer.pending_count > 0
            try:
                self._request = request_copy(self._run_dir)
            except OSError as error:
                self._request = None
                _log.warning("the worker cannot be asked for the erased devices: %s", error)
        if self._is_answered or not self._writer.ready:
            return

        if self._request is not None and not self._request.exists():
            self._is_answered = True
            self._unchecked_since_us = None
        if self._is_answered or now_s >= self._deadline_s:
            self.holds_journals = self.holds_appends = False

    def note_stored(self, first_arrival_us: int) -> None:
        """Record that the log has rows, of which the first arrived at this time. It is 0 if that is unknown."""
        now_us = self._clock.time_us()
        if not first_arrival_us or now_us - first_arrival_us < _LATE_S * 1e6:
            return
        if not self._is_answered:
            self._unchecked_since_us = min(first_arrival_us, self._unchecked_since_us or first_arrival_us)

        periods = self._late_periods_us
        while periods and periods[-1][1] >= first_arrival_us:
            first_arrival_us = min(first_arrival_us, periods.pop()[0])
        periods.append((first_arrival_us, now_us))

    def report_missed(self, erased_at_us: Mapping[str, int]) -> None:
        """Raise an alert for those of the erasures, which have just become known, that came too late."""
        devices = [
            device
            for device, time_us in sorted(erased_at_us.items())
            if any(start_us <= time_us <= end_us for start_us, end_us in self._late_periods_us)
        ]
        for group in batched(devices, _DEVICES_SHOWN, strict=False):
            names = ", ".join(group)
            self._alert(
                f"this host stored a backlog of sensors' messages before it learned of the erasure of {names}, so "
                "erased rows may be back; repeat `edgewater devices erase` on the first host"
            )

    def list_problems(self) -> list[str]:
        if self._unchecked_since_us is None:
            return []
        text = (
            "this host stores a backlog of sensors' messages, although its worker has not read from the lake which "
            f"devices are erased; repeat each `edgewater devices erase` since "
            f"{format_utc_minute(self._unchecked_since_us / 1e6)} on the first host"
        )
        return [text]
