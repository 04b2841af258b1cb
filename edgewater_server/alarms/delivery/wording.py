"""Build the version of an alarm that a receiver may see, and the fields of its messages."""

from collections.abc import Mapping

import msgspec

from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.silence.silent_buses import is_group_alarm
from edgewater_server.alarms.tracking.redaction import redact_alarm
from edgewater_server.alarms.tracking.tracker import AlarmRecord
from lake.devices.reading_settings import get_reading_setting


def redact_record(entry: AlarmRecord) -> AlarmRecord:
    """Return the alarm as a limited viewer sees it. Its site stays, because its receivers were chosen at that site."""
    row = redact_alarm(msgspec.structs.asdict(entry))
    columns = ("text", "subject", "reading", "stream", "value", "bound", "reason")
    return msgspec.structs.replace(entry, **{column: row[column] for column in columns})


def summarize_record(entry: AlarmRecord, text: str) -> AlarmRecord:
    """Return the alarm with `text` in place of its device, site and reading."""
    return msgspec.structs.replace(redact_record(entry), device="", site="", reading="", text=text, subject=text)


def qualify_end(entry: AlarmRecord, version: AlarmRecord, text: str) -> str:
    """Keep the end of a shared alarm from saying that all its devices are back."""
    is_summary = bool(entry.device or entry.site) and not (version.device or version.site)
    if is_summary and entry.kind in (RuleKind.NO_DATA, RuleKind.PROBLEM):
        return f"Alarm {entry.alarm} has ended, but this may still apply: {version.subject}"
    if is_group_alarm(entry.device, entry.site, entry.reading):
        return f"{text}; a device that is still silent will get its own alarm"
    return text


def build_fields(entry: AlarmRecord, details: Mapping[str, str]) -> dict[str, str]:
    """Return the fields of an alarm's messages, except for the event and the text."""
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
        "unit": get_reading_setting(details, entry.stream or "", entry.reading, "unit"),
        "since": entry.since.isoformat(),
        "until": entry.until and entry.until.isoformat(),
    }
    return {name: "" if value is None else str(value) for name, value in values.items()}
