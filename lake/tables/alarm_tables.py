"""The columns of the tables that the alarm service writes.

They are declared in the lake, so that every snapshot shows a column that a stored table lacks as nulls (see
`schema.add_builtin_columns`).
"""

from lake.transaction_log.records import Column


def _merged(column_type: str, *names: str, rule: str = "last(changed_at)") -> list[Column]:
    """Define columns of partial rows. By default the latest value wins."""
    return [Column(name, column_type, rule) for name in names]


_ALARMS = (
    *_merged("long", "alarm", rule="key"),
    *_merged("timestamp", "changed_at", rule="max"),
    *_merged("string", "state", "rule", "kind", "severity", "device", "site", "reading", "text", "subject", "reason"),
    *_merged("timestamp", "since", "until", "condition_since", "condition_until"),
    *_merged("double", "value", "bound"),
    *_merged("string", "stream", "told", "not_told"),
    *_merged("boolean", "late", "confirmation_told"),
    # The columns that users write:
    *_merged("string", "confirmed_by", "closed_by", "note"),
    *_merged("timestamp", "confirmed", "closed", "muted_until"),
    *_merged("string", "muted_by", "unmuted_by", "noted_by"),
)

_MESSAGES = (
    *_merged("string", "message", "receiver", "destination", rule="key"),
    *_merged("timestamp", "changed_at", rule="max"),
    *_merged("timestamp", "made_at", rule="min"),
    *_merged("timestamp", "sent_at", rule="max"),
    *_merged("timestamp", "failed_at", rule="min"),
    # The fields of a notification:
    *_merged("string", "alarm", "event", "device", "site", "reading", "since", "severity", "text", "number", "name"),
    *_merged("string", "value", "bound", "unit", "until"),
    # The state of its delivery:
    *_merged("string", "answer", "failure", "silent_devices"),
    *_merged("long", "position", rule="min"),
    *_merged("boolean", "late"),
    *_merged("long", "unconfirmed", rule="max"),
    *_merged("timestamp", "unconfirmed_at", rule="max"),
    *_merged("string", "sent_by"),
)

_CALLS = (
    *_merged("long", "call", rule="key"),
    *_merged("timestamp", "changed_at", rule="max"),
    *_merged("long", "alarm"),
    *_merged("string", "rule", "receiver", "event", "device", "function", "arguments", "outcome", "detail"),
    *_merged("long", "status", "attempts"),
    *_merged("string", "trace", "alarm_device", "reading"),
    *_merged("timestamp", "measured_at", "made_at", "expires_at", "finished_at"),
    *_merged("string", "run"),
    *_merged("boolean", "restarted", "repeating"),
    *_merged("long", "repeats"),
    *_merged("boolean", "held", "owed", "outdated"),
)

_SENT_ROWS = (
    *(Column(name, "string") for name in ("id", "receiver", "answer", "destination")),
    Column("destinations", "long"),
    Column("row_time_us", "long"),
    # No column is named `device`, or an erasure would remove the records before their deletions are sent.
    *(Column(name, "string") for name in ("table_name", "row_key", "row_device", "row_fields")),
)

ALARM_TABLES: dict[str, tuple[Column, ...]] = {
    "edgewater_alarms": _ALARMS,
    "edgewater_messages": _MESSAGES,
    "edgewater_calls": _CALLS,
    "edgewater_sent": _SENT_ROWS,
}
