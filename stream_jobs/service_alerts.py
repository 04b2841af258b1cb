"""Keep the service alerts that a service writes to its status file: problems that an operator should look at.

Their JSON keys say "alarm", because releases stored them so.

Limits: all alerts are counted, but only the last ALERTS_MAX are kept. Only a `DataLoss` outlasts the process.
"""

import logging
from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple, Self

from edgewater.status.base import Alert, Loss

ALERTS_MAX = 20


class DataLoss(str):  # noqa: SLOT000 - it has an attribute
    """The text of an alert that reports lost data. The latest one of each `place` is also a condition."""

    place: str

    def __new__(cls, text: str, place: str = "log") -> Self:
        loss = super().__new__(cls, text)
        loss.place = place
        return loss


class _Alert(NamedTuple):
    at_s: float
    text: str


class ServiceAlertLog:
    """The latest alerts of one process, oldest first. Any thread may add one."""

    def __init__(self) -> None:
        self.count = 0
        self.latest: deque[_Alert] = deque(maxlen=ALERTS_MAX)
        self._losses: dict[str, Loss] = {}

    def record(self, text: str, at_s: float) -> None:
        """Keep an alert that the caller has reported in its own way. `at_s` is a Unix time."""
        self.count += 1
        self.latest.append(_Alert(at_s, str(text)))
        if isinstance(text, DataLoss):
            self._losses[text.place] = Loss(at=at_s, text=str(text))

    def raise_alert(self, text: str, at_s: float, logger: logging.Logger) -> None:
        """Log an alert with the service's logger, and keep it."""
        logger.error("ALERT %s", text)
        self.record(text, at_s)

    def get_status_fields(self, conditions: Sequence[str] = ()) -> dict[str, Any]:
        """`conditions` are problems that still hold. They are shown as warnings for as long as they are passed."""
        alerts = list(self.latest)  # Another thread may add one during a loop over the deque itself.
        entries = [Alert(at=alert.at_s, text=alert.text) for alert in alerts]
        return {"alarm_count": self.count, "alarms": [*conditions, *entries], "losses": self._losses.copy()}
