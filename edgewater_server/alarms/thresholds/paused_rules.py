"""Remember since when a host has left threshold rules alone, so that the next one to run them misses no value.

A rule catches up as if the values of that time had come late: its series are evaluated again.
"""

from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta

import msgspec

from edgewater_server.alarms.definition.config_types import AlarmRule
from edgewater_server.alarms.evaluation.occurrence import Occurrence
from stream_jobs.jobs.state_store import StateEntries

from .values import SeriesKey


class PausedRules:
    """The rules that are paused, and those that have yet to catch up. All times are ordered times."""

    def __init__(self, stored: Mapping[tuple[str, str], StateEntries]) -> None:
        content = stored["limits", "paused"].get("paused")
        self._since: dict[str, datetime] = msgspec.msgpack.decode(content) if content else {}
        self._stored = dict(self._since)
        self.resumed: list[AlarmRule] = []
        """The rules that must catch up."""
        self.alarm_starts: dict[SeriesKey, datetime] = {}
        """The start of their earliest open alarm in each series. The state of its run has been dropped."""

    def set_rules(
        self, rules: Iterable[AlarmRule], paused: Collection[str], holding: Iterable[Occurrence], present: datetime
    ) -> None:
        """Switch to running `rules`, but not `paused`. `holding` are the alarms whose condition has not ended."""
        self.resumed = [rule for rule in rules if rule.name in self._since]
        names = {rule.name for rule in self.resumed}
        self._since = {name: self._since.get(name, present) for name in (*paused, *names)}

        self.alarm_starts = {}
        for alarm in holding:
            if alarm.alarm.name in names:
                key = SeriesKey(alarm.device, alarm.reading, alarm.alarm.stream)
                start = alarm.since + alarm.offset
                self.alarm_starts[key] = min(start, self.alarm_starts.get(key, start))

    def find_start(self, rule: AlarmRule) -> datetime:
        """Return the time from which a resumed rule needs the values, including those that its `for` was counting."""
        return self._since[rule.name] - timedelta(seconds=rule.hold_s)

    def note_caught_up(self) -> None:
        for rule in self.resumed:
            del self._since[rule.name]
        self.resumed = []
        self.alarm_starts = {}

    def take_changes(self) -> StateEntries:
        """Return the entry to store, if it has changed since the last call."""
        if self._since == self._stored:
            return {}
        self._stored = dict(self._since)
        return {"paused": msgspec.msgpack.encode(self._since)}
