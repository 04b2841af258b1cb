"""The outbox: alarm notifications and other messages that are waiting to be delivered, by destination.

An alarm's first message goes to the current destinations of its receivers, and its later messages go to the same ones.
If a destination is removed from the settings before it has heard of an alarm, the receiver's other destinations get the
alarm instead. So a corrected address gets the alarms that the mistyped one missed.

Guarantees: a notification is written to the table `edgewater_messages` in the same transaction as its alarm, before it
is sent. It is marked as sent afterwards. After a crash in between, it is sent again with the same id.
"""

import hashlib
import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta, tzinfo
from typing import Any

import msgspec
import pyarrow as pa

from edgewater_server.alarms.definition.config_types import DeviceDetails, Receiver, RuleKind
from edgewater_server.alarms.evaluation.timeline import Timeline
from edgewater_server.alarms.receivers.destinations import Destination, DestinationBook
from edgewater_server.alarms.receivers.notification import COUNTED, SENT, Notification
from edgewater_server.alarms.receivers.payloads import locate_topic
from edgewater_server.alarms.tracking.redaction import SOMEBODY
from edgewater_server.alarms.tracking.table import MESSAGES, MOVED
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.alarm_tables import ALARM_TABLES
from lake.tables.schema import arrow_schema
from stream_jobs.cluster.hosts import FIRST_HOST

from .stored_messages import decode_message, get_destination, get_position, query_last_ends, query_relevant_messages
from .wording import build_fields, qualify_end, redact_record, summarize_record

_SCHEMA = arrow_schema(ALARM_TABLES[MESSAGES])
_REGISTRY_FIELDS = ("name", "unit")
"""The fields that an edit of the registry would change. They keep their first value, as they may be in an address."""


@dataclass(slots=True)
class _Route:
    """What one destination has been told about one alarm."""

    finished_ids: set[str] = field(default_factory=set)
    is_reached: bool = False
    has_end: bool = False


@dataclass(slots=True)
class _AlarmRoutes:
    """The destinations of one alarm, and the fields and the time of its first message."""

    fields: dict[str, str]
    made_at: datetime
    routes: defaultdict[Destination, _Route] = field(default_factory=lambda: defaultdict(_Route))
    summaries: dict[str, str] = field(default_factory=dict)
    """The first text of each receiver whose messages name no device and no site (see `../tracking/routing.py`)."""
    silent_devices: dict[str, dict[str, str]] = field(default_factory=dict)
    """The `silent_devices` of each receiver's first message."""
    is_open: bool = False
    """True if the alarm is known to be open, so that the end of a summary is not the end of all its routes."""


