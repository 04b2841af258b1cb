"""The alarms that there are, numbered: what is found is held against them, and each difference is an event.

Whoever was told that one began is told that it is over, or that it is taken back, since late rows have shown that it
never was. One that is over before it is known is one event.

**Delivery**: the caller stores `changes` with the messages of `events`. **Bounds**: open alarms, and those of the last
REMEMBERED.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

import msgspec
import pyarrow as pa

from lake.snapshot import Snapshot

from .config import Rules
from .config_types import Known, shown
from .occurrence import Current, Whose, time_text
from .table import ALARMS, MESSAGES, SCHEMA
from .threshold_rules import Judged

__all__ = ["Book", "Entry"]

REMEMBERED = timedelta(days=30)
_NEWS = timedelta(days=1)
"""What was over for longer when it became known is in the table only."""


class Entry(msgspec.Struct, kw_only=True, eq=False):
    """Edgewater's columns of one alarm. `subject` is what later messages call it, `told` has a receiver a line."""

    alarm: int
    state: str = "raised"
    rule: str
    kind: str
    severity: str
    device: str
    site: str
    reading: str
    text: str
    subject: str
    since: datetime
    told: str
    until: datetime | None = None
    value: float | None = None
    bound: float | None = None
    reason: str | None = None
    confirmation_told: bool = False

    @property
    def whose(self) -> Whose:
        """As `Current.whose`."""
        return self.rule, self.device, "" if self.device else self.site, self.reading


