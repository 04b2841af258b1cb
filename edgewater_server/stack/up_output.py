"""What `edgewater up` prints: its own events, new alerts and, with JSON logs, the lines of its services."""

import contextlib
import logging
import time
from pathlib import Path
from typing import TextIO

from edgewater.status.service_environment import wants_json_logs
from edgewater.text.escaping import escape_lines
from edgewater_server.status.service_logs import format_log_line

from .event_labels import get_event_level
from .live_alerts import LiveAlerts
from .log_forwarding import LogForwarder

_ALERTS_INTERVAL_S = 2.0
"""Finding alerts reads the status of every service, which is most of the work of `up`."""
_QUIET_ALERTS_INTERVAL_S = 5.0
_QUIET_AFTER_S = 60.0
"""After this long without an event, nobody is likely to watch the terminal. Alarms and `status` do not depend on it."""


class UpOutput:
    """Writes to `out`, and keeps the events in the service log of `up` in the data folder `directory`."""

    def __init__(self, directory: Path, out: TextIO) -> None:
        self.alerts = LiveAlerts(directory)
        self._out = out
        self._log_path = directory / "run" / "up.log"
        self._log_forwarder = LogForwarder(directory / "run") if wants_json_logs() else None
        self._alerts_at_s = 0.0
        self._quiet_at_s = time.monotonic() + _QUIET_AFTER_S

    def print(self, text: str) -> None:
        # A closed pipe or a full disk must not stop the stack.
        with contextlib.suppress(OSError):
            print(text, file=self._out, flush=True)

    def log_event(self, text: str) -> None:
        self._quiet_at_s = time.monotonic() + _QUIET_AFTER_S
        text = escape_lines(text)
        if self._log_forwarder is None:
            self.print(f"{time.strftime('%H:%M:%S')}  {text}")
        else:
            logging.getLogger("edgewater.up").log(get_event_level(text), "%s", text)

        with contextlib.suppress(OSError), self._log_path.open("a", encoding="utf-8") as log:
            log.write(format_log_line(text))

    def is_quiet(self, now_s: float) -> bool:
        """Return True if nothing has happened for so long that periodic work may slow down."""
        return now_s >= self._quiet_at_s

    def log_due_alerts(self, now_s: float, *, is_running: bool) -> None:
        if now_s < self._alerts_at_s:
            return

        self._alerts_at_s = now_s + (_QUIET_ALERTS_INTERVAL_S if self.is_quiet(now_s) else _ALERTS_INTERVAL_S)
        for line in self.alerts.poll(now_s, troubles=is_running):
            self.log_event(line)

    def forward_logs(self) -> None:
        if self._log_forwarder is not None:
            self._log_forwarder.poll()