class NotificationOutbox:
    """The undelivered messages of one lake. `waiting` holds them by destination and then by id.

    The stored messages of `hidden_rules` are neither sent nor changed. `host` is stored with what this outbox sends.
    """

    def __init__(
        self,
        snapshot: InternalSnapshot,
        book: DestinationBook,
        receivers: Mapping[str, Receiver],
        timeline: Timeline,
        hidden_rules: Collection[str] = (),
        host: str = FIRST_HOST,
    ) -> None:
        self.book = book
        self.timeline = timeline
        self._hidden_rules = hidden_rules
        self._host = host
        self.waiting = defaultdict[Destination, dict[str, Notification]](dict)
        self._alarms: dict[str, _AlarmRoutes] = {}
        self._closed_numbers: set[str] = set()
        self._rows: dict[tuple[str, Destination], dict[str, Any]] = {}
        self._sent_starts: list[Notification] = []
        book.set_receivers(receivers)

        rows = sorted(query_relevant_messages(snapshot), key=get_position)
        self._last_position = max(map(get_position, rows), default=0)
        for row in rows:
            self._load_message(row)
        book.forget_removed({get_destination(row) for row in rows})

    def _load_message(self, row: dict[str, Any]) -> None:
        message = decode_message(row)
        message.silent_devices = json.loads(row.get("silent_devices") or "{}")
        if message.fields["alarm"] in self._hidden_rules:
            self._update_routes(message, "")  # These tell which lamps its alarm keeps lit.
        elif row["is_waiting"]:
            message.is_late = bool(row.get("late"))
            message.failure = row.get("failure") or ""
            message.failed_at = row.get("failed_at")
            message.unconfirmed = row.get("unconfirmed") or 0
            message.unconfirmed_at = row.get("unconfirmed_at")
            self.add(message)
            self._update_routes(message, "")
        else:
            self._update_routes(message, row["answer"])
            if message.number and row["answer"] == SENT.answer and message.fields["event"] == "raised":
                self._sent_starts.append(message)

        if row["is_open"]:
            self._alarms[message.number].is_open = True
            self._closed_numbers.discard(message.number)

    def repeat_commands(self) -> None:
        """Queue the `text` of the alarms that were open at loading again, since a crash loses retained messages."""
        for message in self._sent_starts:
            alarm = self._alarms[message.number]
            for target in self._list_lamps(message):
                if alarm.is_open and not alarm.routes[target].has_end:
                    self._store(replace(message, destination=target), answer="")

    def repeat_lamp_states(self, snapshot: InternalSnapshot) -> None:
        """Queue each lamp's present command, which another host may have sent to its own broker."""
        self.repeat_commands()

        held = {(message.number, message.destination.receiver) for message in self.list_held()}
        for message in self._sent_starts:
            for target in self._list_lamps(message):
                if (message.number, target.receiver) in held:
                    self._store(replace(message, destination=target), answer="")
        self._repeat_ends(snapshot)

    def _repeat_ends(self, snapshot: InternalSnapshot) -> None:
        """Queue `over` again for each lamp whose last one came from another host, unless a command is waiting."""
        topics: set[tuple[str, str]] = set()
        for messages in self.waiting.values():
            for message in messages.values():
                topics |= {locate_topic(self.book[lamp], message.fields) for lamp in self._list_lamps(message)}

        for row in query_last_ends(snapshot, self.book.list_lamp_receivers()):
            message = decode_message(row)
            for target in self._list_lamps(message):
                topic = locate_topic(self.book[target], message.fields)
                # Any other repeat would only stop what a person has switched on since.
                if topic not in topics and row["sent_by"] not in (None, self._host):
                    self._store(replace(message, destination=target), answer="")
                topics.add(topic)

    def _list_lamps(self, message: Notification) -> list[Destination]:
        targets = self.book.resolve(message.destination)
        return [target for target in targets if self.book[target].over and self.book.is_current(target)]

    def _update_routes(self, message: Notification, answer: str) -> None:
        """Note that an alarm's message was queued (`answer` is empty) or is finished."""
        if not message.number:
            return

        alarm = self._alarms.setdefault(message.number, _AlarmRoutes(message.fields, message.made_at))
        if not alarm.fields["device"]:
            alarm.fields = message.fields  # The first one may have been a summary.
        is_start = message.fields["event"] == "raised"
        if message.is_end and not alarm.is_open:
            self._closed_numbers.add(message.number)
        for destination in self.book.resolve(message.destination):
            if is_start and message.is_summary:
                alarm.summaries[destination.receiver] = message.fields["text"]
            if is_start and message.silent_devices:
                alarm.silent_devices[destination.receiver] = message.silent_devices
            route = alarm.routes[destination]
            route.has_end |= message.is_end
            route.is_reached |= answer in (SENT.answer, COUNTED.answer)
            if answer not in ("", MOVED):
                route.finished_ids.add(message.id)

    def set_receivers(self, receivers: Mapping[str, Receiver]) -> None:
        """Switch to the receivers of an edited settings file."""
        self.book.set_receivers(receivers)
        for alarm in self._alarms.values():
            old_routes, alarm.routes = alarm.routes, defaultdict(_Route)
            for old_destination, old in old_routes.items():
                for destination in self.book.resolve(old_destination):
                    alarm.routes[destination].is_reached |= old.is_reached
                    alarm.routes[destination].has_end |= old.has_end
                    alarm.routes[destination].finished_ids |= old.finished_ids
                    if summary := alarm.summaries.get(old_destination.receiver):
                        alarm.summaries[destination.receiver] = summary
                    if devices := alarm.silent_devices.get(old_destination.receiver):
                        alarm.silent_devices[destination.receiver] = devices

    def add(self, message: Notification) -> None:
        """Queue a message for delivery, without storing it."""
        self.waiting[message.destination][message.id] = message

    def count_waiting(self) -> int:
        """Return the number of waiting messages. Each pending row of a batch counts as one."""
        messages = (message for waiting in self.waiting.values() for message in waiting.values())
        return sum(1 if message.rows is None else len(message.rows.pending) for message in messages)

    def add_events(
        self,
        events: list[tuple[AlarmRecord, str, str]],
        device_details: DeviceDetails,
        now: datetime,
        zone: tzinfo | None = None,
    ) -> None:
        """Queue a notification for each event and destination. The caller must store them before any is sent."""
        for order, (entry, event, text) in enumerate(events):
            alarm = self._alarms.get(str(entry.alarm))
            if alarm is not None and event in ("ended", "taken back"):
                alarm.is_open = False
                self._closed_numbers.add(str(entry.alarm))

            made_at = now + timedelta(microseconds=order)
            for message in self._build_messages(entry, event, text, device_details(entry.device), made_at, zone):
                self._store(message)

    def _build_messages(
        self,
        entry: AlarmRecord,
        event: str,
        text: str,
        details: Mapping[str, str],
        made_at: datetime,
        zone: tzinfo | None,
    ) -> list[Notification]:
        # The alarm's number alone is not unique, because numbers repeat after a backup is restored.
        digest = hashlib.sha256(repr((entry.key, entry.since.timestamp())).encode()).hexdigest()[:16]
        message_id = f"{digest}-{event.rsplit(maxsplit=1)[-1]}-{entry.alarm}"
        # An end with a reason, such as a user's closing it, does not claim that anything reports again.
        is_recovery = event == "ended" and not entry.reason
        silent_devices = self._get_silent_devices(entry) if is_recovery or event == "raised" else {}
        self._last_position += 1

        messages = []
        for destination, version, fields in self._list_versions(entry, details):
            fields["event"] = event
            fields["text"] = text if version is entry else version.format_event(event, zone, SOMEBODY)
            if is_recovery:
                fields["text"] = qualify_end(entry, version, fields["text"])
            message = Notification(
                message_id,
                destination,
                made_at,
                fields,
                position=self._last_position,
                is_untried=True,
                is_late=bool(entry.late),
                silent_devices=silent_devices.get(destination.receiver, {}),
            )
            messages.append(message)
        return messages

    def list_open_summaries(self, entry: AlarmRecord) -> dict[str, dict[str, str]]:
        """Return the `silent_devices` of each receiver whose summary of an open alarm has not ended."""
        alarm = self._alarms.get(str(entry.alarm))
        if alarm is None:
            return {}
        receivers = {destination.receiver for destination in self._list_destinations(entry)} & alarm.summaries.keys()
        return {receiver: devices for receiver, devices in alarm.silent_devices.items() if receiver in receivers}

    def end_summary(self, entry: AlarmRecord, receiver: str, now: datetime) -> None:
        """Queue a held end for one receiver's summary of an alarm that stays open. That is its last message."""
        self._alarms[str(entry.alarm)].is_open = True
        for message in self._build_messages(msgspec.structs.replace(entry, until=now), "ended", "", {}, now, None):
            if message.destination.receiver == receiver:
                self._store(message)

    def _get_silent_devices(self, entry: AlarmRecord) -> dict[str, dict[str, str]]:
        alarm = self._alarms.get(str(entry.alarm))
        return (entry.silent_devices or {}) | (alarm.silent_devices if alarm else {})

    def list_held(self) -> list[Notification]:
        """Return the ends that wait for `release()`."""
        return [message for waiting in self.waiting.values() for message in waiting.values() if message.is_held]

    def get_start_time(self, number: str) -> datetime:
        """Return when the first message of an alarm was made. The alarm must have an open summary or a held end."""
        return self._alarms[number].made_at

    def release(self, message: Notification, changes: dict[str, str]) -> None:
        """Let a held end be sent, with these changes to its fields. The caller must store it first."""
        message.fields = message.fields | changes  # Other destinations may share the old fields.
        message.silent_devices = {}
        self._write(message, silent_devices="{}", **changes)

    def _list_destinations(self, entry: AlarmRecord) -> list[Destination]:
        if (alarm := self._alarms.get(str(entry.alarm))) is not None:
            # Only a summary can end before its alarm does.
            return [
                destination
                for destination, route in alarm.routes.items()
                if not (route.has_end and destination.receiver in alarm.silent_devices)
            ]
        return [destination for name in entry.told.splitlines() for destination in self.book.list_current(name)]

    def _list_versions(
        self, entry: AlarmRecord, details: Mapping[str, str]
    ) -> Iterator[tuple[Destination, AlarmRecord, dict[str, str]]]:
        """Yield each destination, the alarm as that destination may see it, and the fields of that version."""
        alarm = self._alarms.get(str(entry.alarm))
        summaries = (entry.summaries or {}) | (alarm.summaries if alarm else {})
        has_lost_start = alarm is None and entry.changed_at is not None
        first_fields = {name: alarm.fields[name] for name in _REGISTRY_FIELDS} if alarm else {}
        fields = build_fields(entry, details) | first_fields

        for destination in self._list_destinations(entry):
            if destination.receiver in summaries and (entry.device or entry.site):
                version = summarize_record(entry, summaries[destination.receiver])
                yield destination, version, build_fields(version, {})
            elif self.book[destination].selector is None:
                yield destination, entry, fields
            elif has_lost_start:
                # By now, the registry may describe another customer's device. The start may also have been a summary.
                version = (
                    redact_record(entry) if entry.kind == RuleKind.THRESHOLD else summarize_record(entry, entry.rule)
                )
                yield destination, version, build_fields(version, {})
            else:
                version = redact_record(entry)
                yield destination, version, build_fields(version, details) | first_fields

    def list_routes(self, entries: Iterable[AlarmRecord]) -> Iterator[tuple[Receiver, dict[str, str]]]:
        """Yield the settings of each destination of each alarm, with the fields that its address may contain."""
        for entry in entries:
            for destination, _, fields in self._list_versions(entry, {}):
                yield self.book[destination], fields

    def _store(self, message: Notification, **columns: Any) -> None:
        settings = self.book[message.destination]
        if message.fields["event"] == "confirmed" and (settings.is_person or settings.over):
            return  # Only programs are told of an acknowledgement.

        self.add(message)
        self._update_routes(message, "")
        self._write(
            message,
            made_at=message.made_at,
            position=message.position,
            late=message.is_late,
            silent_devices=json.dumps(message.silent_devices),
            **message.fields,
            **columns,
        )

    def _write(self, message: Notification, **columns: Any) -> None:
        self._rows.setdefault((message.id, message.destination), {}).update(columns)

    def record_outcome(self, message: Notification, answer: str, now: datetime) -> None:
        """Remove a message that was delivered or abandoned, and record the outcome."""
        if (pending := self.waiting[message.destination].pop(message.id, None)) is None:
            return
        if pending.through is not None:
            pending.through(pending, answer)
        else:
            self._update_routes(pending, answer)
            self._write(pending, sent_at=now, sent_by=self._host, answer=answer)

    def record_failure(self, message: Notification, reason: str, now: datetime) -> None:
        """Record why a message is still waiting, so that users can see it, also after a restart."""
        pending = self.waiting[message.destination].get(message.id)
        if pending is not None and pending.through is None and pending.failure != reason:
            pending.failure = reason
            pending.failed_at = pending.failed_at or now
            self._write(pending, failure=reason, failed_at=pending.failed_at)

    def record_unconfirmed(self, message: Notification, count: int, now: datetime) -> None:
        """Record that `count` attempts may have delivered a message, so that a restart does not repeat it at once."""
        if (pending := self.waiting[message.destination].get(message.id)) is not None:
            pending.unconfirmed = count
            pending.unconfirmed_at = now
            self._write(pending, unconfirmed=count, unconfirmed_at=now)

    def reroute(self, destination: Destination, now: datetime) -> None:
        """Decide what becomes of the messages for a destination that is not in the settings.

        No attempt may be running for it. Only the messages that it must still get remain in its queue.
        """
        waiting = self.waiting[destination]
        targets = self.book.resolve(destination)
        for message in [*waiting.values()]:
            if message.through is not None:
                del waiting[message.id]  # Its source queues it again for the current destinations.
            elif targets != [destination]:
                self._move(message, targets, now)
            else:
                self._reroute_from_removed(message, now)

    def _reroute_from_removed(self, message: Notification, now: datetime) -> None:
        settings = self.book[message.destination]
        successors = self.book.list_current(settings.name)
        alarm = self._alarms.get(message.number)
        if alarm is not None and alarm.routes[message.destination].is_reached:
            # A URL is often replaced because its token was revoked. The new URL then leads to the same readers.
            if message.failure and settings.kind in ("http", "chat"):
                self._copy(message, successors)
        elif message.is_end and not (settings.is_person or message.failure):
            # The start may have arrived without an acknowledgement, so a program gets one attempt with the end.
            self._copy(message, successors)
        else:
            self._move(message, successors, now)

    def _move(self, message: Notification, targets: list[Destination], now: datetime) -> None:
        self.record_outcome(message, MOVED if targets else "dropped: there is no such receiver any more", now)
        self._copy(message, targets)

    def _copy(self, message: Notification, targets: list[Destination]) -> None:
        alarm = self._alarms.get(message.number)
        for target in targets:
            is_finished = (
                alarm is not None and target in alarm.routes and message.id in alarm.routes[target].finished_ids
            )
            if not is_finished and message.id not in self.waiting[target]:
                copy = replace(message, failure="", failed_at=None, unconfirmed=0, unconfirmed_at=None)
                self._store(replace(copy, destination=target), answer="")

    def take_changes(self, now: datetime) -> dict[str, pa.Table]:
        """Return the rows to store that have accumulated since the last call, by table."""
        if not self._rows:
            return {}

        rows = [
            {"message": message_id, "receiver": receiver, "destination": label or None, "changed_at": now, **columns}
            for (message_id, (receiver, label)), columns in self._rows.items()
        ]
        self._rows = {}

        waiting_numbers = {message.number for waiting in self.waiting.values() for message in waiting.values()}
        for number in self._closed_numbers - waiting_numbers:
            del self._alarms[number]
        self._closed_numbers &= waiting_numbers
        return {MESSAGES: pa.Table.from_pylist(rows, _SCHEMA)}
