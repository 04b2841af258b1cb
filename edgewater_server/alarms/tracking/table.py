"""List, acknowledge, mute, annotate and close alarms in the table `edgewater_alarms`, which has a row per alarm.

Writers append partial rows, which are merged on read. The service and users set different columns, so acknowledging an
alarm never conflicts with ending it.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import pyarrow as pa

from edgewater.errors import RejectError
from lake.commits import Commits
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.alarm_tables import ALARM_TABLES
from lake.tables.schema import arrow_schema
from lake.user_transactions.commit import publish_all

from .mutes import Mutes

ALARMS = "edgewater_alarms"
MESSAGES = "edgewater_messages"
CALLS = "edgewater_calls"
SCHEMA = arrow_schema(ALARM_TABLES[ALARMS])
LISTED_MAX = 1000
MOVED = "moved"
"""The `answer` of a message that was handed to other destinations after an edit of the settings."""
_MUTE_YEARS_MAX = 1000
_START_TIME = re.compile(r" since \d\d \S+ \d\d:\d\d\b")
"""Matches what `format_alarm_time()` writes into the text of an alarm."""

_Deliveries = dict[tuple[str, str], dict[str, Any]]
"""The latest message or call of one alarm, by receiver and destination."""


def list_alarms(snapshot: InternalSnapshot, since: datetime, device: str | None = None) -> list[dict[str, Any]]:
    """Return the open alarms, then those that changed after `since`, up to LISTED_MAX in total.

    With a `device`, only its alarms are returned. The `told` value of each lists its receivers, with the delivery
    state of those that have not been notified. Its `text` does not repeat the time in `since`. Its `muted_until` is
    that of the mute that applies to it, which may have been set on another alarm.
    """
    if ALARMS not in snapshot.tables:
        return []

    sql = f"""FROM {ALARMS} WHERE (state = 'raised' OR changed_at > $1) AND ($2::VARCHAR IS NULL OR device = $2)
        ORDER BY state != 'raised', state = 'raised' AND severity != 'critical', alarm DESC LIMIT {LISTED_MAX}"""
    mutes = read_mutes(snapshot, datetime.now(UTC))
    alarms = {str(row["alarm"]): mutes.apply(row) for row in snapshot.query(sql, [since, device]).dicts()}
    deliveries = _read_deliveries(snapshot, alarms.keys())

    for number, row in alarms.items():
        if row["state"] == "raised" and row["closed_by"]:  # The service has not ended it yet, or is not running.
            row.update(state="ended", until=row["closed"], reason=f"closed by {row['closed_by']}")
        row["text"] = remove_start_time(row["text"] or "")
        row["told"] = _describe_deliveries(deliveries[number]) or ", ".join((row["told"] or "").splitlines())
    return [*alarms.values()]


def read_mutes(snapshot: InternalSnapshot, now: datetime) -> Mutes:
    """Return the mutes that last beyond `now`. The table of alarms must exist."""
    return Mutes(snapshot.query(f"FROM {ALARMS} WHERE muted_until > ?", [now]).dicts(), now)


def _read_deliveries(snapshot: InternalSnapshot, alarms: Collection[str]) -> defaultdict[str, _Deliveries]:
    """Return the deliveries of the alarms with these numbers."""
    deliveries = defaultdict[str, _Deliveries](dict)
    if MESSAGES in snapshot.tables:
        sql = f"FROM {MESSAGES} WHERE number IN ? AND answer IS DISTINCT FROM ? ORDER BY made_at"
        for message in snapshot.query(sql, [["", *alarms], MOVED]).dicts():
            latest = deliveries[message["number"]]
            key = (message["receiver"], message["destination"] or "")
            # A message that is failing stays visible while later ones wait behind it.
            if key not in latest or latest[key]["answer"] or not latest[key]["failure"]:
                latest[key] = message

    if CALLS in snapshot.tables:
        sql = f"FROM {CALLS} WHERE alarm::VARCHAR IN ? ORDER BY call"
        for call in snapshot.query(sql, [["", *alarms]]).dicts():
            latest = deliveries[str(call["alarm"])]
            key = (call["receiver"], "")
            if key not in latest or call["outcome"] != "skipped":  # An end that was not needed hides no failed start.
                latest[key] = {"answer": "sent" if call["outcome"] == "done" else call["outcome"], "failure": None}
    return deliveries


def get_state_name(alarm: Mapping[str, Any]) -> str:
    """Return the name by which people know the state of a row: open, acknowledged, ended or retracted."""
    if alarm["state"] == "raised":
        return "acknowledged" if alarm["confirmed_by"] else "open"
    return "ended" if alarm["state"] == "ended" else "retracted"


def remove_start_time(text: str) -> str:
    """Return an alarm's text for a listing. That has a column for the start, which may be in another time zone."""
    return _START_TIME.sub("", text)


class OpenAlarms(NamedTuple):
    """The number of a device's open alarms, and the rule and severity of its most urgent one.

    `muted_until` is the time until which all of them are muted, or None if one is not muted.
    """

    total: int
    rule: str
    is_critical: bool
    muted_until: datetime | None


def list_open_alarms_by_device(snapshot: InternalSnapshot) -> dict[str, OpenAlarms]:
    """Summarize each device's open alarms, acknowledged or not."""
    if ALARMS not in snapshot.tables:
        return {}

    now = datetime.now(UTC)
    sql = f"""SELECT rule, device, site, reading, severity, muted_until,
            state = 'raised' AND closed_by IS NULL AS is_open
        FROM {ALARMS} WHERE device != '' AND (is_open OR muted_until > ?)
        ORDER BY severity != 'critical', alarm DESC"""  # noqa: S608 - constants
    rows = snapshot.query(sql, [now]).dicts()
    mutes = Mutes(rows, now)
    by_device = defaultdict[str, list[dict[str, Any]]](list)
    for row in rows:
        if row["is_open"]:
            by_device[row["device"]].append(row)
    return {device: _summarize_open_alarms(alarms, mutes) for device, alarms in by_device.items()}


