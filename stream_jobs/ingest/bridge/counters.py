"""The counters and service alerts that a bridge reports in its status file.

They are informational and are lost when the process exits.
"""

import logging
from dataclasses import InitVar, asdict, dataclass
from typing import Any

from edgewater.system.clock import Clock
from stream_jobs.service_alerts import ServiceAlertLog

_log = logging.getLogger(__name__)


@dataclass
class BridgeCounters:
    """Counters since the process started."""

    clock: InitVar[Clock]
    received: int = 0
    """Messages received over MQTT, including hellos and health reports."""
    hellos: int = 0
    reports: int = 0
    reports_refused: int = 0
    """Health reports that this bridge could not decode."""
    appended: int = 0
    """Appends handed to the producer."""
    durable_batches: int = 0
    durable_rows: int = 0
    duplicates: int = 0
    gaps: int = 0
    void: int = 0
    refused: int = 0
    """Messages dropped because too many appends were in flight or the partition was being restored."""
    crossed: int = 0
    """Messages whose header names a different device than their topic."""
    lost_records: int = 0
    dead_letters: int = 0
    """Dead letters that are durable in the log."""
    dead_letters_dropped: int = 0
    """Undecodable payloads that were dropped because they exceeded the dead-letter rate limit."""
    failed_appends: int = 0
    read_back: int = 0
    """Records read back from the log: those of other writers, and those whose append result was lost."""
    acknowledgements: int = 0
    invitations: int = 0
    """Hello requests sent to devices after a connect, or after the assignment of their shard."""
    checkpoints: int = 0
    reloads: int = 0

    def __post_init__(self, clock: Clock) -> None:
        self._clock = clock
        self.alerts = ServiceAlertLog()

    def alert(self, text: str) -> None:
        """Log and record a service alert: a problem that an operator should look at."""
        self.alerts.raise_alert(text, self._clock.time_us() / 1e6, _log)

    def status_fields(self) -> dict[str, Any]:
        """Return the counters and alerts for the status file."""
        return asdict(self) | self.alerts.get_status_fields()
