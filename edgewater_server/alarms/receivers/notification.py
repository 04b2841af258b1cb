"""A message for a receiver, and the outcome of an attempt to deliver it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from edgewater_server.alarms.evaluation.occurrence import AlarmKey

from .destinations import Destination

if TYPE_CHECKING:  # A command that only sends a test message does not need pyarrow.
    from .row_batch import RowBatch


class Outcome(NamedTuple):
    """What became of one message. `answer` is stored and shown, so it must not contain a secret."""

    answer: str
    is_refusal: bool = False
    """True if the destination works, but did not accept this message. An alarm's message is then tried again."""


SENT = Outcome("sent")
COUNTED = Outcome("counted in a shortened message")


@dataclass(slots=True)
class Notification:
    """A message for one destination. `id` is the same in every attempt and for every destination."""

    id: str
    destination: Destination
    made_at: datetime
    fields: dict[str, str]
    document: Any = None
    """The JSON payload of a message that is not about an alarm. Such messages are not stored."""
    through: Callable[[Notification, str], None] | None = None
    """For a message that is not about an alarm, the function that is called with the outcome of its delivery."""
    topic: str = ""
    """The MQTT topic, if the message is a state that the broker must retain."""
    failure: str = ""
    """Why the last attempt failed. `failed_at` is the time of the first failure."""
    failed_at: datetime | None = None
    unconfirmed: int = 0
    """How many failed attempts may have delivered it. `unconfirmed_at` is the time of the last of them."""
    unconfirmed_at: datetime | None = None
    position: int = 0
    """The place of an alarm's message in the order of sending. `made_at` goes back when the clock is set back."""
    is_untried: bool = False
    """True if the message certainly has not arrived. That is unknown after any attempt, and after a restart."""
    is_late: bool = False
    """True if its alarm had ended over a day before it was detected."""
    silent_devices: dict[str, str] = field(default_factory=dict)
    """The devices for which a shared alarm's end waits, with their display names. A released end has none."""
    rows: RowBatch | None = None
    """The exported rows that this message stands for, if it has no `document` of its own."""
    row_key: str = ""
    """The key of a single exported row or deletion, as in `row_batch.py`."""
    is_key_written: bool = False
    is_deletion: bool = False

    @property
    def key(self) -> AlarmKey:
        """The key of the alarm that this message is about."""
        return AlarmKey.of(self.fields["alarm"], self.fields["device"], self.fields["site"], self.fields["reading"])

    @property
    def number(self) -> str:
        """The number of the alarm that this message is about, or "" if there is none."""
        return self.fields["number"] if self.through is None else ""

    @property
    def is_summary(self) -> bool:
        """True if an alarm's message names no device and no site, like a summary (see `../tracking/routing.py`)."""
        return not (self.fields["device"] or self.fields["site"])

    @property
    def is_held(self) -> bool:
        """True for an end that may not be sent yet (see `../delivery/held_ends.py`)."""
        return bool(self.silent_devices) and self.is_end

    @property
    def is_critical(self) -> bool:
        """True if the message is about a critical alarm."""
        return self.fields.get("severity") == "critical"

    @property
    def is_end(self) -> bool:
        """True if the message says that an alarm has ended or was retracted."""
        return self.through is None and self.fields["event"] in ("ended", "taken back")
