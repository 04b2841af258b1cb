"""Tell the receivers of problems that the alarm service cannot use the lake, for example on a full disk.

They are those of the rules for problems, and those of the controls' built-in alarms.

Every other message is stored in the lake before it is sent, which is impossible then. These messages are recorded in a
file of their own (see `outage_file.py`), and are retried until they arrive. They are not sent to lamps and calls, whose
state depends on the stored alarms.

Guarantees: the end goes to each address that was to get the start, also after a restart or an edit of the receivers.

Limits: a standby that tries the lake too may announce the outage as well. If the file cannot be written, a restarted
process repeats the start, or does not send the end.
"""

import logging
import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfoNotFoundError

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.clock import Clock, read_utc
from edgewater_server.alarms.definition.audiences import choose_for_control
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, Receiver, RuleKind
from edgewater_server.alarms.definition.message_fields import FIELDS
from edgewater_server.alarms.delivery.delivery_queue import DeliveryAttempt, run_in_thread
from edgewater_server.alarms.delivery.retries import REPEAT_AFTER_S, Retry
from edgewater_server.alarms.evaluation.occurrence import Occurrence, format_alarm_time
from edgewater_server.alarms.receivers.destinations import (
    Destination,
    decode_schedule,
    encode_schedule,
    get_address,
    split_receiver,
)
from edgewater_server.alarms.receivers.failures import describe_delivery_error
from edgewater_server.alarms.receivers.notification import Notification

from .control_alarms import CONTROL_ALARM_DELAY
from .outage_file import OutageFile

_log = logging.getLogger("edgewater.alarms")

STANDBY_RECOVERY_S = 120.0
"""A standby that has not had to take over for this long knows that the owner can use the lake."""
_KEY = "alarms:service:lake"
_SUBJECT = "Edgewater cannot use its lake"
_FILE = Path("run", "lake-outage")


class _Outage(msgspec.Struct):
    id: str
    since: datetime


class _Message(msgspec.Struct):
    id: str
    made_at: datetime
    fields: dict[str, str]
    unconfirmed: int = 0
    """How many failed attempts may have delivered it."""


class _Address(msgspec.Struct):
    """One address of a receiver, and what it has to get."""

    label: str
    settings: Receiver
    start: dict[str, str] | None = None
    """The fields of the message that announces the current outage, once that is queued."""
    messages: list[_Message] = []


class _Record(msgspec.Struct):
    outage: _Outage | None
    addresses: list[_Address]


@dataclass(slots=True)
class _Queue:
    address: _Address
    attempt: DeliveryAttempt | None = None
    retry: Retry | None = None
    """The failures of the first message."""


