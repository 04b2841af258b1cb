"""Read the rows of the table `edgewater_messages` that the outbox needs."""

from collections.abc import Mapping
from typing import Any

from edgewater_server.alarms.definition.message_fields import FIELDS
from edgewater_server.alarms.receivers.destinations import Destination
from edgewater_server.alarms.receivers.notification import SENT, Notification
from edgewater_server.alarms.tracking.table import ALARMS, MESSAGES
from lake.snapshots.internal_snapshot import InternalSnapshot

_WAITING = "(sent_at IS NULL OR answer = '')"
"""A message that was moved away and back has `sent_at`, because a merged column cannot become null again."""


def query_relevant_messages(snapshot: InternalSnapshot) -> list[dict[str, Any]]:
    """Return the waiting messages, and all messages of the alarms that are open or have one waiting."""
    if MESSAGES not in snapshot.tables:
        return []

    condition, is_open = "is_waiting", "false"
    if ALARMS in snapshot.tables:
        is_open = f"number IN (SELECT alarm::VARCHAR FROM {ALARMS} WHERE state = 'raised')"  # noqa: S608 - constants
        condition += " OR is_open OR number IN (SELECT number FROM messages WHERE is_waiting)"
    sql = f"""WITH messages AS (SELECT *, {_WAITING} AS is_waiting, {is_open} AS is_open FROM {MESSAGES})
        FROM messages WHERE {condition} ORDER BY made_at"""  # noqa: S608 - constants
    return snapshot.query(sql).dicts()


def query_last_ends(snapshot: InternalSnapshot, receivers: list[str]) -> list[dict[str, Any]]:
    """Return the last end that each destination of `receivers` was sent for each alarm key, the newest first."""
    if not receivers or MESSAGES not in snapshot.tables:
        return []

    sql = f"""SELECT DISTINCT ON (receiver, destination, alarm, device, site, reading) * FROM {MESSAGES}
        WHERE receiver IN ? AND answer = ? AND event IN ('ended', 'taken back')
        ORDER BY made_at DESC, changed_at DESC"""  # noqa: S608 - a constant
    return snapshot.query(sql, [receivers, SENT.answer]).dicts()


def decode_message(row: Mapping[str, Any]) -> Notification:
    fields = {name: row.get(name) or "" for name in FIELDS}
    return Notification(row["message"], get_destination(row), row["made_at"], fields, position=get_position(row))


def get_position(row: Mapping[str, Any]) -> int:
    return row.get("position") or 0


def get_destination(row: Mapping[str, Any]) -> Destination:
    return Destination(row["receiver"], row.get("destination") or "")
