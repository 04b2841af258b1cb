"""The outbox: alarm notifications and other messages that are waiting to be delivered to a receiver.

Guarantees: a notification is written to the table `edgewater_messages` in the same transaction as its alarm, before it
is sent. It is marked as sent afterwards. After a crash in between, it is sent again with the same id.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

import pyarrow as pa

from lake.snapshot import Snapshot

from .config_types import DeviceDetails, Receiver
from .occurrence import AlarmKey
from .table import MESSAGES, TIME, merged_column
from .tracker import AlarmRecord

__all__ = ["FIELDS", "MESSAGES", "Notification", "NotificationOutbox"]

FIELDS = (
    "alarm",
    "event",
    "device",
    "site",
    "reading",
    "since",
    "severity",
    "text",
    "number",
    "name",
    "value",
    "bound",
    "unit",
    "until",
)
_SCHEMA = pa.schema(
    [
        *(merged_column(name, fold="key") for name in ("message", "receiver")),
        *(
            merged_column(name, TIME, fold)
            for name, fold in (("changed_at", "max"), ("made_at", "min"), ("sent_at", "max"))
        ),
        *map(merged_column, (*FIELDS, "answer")),
    ]
)


@dataclass(slots=True)
class Notification:
    """A message for one receiver. `id` is the same in every attempt."""

    id: str
    receiver: str
    made_at: datetime
    fields: dict[str, str]
    document: Any = None
    """The JSON payload of a message that is not about an alarm. Such messages are not stored."""
    through: Callable[[Notification, str], None] | None = None
    """For a message that is not about an alarm, the function that is called with the outcome of its delivery."""
    topic: str = ""
    """The MQTT topic, if the message is a state that the broker must retain."""

    @property
    def key(self) -> AlarmKey:
        """The key of the alarm that this message is about."""
        device = self.fields["device"]
        return self.fields["alarm"], device, "" if device else self.fields["site"], self.fields["reading"]


class NotificationOutbox:
    """The undelivered messages of one lake. `waiting` holds them in order, by receiver and then by id."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.waiting = defaultdict[str, dict[str, Notification]](dict)
        self._rows: list[dict[str, Any]] = []
        if MESSAGES in snapshot.tables:
            for row in snapshot.query(f"FROM {MESSAGES} WHERE sent_at IS NULL ORDER BY made_at").dicts():
                fields = {name: row.get(name) or "" for name in FIELDS}
                self.add(Notification(row["message"], row["receiver"], row["made_at"], fields))

    def add(self, message: Notification) -> None:
        """Queue a message for delivery."""
        self.waiting[message.receiver][message.id] = message

    def add_events(
        self,
        events: list[tuple[AlarmRecord, str, str]],
        receivers: Mapping[str, Receiver],
        device_details: DeviceDetails,
        now: datetime,
    ) -> None:
        """Queue a notification for each event and receiver. The caller must store them before any is sent."""
        for order, (entry, event, text) in enumerate(events):
            for receiver in filter(None, map(receivers.get, entry.told.splitlines())):
                if event == "confirmed" and (receiver.is_person or receiver.over):
                    continue
                # The alarm's number alone is not unique, because numbers repeat after a backup is restored.
                digest = hashlib.sha256(repr((entry.key, entry.since.timestamp())).encode()).hexdigest()[:16]
                fields = {**_build_fields(entry, device_details(entry.device)), "event": event, "text": text}
                at = now + timedelta(microseconds=order)
                message = Notification(f"{digest}-{event.split()[-1]}-{entry.alarm}", receiver.name, at, fields)
                self.add(message)
                self._rows.append({"message": message.id, "receiver": message.receiver, "made_at": at, **fields})

    def record_outcome(self, message: Notification, outcome: str, now: datetime) -> None:
        """Remove a message that was delivered or abandoned, and record the outcome."""
        if (pending := self.waiting[message.receiver].pop(message.id, None)) is None:
            return
        if pending.through is not None:
            pending.through(pending, outcome)
        else:
            self._rows.append({"message": pending.id, "receiver": pending.receiver, "sent_at": now, "answer": outcome})

    def take_changes(self, now: datetime) -> dict[str, pa.Table]:
        """Return the rows to store that have accumulated since the last call, by table."""
        rows = [{**row, "changed_at": now} for row in self._rows]
        self._rows = []
        return {MESSAGES: pa.Table.from_pylist(rows, _SCHEMA)} if rows else {}


def _build_fields(entry: AlarmRecord, details: Mapping[str, str]) -> dict[str, str]:
    values = {
        "alarm": entry.rule,
        "number": entry.alarm,
        "device": entry.device,
        "name": details.get("name", entry.device),
        "site": entry.site,
        "reading": entry.reading,
        "severity": entry.severity,
        "value": entry.value,
        "bound": entry.bound,
        "unit": details.get(f"{entry.reading}.unit"),
        "since": entry.since.isoformat(),
        "until": entry.until and entry.until.isoformat(),
    }
    return {name: "" if value is None else str(value) for name, value in values.items()}