class LakeOutageNotifier:
    """Follows the outcomes of one process's passes. `start` is as for `NotificationSender`."""

    def __init__(self, directory: Path, clock: Clock, start: Callable[[DeliveryAttempt], None] = run_in_thread) -> None:
        self._file = OutageFile(directory / _FILE)
        self._clock = clock
        self._start = start
        self._outage: _Outage | None = None
        self._since_s = self._failed_s = 0.0
        self._queues: dict[object, _Queue] = {}
        """The queues by address. A label would not do, because it leaves out most of a URL."""
        self._stored = b""

    def resume(self) -> None:
        """Continue with what a process that has ended left in the file, unless this one has an outage of its own."""
        if self._queues or not (content := self._file.claim()):
            return

        try:
            record = msgspec.json.decode(content, type=prepare_type(_Record), dec_hook=decode_schedule)
        except (*DECODE_ERRORS, RejectError, ZoneInfoNotFoundError) as error:
            _log.warning("the record of an outage of the lake is damaged, so its end is not sent: %s", error)
            self._file.write(b"")
            return

        self._stored = content
        self._queues = {get_address(address.settings): self._restore_queue(address) for address in record.addresses}
        self._outage = record.outage
        if record.outage is not None:
            self._failed_s = self._clock.monotonic_s()
            self._since_s = self._failed_s - (read_utc(self._clock) - record.outage.since).total_seconds()

    def _restore_queue(self, address: _Address) -> _Queue:
        queue = _Queue(address)
        if address.messages and (unconfirmed := address.messages[0].unconfirmed):
            now_s = self._clock.monotonic_s()
            queue.retry = Retry(now_s, unconfirmed=unconfirmed)
            if unconfirmed > 1:
                queue.retry.due_s = now_s + REPEAT_AFTER_S
        return queue

    def close(self) -> None:
        """Leave the outage and the unsent messages to the next process."""
        self._collect_attempts()
        self._store()
        self._file.release()

    def note_failure(self, reason: str, rules: AlarmConfig) -> None:
        """Record a pass that has failed, and notify the receivers of each rule for which the outage has lasted."""
        now, now_s = read_utc(self._clock), self._clock.monotonic_s()
        if self._outage is None:
            self._outage = _Outage(secrets.token_hex(8), now)
            self._since_s = now_s
        self._failed_s = now_s

        for rule in _list_notifying_rules(rules):
            if now_s - self._since_s >= rule.hold_s and rule.is_active_at(now):
                self._announce_start(self._outage, rule, reason, rules)
        self._send_due(rules)

    def note_success(self, rules: AlarmConfig) -> None:
        """Record a pass that has succeeded, which ends the outage."""
        if rules.controls or any(rule.kind == RuleKind.PROBLEM for rule in rules.alarms.values()):
            self._file.reserve()
        if self._outage is not None:
            self._announce_end(self._outage, rules)
            self._outage = None
        self._send_due(rules)

    def note_standby(self, rules: AlarmConfig) -> None:
        """Record that another service is the owner."""
        if self._outage is not None and self._clock.monotonic_s() > self._failed_s + STANDBY_RECOVERY_S:
            self.note_success(rules)
        self._send_due(rules)

    def _announce_start(self, outage: _Outage, rule: AlarmRule, reason: str, rules: AlarmConfig) -> None:
        effect = "sends no other alarms and changes no control" if rules.controls else "sends no other alarms"
        problem = f"{_SUBJECT}, and {effect} until it can: {reason}"
        occurrence = Occurrence(rule, "", _KEY, outage.since, more={"problem": problem})
        fields = dict.fromkeys(FIELDS, "") | {
            "alarm": rule.name,
            "event": "raised",
            "reading": _KEY,
            "severity": rule.severity,
            "since": outage.since.isoformat(),
            "text": occurrence.format_texts({}, rules.message_zone)[0],
        }

        receivers = [rules.receivers[name] for name in rule.to if name in rules.receivers]
        for receiver in receivers:
            if not receiver.built_in or receiver.over:
                continue
            for label, settings in split_receiver(receiver):
                address = self._queues.setdefault(get_address(settings), _Queue(_Address(label, settings))).address
                if address.start is None:
                    address.start = fields
                    address.messages.append(_Message(f"{outage.id}-raised", read_utc(self._clock), fields))

    def _announce_end(self, outage: _Outage, rules: AlarmConfig) -> None:
        now = read_utc(self._clock)
        period = " to ".join(format_alarm_time(at, rules.message_zone) for at in (outage.since, now))
        changes = {"event": "ended", "text": f"Over: {_SUBJECT}, {period}", "until": now.isoformat()}

        for queue in self._queues.values():
            address = queue.address
            if address.start is not None:
                address.messages.append(_Message(f"{outage.id}-ended", now, address.start | changes))
                address.start = None

    def _send_due(self, rules: AlarmConfig) -> None:
        if not self._queues:
            return

        self._collect_attempts()
        self._apply_settings(rules)
        self._store()  # This comes first, so that a start which arrives is always followed by its end.

        now, now_s = read_utc(self._clock), self._clock.monotonic_s()
        for queue in self._queues.values():
            is_due = queue.retry is None or now_s >= queue.retry.due_s
            if queue.attempt is None and queue.address.messages and is_due:
                self._start_attempt(queue, now)

    def _apply_settings(self, rules: AlarmConfig) -> None:
        """Let an edit of a password or of quiet hours count. A removed address keeps the settings that it had."""
        for receiver in rules.receivers.values():
            for _, settings in split_receiver(receiver):
                queue = self._queues.get(get_address(settings))
                if queue is not None and queue.address.settings.name == settings.name:
                    queue.address.settings = settings

    def _start_attempt(self, queue: _Queue, now: datetime) -> None:
        receiver, message = queue.address.settings, queue.address.messages[0]
        destination = Destination(receiver.name, queue.address.label)
        notification = Notification(message.id, destination, message.made_at, message.fields)

        is_quiet = receiver.is_person and receiver.quiet is not None and now in receiver.quiet
        if notification.is_critical or not is_quiet:
            queue.attempt = DeliveryAttempt(receiver, [notification], self._clock)
            self._start(queue.attempt)

    def _collect_attempts(self) -> None:
        for key, queue in list(self._queues.items()):
            if queue.attempt is not None and queue.attempt.finished.is_set():
                self._collect_attempt(queue, queue.attempt)
            if queue.attempt is None:
                _skip_repeated(queue)
            if queue.address.start is None and not queue.address.messages:
                del self._queues[key]

    def _collect_attempt(self, queue: _Queue, attempt: DeliveryAttempt) -> None:
        receiver, messages = queue.address.settings, queue.address.messages
        queue.attempt = None
        if attempt.is_any_accepted:
            messages.pop(0)
            queue.retry = None
            return

        now_s = self._clock.monotonic_s()
        queue.retry = queue.retry or Retry(now_s)
        queue.retry.postpone_message(now_s, attempt.error, receiver)
        messages[0].unconfirmed = queue.retry.unconfirmed

        reason = attempt.outcomes[0][1].answer if attempt.error is None else describe_delivery_error(attempt.error)
        _log.warning("[to.%s] has not been told about the outage of the lake: %s", receiver.name, reason)
        if self._outage is None and read_utc(self._clock) - messages[-1].made_at > timedelta(seconds=receiver.keep_s):
            messages.clear()

    def _store(self) -> None:
        addresses = [
            msgspec.structs.replace(queue.address, settings=replace(queue.address.settings, function=None))
            for queue in self._queues.values()
        ]
        content = msgspec.json.encode(_Record(self._outage, addresses), enc_hook=encode_schedule) if addresses else b""
        if content != self._stored:
            self._file.write(content)
            self._stored = content


def _list_notifying_rules(rules: AlarmConfig) -> list[AlarmRule]:
    """Return the rules for problems, and one that stands in for the alarms of controls, which need the lake."""
    notifying = [rule for rule in rules.alarms.values() if rule.kind == RuleKind.PROBLEM]
    if receivers := {receiver for name in rules.controls for receiver in choose_for_control(rules, name)}:
        hold_s = CONTROL_ALARM_DELAY.total_seconds()
        to = tuple(sorted(receivers))
        notifying.append(AlarmRule(name=_SUBJECT, kind=RuleKind.BUILT_IN, to=to, text="{problem}", hold_s=hold_s))
    return notifying


def _skip_repeated(queue: _Queue) -> None:
    """Keep a text that a person may have got twice from holding back the next one, which supersedes it."""
    messages = queue.address.messages
    if queue.address.settings.is_person and len(messages) > 1 and messages[0].unconfirmed > 1:
        messages.pop(0)
        queue.retry = None
