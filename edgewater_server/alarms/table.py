"""List, acknowledge and mute alarms in the table `edgewater_alarms`, which has one row per alarm number.

Writers append partial rows, which are merged on read. The service and users set different columns, so acknowledging an
alarm never conflicts with ending it.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pyarrow as pa

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.snapshot import Snapshot
from lake.tables.schema import MERGE_RULE_KEY
from lake.user_transactions.commit import publish_all

__all__ = ["ALARMS", "MESSAGES", "SCHEMA", "TIME", "acknowledge_alarm", "list_alarms", "merged_column", "mute_alarm"]

ALARMS, MESSAGES = "edgewater_alarms", "edgewater_messages"
TIME = pa.timestamp("us", tz="UTC")
LISTED_MAX = 1000


def merged_column(name: str, kind: pa.DataType | None = None, fold: str = "last(changed_at)") -> pa.Field:
    """Define a column of partial rows. By default it is a string column in which the latest value wins."""
    return pa.field(name, pa.string() if kind is None else kind, metadata={MERGE_RULE_KEY: fold.encode()})


SCHEMA = pa.schema(
    [
        merged_column("alarm", pa.int64(), "key"),
        merged_column("changed_at", TIME, "max"),
        *map(
            merged_column,
            ("state", "rule", "kind", "severity", "device", "site", "reading", "text", "subject", "reason"),
        ),
        *(merged_column(name, TIME) for name in ("since", "until")),
        *(merged_column(name, pa.float64()) for name in ("value", "bound")),
        merged_column("told"),
        merged_column("confirmation_told", pa.bool_()),
        # The columns that users write:
        *map(merged_column, ("confirmed_by", "note")),
        *(merged_column(name, TIME) for name in ("confirmed", "muted_until")),
    ]
)


def list_alarms(snapshot: Snapshot, since: datetime) -> list[dict[str, Any]]:
    """Return the open alarms, then those that changed after `since`, up to LISTED_MAX in total.

    The `told` value of each lists its receivers, with the delivery state of those that have not been notified.
    """
    if ALARMS not in snapshot.tables:
        return []
    sql = f"""FROM {ALARMS} WHERE state = 'raised' OR changed_at > ?
        ORDER BY state != 'raised', state = 'raised' AND severity != 'critical', alarm DESC LIMIT {LISTED_MAX}"""
    alarms = {str(row["alarm"]): row for row in snapshot.query(sql, [since]).dicts()}
    answers = {}
    if MESSAGES in snapshot.tables and "number" in {field.name for field in snapshot.columns(MESSAGES)}:
        sql = f"SELECT number, receiver, answer FROM {MESSAGES} WHERE number IN ? ORDER BY made_at"  # noqa: S608
        rows = snapshot.query(sql, [["", *alarms]]).dicts()
        answers = {(row["number"], row["receiver"]): row["answer"] or "waits" for row in rows}
    for number, row in alarms.items():
        outcomes = [(name, answers.get((number, name), "sent")) for name in row["told"].splitlines()]
        row["told"] = ", ".join(name if answer == "sent" else f"{name} ({answer})" for name, answer in outcomes)
    return [*alarms.values()]


def acknowledge_alarm(lake: Commits, number: int, who: str, note: str = "") -> None:
    """Record that `who` has acknowledged an alarm. Raise RejectError if the alarm does not exist."""
    _update_alarm(lake, number, confirmed_by=who, confirmed=datetime.now(UTC), note=note or None)


def mute_alarm(lake: Commits, number: int, seconds: float) -> None:
    """Hold back mail and chat notifications for an alarm's rule and device for `seconds`.

    Raise RejectError if the alarm does not exist.
    """
    _update_alarm(lake, number, muted_until=datetime.now(UTC) + timedelta(seconds=min(seconds, 1e9)))


def _update_alarm(lake: Commits, number: int, **values: Any) -> None:
    publish_all(lake)  # A notification is sent as soon as its alarm is committed, which can be before it is visible.
    snapshot = lake.snapshot()
    if ALARMS not in snapshot.tables or not len(snapshot.query(f"FROM {ALARMS} WHERE alarm = ?", [number])):
        raise RejectError(f"there is no alarm {number}; `edgewater alarms list` shows the numbers")
    lake.write({ALARMS: pa.Table.from_pylist([{"alarm": number, "changed_at": datetime.now(UTC), **values}], SCHEMA)})
