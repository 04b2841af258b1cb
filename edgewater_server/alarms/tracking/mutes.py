"""Find the mute that applies to an alarm.

A mute is stored in the row of the alarm on which a user set it, but it belongs to the alarm's key: its rule, device and
reading. It therefore also covers later alarms, and the latest end among the rows of a key wins.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any

from edgewater_server.alarms.evaluation.occurrence import AlarmKey

_Row = Mapping[str, Any]


class Mutes:
    """The mutes that last beyond `now`, among these rows of the table of alarms."""

    def __init__(self, rows: Iterable[_Row], now: datetime) -> None:
        self._rows = defaultdict[AlarmKey, list[_Row]](list)
        for row in rows:
            if row["muted_until"] is not None and row["muted_until"] > now:
                self._rows[_get_key(row)].append(row)

    def list_ends(self) -> dict[AlarmKey, datetime]:
        """Return the time until which each key is muted."""
        return {key: max(row["muted_until"] for row in rows) for key, rows in self._rows.items()}

    def list_rows(self, alarm: _Row) -> list[_Row]:
        """Return the rows that mute the key of `alarm`."""
        return self._rows.get(_get_key(alarm), [])

    def find_latest(self, alarm: _Row) -> _Row | None:
        """Return the row that mutes the key of `alarm` for longest."""
        return max(self.list_rows(alarm), key=lambda row: row["muted_until"], default=None)

    def apply(self, alarm: _Row) -> dict[str, Any]:
        """Return a copy of `alarm` with the mute of its key. An ended alarm before the first muted one gets none."""
        latest = self.find_latest(alarm)
        is_earlier = all(alarm["alarm"] < row["alarm"] for row in self.list_rows(alarm))
        if latest is None or (is_earlier and alarm["state"] != "raised"):
            return dict(alarm)

        return {**alarm, "muted_until": latest["muted_until"], "muted_by": latest["muted_by"], "unmuted_by": None}


def _get_key(row: _Row) -> AlarmKey:
    return AlarmKey.of(row["rule"], row["device"], row["site"], row["reading"])