def _summarize_open_alarms(alarms: Sequence[Mapping[str, Any]], mutes: Mutes) -> OpenAlarms:
    """`alarms` has the most urgent one first."""
    mute_ends = [mute["muted_until"] for alarm in alarms if (mute := mutes.find_latest(alarm))]
    muted_until = min(mute_ends) if len(mute_ends) == len(alarms) else None
    return OpenAlarms(len(alarms), alarms[0]["rule"] or "", alarms[0]["severity"] == "critical", muted_until)


def _describe_deliveries(latest: _Deliveries) -> str:
    """Describe the latest message to each receiver and destination, such as `log, shift (b@plant.example: waits)`."""
    states = defaultdict[str, dict[str, str]](dict)
    for (receiver, label), message in sorted(latest.items()):
        failure = message["failure"]
        states[receiver][label] = message["answer"] or (f"failing: {failure}" if failure else "waits")

    parts = []
    for receiver, by_label in states.items():
        unsent = []
        for label, state in by_label.items():
            if state != "sent":
                unsent.append(f"{label}: {state}" if len(by_label) > 1 else state)
        parts.append(f"{receiver} ({'; '.join(unsent)})" if unsent else receiver)
    return ", ".join(parts)


def acknowledge_alarm(lake: Commits, number: int, who: str, note: str = "", now: datetime | None = None) -> None:
    """Record that `who` has acknowledged an alarm. Raise RejectError if the alarm does not exist."""
    now = now or datetime.now(UTC)
    _update_alarms(lake, [_read_alarm(lake, number)], now, confirmed_by=who, confirmed=now, **_sign_note(note, who))


def mute_alarm(lake: Commits, number: int, who: str, seconds: float, now: datetime | None = None) -> None:
    """Hold back mail and chat notifications for an alarm's rule and device for `seconds`.

    This replaces their earlier mutes, and 0 seconds ends those. Raise RejectError if the alarm does not exist, or if
    the time is longer than _MUTE_YEARS_MAX.
    """
    if seconds > _MUTE_YEARS_MAX * 365 * 86_400:
        raise RejectError(f"a mute lasts at most {_MUTE_YEARS_MAX:,} years; choose a shorter time")

    now = now or datetime.now(UTC)
    alarm = _read_alarm(lake, number)
    mutes = read_mutes(lake.snapshot(), now)
    rows = [alarm, *(row for row in mutes.list_rows(alarm) if row["alarm"] != number)]

    if seconds > 0:
        until = now + timedelta(seconds=seconds)
        # A merged column cannot become null again, so an empty text stands for nobody.
        _update_alarms(lake, rows, now, muted_until=until, muted_by=who, unmuted_by="")
    elif latest := mutes.find_latest(alarm):
        _update_alarms(lake, rows, now, muted_until=now, muted_by=latest["muted_by"], unmuted_by=who)


def set_note(lake: Commits, number: int, who: str, note: str, seen_note: str | None = None) -> None:
    """Replace the note of an alarm, which may have ended. An empty one removes it.

    Raise RejectError if the alarm does not exist, or if `seen_note` is given and somebody has changed that since.
    """
    alarm = _read_alarm(lake, number)
    stored = alarm["note"] or ""
    if note == stored:
        return
    if seen_note not in (None, stored):
        raise RejectError(f"{alarm['noted_by'] or 'somebody'} has changed the note meanwhile; read it, and save again")
    _update_alarms(lake, [alarm], datetime.now(UTC), note=note, noted_by=who)


def close_alarm(lake: Commits, number: int, who: str, note: str = "", now: datetime | None = None) -> None:
    """Ask the service to end an alarm whose condition still holds. Raise RejectError unless the alarm is open."""
    now = now or datetime.now(UTC)
    alarm = _read_alarm(lake, number)
    if alarm["state"] != "raised" or alarm["closed_by"]:
        raise RejectError(f"alarm {number} is not open any more; `edgewater alarms list` shows those that are")
    _update_alarms(lake, [alarm], now, closed_by=who, closed=now, **_sign_note(note, who))


def _sign_note(note: str, who: str) -> dict[str, str]:
    """Return the columns for the note that accompanies an action. Without one, the earlier note stays."""
    return {"note": note, "noted_by": who} if note else {}


def get_change_time(previous: datetime | None, now: datetime) -> datetime:
    """Return the `changed_at` of a partial row. It must exceed the previous one even if the clock was set back."""
    return now if previous is None else max(now, previous + timedelta.resolution)


def _read_alarm(lake: Commits, number: int) -> dict[str, Any]:
    publish_all(lake)  # A notification is sent as soon as its alarm is committed, which can be before it is visible.
    snapshot = lake.snapshot()
    rows = snapshot.query(f"FROM {ALARMS} WHERE alarm = ?", [number]).dicts() if ALARMS in snapshot.tables else []
    if not rows:
        raise RejectError(f"there is no alarm {number}; `edgewater alarms list` shows the numbers")
    return rows[0]


def _update_alarms(lake: Commits, alarms: Iterable[Mapping[str, Any]], now: datetime, **values: Any) -> None:
    rows = [{"alarm": row["alarm"], "changed_at": get_change_time(row["changed_at"], now), **values} for row in alarms]
    lake.write({ALARMS: pa.Table.from_pylist(rows, SCHEMA)})
    publish_all(lake)  # If another process leads, `write` returns before the change is visible.
