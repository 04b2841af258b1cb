"""Remove from an alarm what may be about other customers, for limited viewers and for receivers with a selector."""

from collections.abc import Mapping
from typing import Any

from edgewater.protocol.names import label_device
from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.silence.silent_buses import is_bus_alarm

SOMEBODY = "an operator"
_STATE_COLUMNS = ("alarm", "state", "rule", "kind", "severity", "device")
_TIME_COLUMNS = ("changed_at", "since", "until", "confirmed", "closed", "muted_until")
_DETAIL_COLUMNS = ("text", "subject", "reading", "stream", "value", "bound")


def redact_alarm(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a row of the table of alarms as the owner of its device or site may see it."""
    alarm = dict.fromkeys(row) | {column: row.get(column) for column in (*_STATE_COLUMNS, *_TIME_COLUMNS)}
    alarm["told"] = ""
    alarm["site"] = "" if row["device"] else row["site"]  # A device may have had another customer's site then.
    alarm["reason"] = f"closed by {SOMEBODY}" if row.get("closed_by") else row.get("reason")
    for column in ("confirmed_by", "closed_by", "muted_by", "unmuted_by"):
        alarm[column] = SOMEBODY if row.get(column) else None

    if row["kind"] not in (RuleKind.THRESHOLD, RuleKind.NO_DATA):
        # A query can return anything, and a problem names all the devices on which it began together.
        text = f"{label_device(row['device'] or '')}: {row['rule']}"
    elif is_bus_alarm(row["device"], row["reading"] or ""):
        text = f"{label_device(row['device'] or '')}: devices behind it are silent"
    else:
        return alarm | {column: row.get(column) for column in _DETAIL_COLUMNS}
    return alarm | {"text": text, "subject": text, "reading": ""}
