"""Build the records of calls, and look up what the current settings say about them."""

import json
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import quote

import msgspec

from edgewater.protocol.names import get_gateway, label_device
from edgewater.status.notices import Notice
from edgewater_server.alarms.definition.call_receiver import ARGUMENT_FIELDS, CallReceiver
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import RuleKind, sanitize_field
from edgewater_server.alarms.definition.message_fields import fill_json_template
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from edgewater_server.fleet.gateway.call_rules import CallRule

from .table import CallRecord


def build_start(rules: AlarmConfig, receiver: CallReceiver, entry: AlarmRecord, text: str, now: datetime) -> CallRecord:
    """Return the call for an alarm that has been raised. It has no number yet."""
    rule = rules.alarms[entry.rule]
    measured_at = entry.measured_at
    if entry.kind == RuleKind.THRESHOLD:
        measured_at = entry.since + timedelta(seconds=rule.hold_s)

    return CallRecord(
        call=0,
        alarm=entry.alarm,
        rule=entry.rule,
        receiver=receiver.name,
        event="start",
        device=receiver.device or entry.device,
        function=receiver.function,
        arguments=_format_arguments(receiver.start, entry, text),
        alarm_device=entry.device,
        reading=entry.reading,
        measured_at=measured_at,
        made_at=now,
        expires_at=now + timedelta(seconds=receiver.expires_s),
    )


def build_end(rules: AlarmConfig, start: CallRecord, entry: AlarmRecord, text: str, now: datetime) -> CallRecord:
    """Return the call that follows `start` when its alarm has ended. It has no number yet."""
    rule = rules.alarms.get(entry.rule)
    delay = timedelta(seconds=rule.ends_after_s if rule else 0)
    receiver = get_receiver(start, rules)
    measured_at = None
    # An event ends by time alone, and a button sends no reading that could confirm that.
    if entry.kind == RuleKind.THRESHOLD and entry.until and not (rule and rule.is_event):
        measured_at = entry.until + delay

    return CallRecord(
        call=0,
        alarm=start.alarm,
        rule=start.rule,
        receiver=start.receiver,
        event="end",
        device=start.device,
        function=start.function,
        arguments=_format_arguments(receiver.end, entry, text) if receiver else None,
        alarm_device=start.alarm_device,
        reading=start.reading,
        measured_at=measured_at,
        made_at=now,
        expires_at=now + start.lifetime,
    )


def renew(record: CallRecord, now: datetime) -> None:
    """Make a finished call wait again, with a new expiry. A call that has run keeps saying so."""
    record.expires_at = now + record.lifetime
    record.made_at = now
    record.repeating = True
    record.attempts = 0
    record.detail = ""
    if not record.may_have_run:
        record.outcome = "waiting"


def find_refusal(record: CallRecord) -> str:
    """Return why the call's device can never take it, or "" if it can."""
    if not record.device:
        return "the alarm has no device; set device in the receiver"
    if gateway := get_gateway(record.device):
        return f"a child takes no calls; set device in the receiver to its gateway, {gateway}"
    return ""


def get_receiver(record: CallRecord, rules: AlarmConfig) -> CallReceiver | None:
    """Return the call's receiver, if the current settings still let it call that function on that device."""
    receiver = rules.calls.get(record.receiver)
    if receiver is None:
        return None

    target = receiver.device or record.alarm_device, receiver.function
    return receiver if target == record.target else None


def find_rule(record: CallRecord, rules: AlarmConfig) -> CallRule:
    """Without a rule the defaults apply. It is the gateway that refuses such a call."""
    receiver = rules.calls.get(record.receiver)
    if receiver is None:
        return CallRule()
    return receiver.find_rule(rules.call_rules, record.device) or CallRule()


def may_repeat(record: CallRecord, rules: AlarmConfig) -> bool:
    """Return True if the settings ask for this start call to be repeated after a restart, and allow it."""
    receiver = get_receiver(record, rules)
    return receiver is not None and receiver.repeat_after_restart and find_rule(record, rules).safe


def is_stale(record: CallRecord, now: datetime) -> bool:
    """Return True if the value that the call responds to is older than the receiver's `expires`."""
    return record.measured_at is not None and now - record.measured_at > record.lifetime


def may_be_superseded(record: CallRecord, rules: AlarmConfig, now: datetime) -> bool:
    """Return True if a newer call replaces this one. A recent event's start is due even if its alarm has ended."""
    if record.event == "end":
        return get_receiver(record, rules) is not None

    rule = rules.alarms.get(record.rule)
    if rule is None or not rule.is_event:
        return True
    return record.repeating or record.may_have_run or is_stale(record, now)


def _format_arguments(template: dict[str, Any] | None, entry: AlarmRecord, text: str) -> str | None:
    values = msgspec.structs.asdict(entry) | {"alarm": entry.rule, "number": entry.alarm, "text": text}
    fields = {name: "" if values[name] is None else str(values[name]) for name in ARGUMENT_FIELDS}
    return None if template is None else json.dumps(fill_json_template(template, fields))


def format_alarm_header(record: CallRecord) -> str:
    """Return the value of the header Edgewater-Alarm, such as `7 start too%20hot`."""
    event = "repeat" if record.repeating and record.event == "start" else record.event
    return f"{record.alarm} {event} {quote(record.rule[:100])}"


def build_lost_end_notice(record: CallRecord) -> Notice:
    """Warn that the receiver of this start or end call no longer has the call's target."""
    device = label_device(record.device)
    text = (
        f"{device}: {record.function} gets no end call for alarm {record.alarm} ({record.rule}), because "
        f"[to.{record.receiver}] was removed or has another target; what it switched stays as it is, so check it"
    )
    name = f"{record.device}/{record.function}/{record.receiver}"
    return Notice(level="warning", kind="removed receiver", name=name[:100], text=text[:500])


def describe_call(record: CallRecord) -> str:
    """Describe a call and its outcome, for the log and the status."""
    status = f" with status {record.status}" if record.outcome == "failed" and record.status else ""
    call = f"call {record.call} of {record.function} on {record.device or 'no device'}"
    return f"{call}: {record.outcome}{status} ({sanitize_field(record.detail)})"
