"""Query the current values and the alarms of devices, which panels and the overview show and rank them by."""

from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from itertools import product
from typing import Any

from edgewater.protocol.streams import READINGS
from edgewater_server.alarms.tracking.mutes import Mutes
from edgewater_server.alarms.tracking.table import ALARMS
from edgewater_server.console.access.alarms import restrict_alarms
from edgewater_server.console.device_data.device_history import finite_or_none
from edgewater_server.console.network_sql import MEMORY_BYTES
from lake.derived.hours import HOURS_INPUTS, select_hours
from lake.query.caches.result_cache import query_if_changed
from lake.query.engine import QueryLimits
from lake.query.result import Result
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.views.latest_rows import LatestRow, read_latest_rows
from lake.views.period_cache import NeededRows, query_if_period_changed

from .fleet import Fleet
from .urgency import Candidate, Urgency, compare_with_limits, measure_excess

LIMITS = QueryLimits(20.0, MEMORY_BYTES)
_EXPIRED_ROW = LatestRow(value=None, ts=None, received_at=None, unset_clock=None, epoch=None, seq=None, row=None)

_Reading = tuple[str, str]
"""A device and the name of one of its readings."""


def query_open_alarms(snapshot: InternalSnapshot, visible: frozenset[str] | None) -> list[dict[str, Any]]:
    """Return the open alarms that the viewer may see, the critical ones first."""
    if ALARMS not in snapshot.tables:
        return []

    # The alarm service commits each change, so the table has no uncommitted rows.
    sql = f"""FROM {ALARMS} WHERE state = 'raised' OR muted_until IS NOT NULL
        ORDER BY severity IS DISTINCT FROM 'critical', alarm DESC"""
    rows = query_if_changed(sql, snapshot.files(ALARMS), lambda: snapshot.query_with([], sql, [ALARMS], LIMITS).arrow())
    stored = Result(rows).dicts()
    mutes = Mutes(stored, datetime.now(UTC))
    alarms = [mutes.apply(row) for row in stored if row["state"] == "raised" and not row.get("closed_by")]
    return alarms if visible is None else list(restrict_alarms(snapshot, alarms, visible))


def _get_reading_name(alarm: dict[str, Any]) -> str:
    """Return the reading that an alarm is about. A stream's column is not the reading of the same name."""
    return "" if alarm.get("stream") else alarm["reading"] or ""


def is_alarm_about(alarm: dict[str, Any], name: str, stream: str = "") -> bool:
    """Return True if the alarm is about the reading `name`, or about that column of `stream`."""
    return (alarm.get("stream") or "", alarm["reading"]) == (stream, name)


def describe_closest_alarm(alarms: Sequence[dict[str, Any]], name: str, stream: str = "") -> dict[str, Any]:
    """Return a value's own alarm, or else its device's first, with `is_other` if that is about another reading."""
    closest = min(alarms, key=lambda alarm: not is_alarm_about(alarm, name, stream))
    is_other = bool(closest["reading"]) and not is_alarm_about(closest, name, stream)
    return {"rule": closest["rule"], "severity": closest["severity"], "is_other": is_other}


def _describe_value(row: LatestRow) -> dict[str, Any]:
    return {"value": finite_or_none(row.value), "at": row.seen_at_s}


