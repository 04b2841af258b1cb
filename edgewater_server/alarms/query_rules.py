"""Alarms that are a query: `sql`, and what `rises`, `falls` and `table` become. A row says that it is so now.

They are asked while the lake has all that came, and not taken back. **Bounds**: TIMEOUT_S a query, and a tenth of the
time for each.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

from edgewater.errors import RejectError
from lake.names.references import is_missing_name_error
from lake.snapshot import Snapshot
from lake.tables.sql_quoting import identifier, literal

from .config_types import Alarm, Known
from .occurrence import Current, Whose

__all__ = ["TIMEOUT_S", "Asked", "answer_of", "change_sql", "table_sql"]

TIMEOUT_S = 10.0


def change_sql(reading: str, by: float, within_s: float, *, rises: bool) -> str:
    """Devices whose reading has risen, or fallen, by more than `by` within the last `within_s`."""
    change = "value - min(value) OVER so_far" if rises else "max(value) OVER so_far - value"
    return f"""SELECT device, arg_max(value, change) AS value FROM (
        SELECT device, value, {change} AS change FROM readings
        WHERE name = {literal(reading)} AND NOT isnan(value) AND ts > now() - to_seconds({within_s})
        WINDOW so_far AS (PARTITION BY device ORDER BY ts)) GROUP BY device HAVING max(change) > {by!r}"""  # noqa: S608


def table_sql(table: str, lasts_s: float) -> str:
    """Devices that have a row of the last `lasts_s` in `table`."""
    return f"SELECT DISTINCT device FROM {identifier(table)} WHERE ts > now() - to_seconds({lasts_s})"  # noqa: S608


def answer_of(snapshot: Snapshot, alarm: Alarm, known: Known, now: datetime) -> list[Current]:
    """Those for which the alarm's query says that it is so. RejectError."""
    rows = snapshot.query(alarm.sql, timeout_s=TIMEOUT_S).arrow()
    if "device" not in rows.column_names:
        raise RejectError("its query has no column device; select one")
    found = []
    for row in rows.to_pylist() if alarm.counts_at(now) else ():
        device, reading = str(row.pop("device")), str(row.pop("reading", None) or alarm.reading)
        try:
            value, bound = (None if (one := row.pop(name, None)) is None else float(one) for name in ("value", "bound"))
        except (TypeError, ValueError):
            raise RejectError("value and bound of its query are no numbers; give them other names") from None
        if alarm.watches(device, known(device)):
            more = {name: "" if one is None else str(one) for name, one in row.items()}
            found.append(Current(alarm, device, reading, now, None, value, bound, more=more))
    return found


class Asked:
    """`lasting` are those that were raised before."""

    def __init__(self, lasting: Iterable[Current], now: datetime) -> None:
        self._true: dict[Whose, tuple[Current, datetime]] = {one.whose: (one, now) for one in lasting}
        """Each with the last time at which it was so."""
        self._due_s: dict[str, float] = {}
        self.problems: dict[str, str] = {}

    def look(self, snapshot: Snapshot, alarms: Iterable[Alarm], known: Known, now: datetime) -> list[Current]:
        """Ask those that are due; all that there are now."""
        for alarm in alarms:
            began_s = time.monotonic()
            if alarm.kind == "asked" and began_s >= self._due_s.get(alarm.name, 0.0):
                try:
                    self._take(alarm, answer_of(snapshot, alarm, known, now), now)
                    self.problems.pop(alarm.name, None)
                except RejectError as error:
                    if is_missing_name_error(snapshot, alarm.sql, error):
                        self.problems.pop(alarm.name, None)
                    else:
                        self.problems[alarm.name] = f"alarm {alarm.name}: {error}"
                self._due_s[alarm.name] = began_s + max(alarm.every_s, 10 * (time.monotonic() - began_s))
        return [one for one, last in self._true.values() if _is_raised(one, last)]

    def _take(self, alarm: Alarm, found: list[Current], now: datetime) -> None:
        for one in found:
            self._true[one.whose] = replace(one, since=self._true.get(one.whose, (one,))[0].since), now
        still = {one.whose for one in found}
        for whose, (one, last) in list(self._true.items()):
            stays_s = alarm.ends_after_s if _is_raised(one, last) else 0.0
            if one.alarm.name == alarm.name and whose not in still and (now - last).total_seconds() >= stays_s:
                del self._true[whose]


def _is_raised(one: Current, last: datetime) -> bool:
    return (last - one.since).total_seconds() >= one.alarm.hold_s
