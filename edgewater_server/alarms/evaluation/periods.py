"""Turn the periods in which a replayed condition held into alarms, with the rule's `hours`, `for` and `ends_after`."""

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from edgewater_server.alarms.definition.config_types import AlarmRule
from lake.tables.sql_quoting import quote_literal

from .occurrence import Occurrence

_LATEST_S = datetime(9999, 1, 1, tzinfo=UTC).timestamp()
_EARLIEST_S = datetime(2, 1, 1, tzinfo=UTC).timestamp()


@dataclass(slots=True)
class Period:
    """The service would have found the condition to hold from `start_s` until `end_s`, in seconds since 1970."""

    rule: AlarmRule
    device: str
    since_s: float
    """When it began. That is before `start_s` if the rows were late by design."""
    start_s: float
    end_s: float
    value: float | None = None
    is_within_hours: bool = False
    """True if the rule's `hours` have already been applied."""


def round_up_s(at_s: float, every_s: float) -> float:
    """Return the first time from `at_s` on at which a rule is evaluated."""
    return math.ceil(at_s / every_s) * every_s


def to_datetime(at_s: float) -> datetime:
    """Convert seconds since 1970. A device can send any timestamp, so the result is kept within Python's years."""
    return datetime.fromtimestamp(min(max(at_s, _EARLIEST_S), _LATEST_S), UTC)


def quote_time(at: datetime) -> str:
    """Return `at` as a literal for SQL."""
    return f"{quote_literal(at.isoformat())}::TIMESTAMPTZ"


def list_alarms_in(periods: Iterable[Period], now: datetime) -> Iterator[Occurrence]:
    """Yield the alarms that the periods of one rule and device, in order, have given until `now`."""
    now_s = now.timestamp()
    raised: Period | None = None
    for period in (part for whole in periods for part in _cut_to_hours(whole, now_s)):
        if raised is not None and period.start_s <= _find_end_s(raised, now_s):
            raised = replace(raised, end_s=max(raised.end_s, period.end_s))
            continue
        if raised is not None:
            yield _build_occurrence(raised, now_s)
        raised_at_s = period.since_s + period.rule.hold_s
        raised = period if raised_at_s < period.end_s and raised_at_s <= now_s else None
    if raised is not None:
        yield _build_occurrence(raised, now_s)


def _cut_to_hours(period: Period, now_s: float) -> Iterator[Period]:
    """Yield the parts of a period that are within its rule's `hours`, and have begun by now."""
    if period.start_s > now_s:
        return
    if period.rule.hours is None or period.is_within_hours:
        yield period
        return

    changes = period.rule.hours.list_changes(to_datetime(period.start_s), to_datetime(min(period.end_s, now_s)))
    starts_s = [period.start_s, *(at.timestamp() for at, _ in changes[1:])]
    for (_, is_active), start_s, end_s in zip(changes, starts_s, [*starts_s[1:], period.end_s], strict=True):
        if is_active and start_s < end_s:
            since_s = period.since_s if start_s == period.start_s else start_s
            yield replace(period, since_s=since_s, start_s=start_s, end_s=end_s)


def _find_end_s(period: Period, now_s: float) -> float:
    """Return when the alarm ends if its condition does not return: after `ends_after`, or with its hours."""
    rule = period.rule
    end_s = period.end_s + rule.ends_after_s
    if rule.hours is None or period.end_s > now_s:
        return end_s

    for at, is_active in rule.hours.list_changes(to_datetime(period.end_s), to_datetime(end_s)):
        if not is_active:
            return at.timestamp()
    return end_s


def _build_occurrence(period: Period, now_s: float) -> Occurrence:
    end_s = _find_end_s(period, now_s)
    until = to_datetime(end_s) if end_s <= now_s else None
    return Occurrence(period.rule, period.device, period.rule.reading, to_datetime(period.since_s), until, period.value)