class CurrentValues:
    """The latest values of the readings that have been fetched, with their limits and alarms."""

    def __init__(self, snapshot: InternalSnapshot, fleet: Fleet) -> None:
        self._snapshot = snapshot
        self._fleet = fleet
        self._latest: dict[_Reading, LatestRow] = {}
        self._numbers: dict[_Reading, LatestRow] = {}
        self._expired: set[_Reading] = set()
        self._open_alarms: dict[str, list[dict[str, Any]]] = {}
        self._earlier_alarms: set[_Reading] = set()

    def fetch(self, devices: Collection[str], names: Collection[str]) -> None:
        """Query the readings `names` of `devices`, and the open alarms."""
        if not devices or not names:
            return

        self._latest, self._numbers = read_latest_rows(self._snapshot, devices, names, LIMITS)
        for alarm in query_open_alarms(self._snapshot, self._fleet.visible):
            self._open_alarms.setdefault(alarm["device"], []).append(alarm)

    def fetch_expired(self, devices: Collection[str], names: Collection[str], start_s: int) -> None:
        """After `fetch()`, query which readings had numbers since `start_s` of which only aggregates are left."""
        cutoff_s = self._snapshot.progress.read_retention(READINGS).cutoff / 1e6
        if start_s >= cutoff_s:
            return
        missing = set(product(devices, names)) - self._numbers.keys()
        if not missing:
            return

        missing_devices = sorted({device for device, _ in missing})

        def query() -> set[_Reading]:
            sql = f"""SELECT DISTINCT device, name FROM ({select_hours(self._snapshot)})
                WHERE device IN ? AND name IN ? AND hour > ? AND hour < ? AND "count" > 0"""  # noqa: S608 - the view's SQL
            times = [datetime.fromtimestamp(at_s, UTC) for at_s in (start_s - 3600, cutoff_s)]
            rows = self._snapshot.query_with([], sql, HOURS_INPUTS, LIMITS, [missing_devices, sorted(names), *times])
            return {(row["device"], row["name"]) for row in rows.dicts()}

        # A range that moves with the clock has the same hours for a while.
        needed = NeededRows(HOURS_INPUTS, tuple(missing_devices), start_s // 3600 * 3600, cutoff_s)
        self._expired = missing & query_if_period_changed(self._snapshot, ("expired", frozenset(names)), needed, query)

    def fetch_earlier_alarms(self, start_s: int, end_s: int) -> None:
        """Query which readings had an alarm in a time range."""
        if ALARMS not in self._snapshot.tables:
            return
        sql = f"""SELECT DISTINCT device, reading, stream FROM {ALARMS}
            WHERE state = 'ended' AND until >= ? AND since < ?"""  # noqa: S608 - constants
        times = [datetime.fromtimestamp(at, UTC) for at in (start_s, end_s)]
        rows = self._snapshot.query_with([], sql, [ALARMS], LIMITS, times).dicts()
        self._earlier_alarms = {(row["device"], _get_reading_name(row)) for row in rows}

    def list_values(self, devices: Sequence[str], name: str, named: Collection[str] = ()) -> list[Candidate]:
        """Return a candidate for each device that has the reading. A retired device must be among those `named`."""
        return [
            self._rank(device, name, self._latest[device, name].number)
            for device in devices
            if (device, name) in self._latest and (device in named or not self._fleet.is_retired(device))
        ]

    def list_totals(self, devices: Sequence[str], name: str, named: Collection[str], start_s: int) -> list[Candidate]:
        """Return those of `list_values()`, and the meters that have stopped but still counted since `start_s`."""
        counted = {device for device in devices if self._has_value_since((device, name), start_s)}
        candidates = self.list_values(devices, name, {*named, *counted})

        unlisted = self._expired - {(item.device, name) for item in candidates}
        return candidates + [Candidate(device, name) for device in devices if (device, name) in unlisted]

    def list_lines(self, readings: Sequence[_Reading], start_s: int) -> list[Candidate]:
        """Return a candidate for each of `readings` that has had a number since `start_s`.

        A counter or a state may have any value from any time, since it still holds or is shown as unknown.
        """
        candidates = []
        for reading in readings:
            has_kind = self._fleet.get_kind(*reading) is not None
            row = self._latest.get(reading) if has_kind else self._numbers.get(reading)
            if row is None:
                if reading in self._expired:
                    candidates.append(Candidate(*reading))
                continue
            is_expected = has_kind and not self._fleet.is_retired(reading[0])
            if (row.at_s or 0) < start_s and not is_expected:
                continue
            # The last value of a retired device is no reason for attention.
            number = None if self._fleet.is_retired(reading[0]) else row.number
            candidate = self._rank(*reading, number)
            if reading in self._earlier_alarms:
                candidate = candidate._replace(urgency=min(candidate.urgency, Urgency.EARLIER_ALARM))
            candidates.append(candidate)
        return candidates

    def _rank(self, device: str, name: str, number: float | None) -> Candidate:
        excess = measure_excess(number, *self._fleet.get_limits(device, name))
        alarms = self._open_alarms.get(device, ())
        if any(is_alarm_about(alarm, name) for alarm in alarms):
            urgency = Urgency.ALARM
        elif excess:
            urgency = Urgency.OUT_OF_LIMITS
        elif alarms:
            urgency = Urgency.OTHER_ALARM
        elif self._latest[device, name].number is None and (device, name) in self._numbers:
            urgency = Urgency.TEXT
        else:
            urgency = Urgency.NONE
        return Candidate(device, name, urgency, excess)

    def _has_value_since(self, reading: _Reading, start_s: int) -> bool:
        return reading in self._latest and (self._latest[reading].at_s or 0) >= start_s

    def has_reading(self, name: str) -> bool:
        """Return True if any device has a value of this fetched reading."""
        return any(fetched == name for _, fetched in (*self._latest, *self._expired))

    def get_latest(self, reading: _Reading) -> dict[str, Any] | None:
        """Return the latest `value` of a reading and its time `at`, or None if it has no rows."""
        row = self._latest.get(reading)
        return None if row is None else _describe_value(row)

    def get_value(self, candidate: Candidate) -> float | None:
        """Return the current value if it is a finite number."""
        value: float | None = finite_or_none(self._latest[candidate.device, candidate.name].number)
        return value

    def describe(self, candidate: Candidate) -> dict[str, Any]:
        """Return a current value with its unit and limits, and the closest open `alarm` of its device."""
        device, name = candidate.device, candidate.name
        row = self._latest.get((device, name), _EXPIRED_ROW)
        reading = self._fleet.describe_reading(device, name)
        description = {
            **reading,
            **_describe_value(row),
            "state": compare_with_limits(row.number, reading["low"], reading["high"]),
        }
        if alarms := self._open_alarms.get(device):
            description["alarm"] = describe_closest_alarm(alarms, name)
        return description
