"""The outbox: what is to be said of alarms, and whatever else waits for a receiver.

**Delivery**: a message of an alarm is in the table `edgewater_messages`, by the transaction that has the alarm, before
it is sent, and is marked there afterwards; killed in between it is sent again, with the same id.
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

from .config_types import Known, Receiver
from .occurrence import Whose
from .table import MESSAGES, TIME, column
from .tracker import Entry

__all__ = ["FIELDS", "MESSAGES", "Message", "Messages"]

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
        *(column(name, fold="key") for name in ("message", "receiver")),
        *(column(name, TIME, fold) for name, fold in (("changed_at", "max"), ("made_at", "min"), ("sent_at", "max"))),
        *map(column, (*FIELDS, "answer")),
    ]
)


@dataclass(slots=True)
class Message:
    """What goes to one receiver; `id` is the same at each try."""

    id: str
    receiver: str
    made_at: datetime
    fields: dict[str, str]
    document: Any = None
    """Of one that is no alarm, and is not stored: what is sent as JSON."""
    through: Callable[[Message, str], None] | None = None
    """Is told the answer to such a one."""
    topic: str = ""
    """Of a state that an MQTT broker is to keep."""

    @property
    def whose(self) -> Whose:
        """Of its alarm."""
        device = self.fields["device"]
        return self.fields["alarm"], device, "" if device else self.fields["site"], self.fields["reading"]


class Messages:
    """Those of one lake. `waiting` is receiver -> id -> message, in order."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.waiting = defaultdict[str, dict[str, Message]](dict)
        self._rows: list[dict[str, Any]] = []
        if MESSAGES in snapshot.tables:
            for row in snapshot.query(f"FROM {MESSAGES} WHERE sent_at IS NULL ORDER BY made_at").dicts():
                fields = {name: row.get(name) or "" for name in FIELDS}
                self.add(Message(row["message"], row["receiver"], row["made_at"], fields))

    def add(self, message: Message) -> None:
        """Let it wait."""
        self.waiting[message.receiver][message.id] = message

    def tell(
        self, events: list[tuple[Entry, str, str]], receivers: Mapping[str, Receiver], known: Known, now: datetime
    ) -> None:
        """Make the messages of `events`; they are to be stored before anything is sent."""
        for order, (entry, event, text) in enumerate(events):
            for receiver in filter(None, map(receivers.get, entry.told.splitlines())):
                if event == "confirmed" and (receiver.is_person or receiver.over):
                    continue
                # Not by its number alone, which comes again after a backup was brought back.
                digest = hashlib.sha256(repr((entry.whose, entry.since.timestamp())).encode()).hexdigest()[:16]
                fields = {**_fields(entry, known(entry.device)), "event": event, "text": text}
                at = now + timedelta(microseconds=order)
                one = Message(f"{digest}-{event.split()[-1]}-{entry.alarm}", receiver.name, at, fields)
                self.add(one)
                self._rows.append({"message": one.id, "receiver": one.receiver, "made_at": at, **fields})

    def answered(self, message: Message, answer: str, now: datetime) -> None:
        """It is through, or given up, as the answer says."""
        if (one := self.waiting[message.receiver].pop(message.id, None)) is None:
            return
        if one.through is not None:
            one.through(one, answer)
        else:
            self._rows.append({"message": one.id, "receiver": one.receiver, "sent_at": now, "answer": answer})

    def changes(self, now: datetime) -> dict[str, pa.Table]:
        """What is to be stored since this was asked."""
        rows, self._rows = [{**row, "changed_at": now} for row in self._rows], []
        return {MESSAGES: pa.Table.from_pylist(rows, _SCHEMA)} if rows else {}


def _fields(entry: Entry, known: Mapping[str, str]) -> dict[str, str]:
    values = {
        "alarm": entry.rule,
        "number": entry.alarm,
        "device": entry.device,
        "name": known.get("name", entry.device),
        "site": entry.site,
        "reading": entry.reading,
        "severity": entry.severity,
        "value": entry.value,
        "bound": entry.bound,
        "unit": known.get(f"{entry.reading}.unit"),
        "since": entry.since.isoformat(),
        "until": entry.until and entry.until.isoformat(),
    }
    return {name: "" if value is None else str(value) for name, value in values.items()}