class Book:
    """Of one lake, in which alarms were first judged at `began`. `use` it first."""

    def __init__(self, snapshot: Snapshot, began: datetime, now: datetime) -> None:
        self.open: dict[Whose, Entry] = {}
        self.muted: dict[Whose, datetime] = {}
        self.events: list[tuple[Entry, str, str]] = []
        """The alarm, what happened, and that in words."""
        self._began = began
        self._of_series = defaultdict[tuple[str, str], list[Entry]](list)
        self._changed: set[Entry] = set()
        self._number = 0
        if ALARMS in snapshot.tables:
            sql = f"""FROM {ALARMS} QUALIFY state = 'raised' OR changed_at > ? OR alarm = max(alarm) OVER ()
                ORDER BY alarm"""
            for row in snapshot.query(sql, [now - REMEMBERED]).dicts():
                self._add(msgspec.convert(row, Entry))
        elif MESSAGES in snapshot.tables:
            self._changed = {self._add(entry) for entry in _of_messages(snapshot)}

    def _add(self, entry: Entry) -> Entry:
        self._number = entry.alarm
        if entry.state == "raised":
            self.open[entry.whose] = entry
        if entry.kind == "limit":
            self._of_series[entry.device, entry.reading].append(entry)
        return entry

    def use(self, rules: Rules, known: Known, now: datetime) -> None:
        """These rules and this register from now on: alarms that they do not have end."""
        self._rules, self._known = rules, known
        for entry in [one for one in self.open.values() if one.kind != "own"]:
            rule = rules.alarms.get(entry.rule)
            same = rule is not None and rule.kind == entry.kind and rule.reading in ("", entry.reading)
            if rule is None or not same or (entry.device and not rule.watches(entry.device, known(entry.device))):
                self._end(entry, now, "it is not watched any more")

    def lasting(self, kind: str) -> list[Current]:
        """The open ones of a kind of rule."""
        return [
            Current(self._rules.alarms[rule], device, reading, entry.since, site=site)
            for (rule, device, site, reading), entry in self.open.items()
            if entry.kind == kind
        ]

    def judged(self, judged: Judged, now: datetime) -> None:
        """Take what a series' values say. An alarm whose beginning or end has moved stays the same."""
        known, rules = self._of_series[judged.device, judged.reading], {rule.name for rule in judged.rules}
        known[:] = [one for one in known if one.state != "taken back" and now - (one.until or now) < REMEMBERED]
        left = defaultdict[str, list[Entry]](list)
        for one in sorted(known, key=lambda one: one.since):
            if one.rule in rules and (one.until is None or (judged.start is not None and one.since >= judged.start)):
                left[one.rule].append(one)
        new = []
        for found in judged.found:
            entry = next((one for one in left[found.alarm.name] if _is_same(one, found)), None)
            if entry is None:
                new.append(found)
                continue
            left[entry.rule].remove(entry)
            if (entry.since, entry.until) != (found.since, found.until):
                self._changed.add(entry)
                entry.since, entry.until = found.since, found.until
                if entry.state == "raised" and found.until is not None:
                    self._end(entry, found.until)
        for entry in (one for entries in left.values() for one in entries):
            entry.reason = "readings that came late"
            self._close(entry, "taken back", f"Taken back, by {entry.reason}: {entry.text}")
        for found in new:
            self._new(found, now)

    def present(self, kind: str, current: Iterable[Current], now: datetime) -> None:
        """These are all that there are of a kind, and those that have just ended."""
        left = {whose: entry for whose, entry in self.open.items() if entry.kind == kind}
        for found in sorted(current, key=lambda one: one.until is None):
            entry = left.pop(found.whose, None)
            if entry is None and found.until is None:
                self._new(found, now)
            elif entry is not None and found.until is not None:
                self._end(entry, found.until)
        for entry in left.values():
            self._end(entry, now, "it is not expected any more" if kind == "silence" else None)

    def _new(self, found: Current, now: datetime) -> None:
        if now - (found.until or now) >= REMEMBERED:
            return  # it may be in the table already
        rule, known = found.alarm, self._known(found.device)
        text, subject = found.words(known, self._rules.zone)
        is_news = found.until is None or found.until >= max(self._began, now - _NEWS)
        entry = Entry(
            alarm=self._number + 1,
            state="ended" if found.until else "raised",
            rule=rule.name,
            kind=rule.kind,
            severity=rule.severity,
            device=found.device,
            site=found.site or known.get("site", ""),
            reading=found.reading,
            text=text,
            subject=subject,
            since=found.since,
            value=found.value,
            bound=found.bound,
            told="\n".join(rule.to) if is_news else "",
        )
        self._changed.add(self._add(entry))
        if found.until is None:
            self.events.append((entry, "raised", text))
        else:
            self._end(entry, found.until)

    def _end(self, entry: Entry, until: datetime, reason: str | None = None) -> None:
        entry.until, entry.reason = until, reason
        lasted = " to ".join(time_text(at, self._rules.zone) for at in (entry.since, until))
        self._close(entry, "ended", f"Over: {entry.subject}, {lasted}" + (f" ({reason})" if reason else ""))

    def _close(self, entry: Entry, state: str, text: str) -> None:
        if self.open.get(entry.whose) is entry:
            del self.open[entry.whose]
        entry.state = state
        self._changed.add(entry)
        self.events.append((entry, state, text))

    def hear_people(self, snapshot: Snapshot, now: datetime) -> None:
        """Take what was confirmed and muted."""
        sql = f"FROM {ALARMS} WHERE muted_until > ? OR (state = 'raised' AND confirmed IS NOT NULL)"
        self.muted = {}
        for row in snapshot.query(sql, [now]).dicts():
            whose = msgspec.convert(row, Entry).whose
            if row["muted_until"] is not None:
                self.muted[whose] = row["muted_until"]
            entry = self.open.get(whose)
            if row["confirmed"] and entry is not None and entry.alarm == row["alarm"] and not entry.confirmation_told:
                entry.confirmation_told = True
                self._changed.add(entry)
                self.events.append((entry, "confirmed", f"Confirmed by {shown(row['confirmed_by'])}: {entry.subject}"))

    def changes(self, now: datetime) -> dict[str, pa.Table]:
        """What is to be stored since this was asked."""
        rows = [{**msgspec.structs.asdict(entry), "changed_at": now} for entry in self._changed]
        self._changed = set()
        return {ALARMS: pa.Table.from_pylist(rows, SCHEMA)} if rows else {}


def _is_same(entry: Entry, found: Current) -> bool:
    """Whether their times overlap; one that has ended does not open again."""
    if found.until is None:
        return entry.until is None
    return entry.since <= found.until and found.since <= (entry.until or found.since)


def _of_messages(snapshot: Snapshot) -> Iterator[Entry]:
    """The open alarms of commit 2a3e8d6, which stores their messages alone."""
    sql = f"""SELECT alarm AS rule, device, site, reading, since::TIMESTAMPTZ AS since, min(severity) AS severity,
        min(text) AS text, min(text) AS subject, string_agg(receiver, chr(10)) AS told FROM (FROM {MESSAGES}
            QUALIFY made_at = max(made_at) OVER (PARTITION BY split_part(message, '-', 1), receiver))
        WHERE event = 'raised' GROUP BY ALL ORDER BY since"""  # noqa: S608 - a constant
    for number, row in enumerate(snapshot.query(sql).dicts(), start=1):
        yield Entry(alarm=number, kind="limit" if row["reading"] else "silence", **row)
