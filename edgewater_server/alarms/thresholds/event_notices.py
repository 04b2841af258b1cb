"""Warn of events that raise no alarm: those over the rate limit, and those that a closed alarm hides."""

from collections import Counter, defaultdict
from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from edgewater.errors import quote_value
from edgewater.settings.unmatched_names import list_examples
from edgewater.status.notices import Notice
from edgewater_server.alarms.definition.config_types import AlarmRule

from .series import EVENT_BURST, SeriesState
from .values import SeriesKey

RATE_LIMIT = f"{EVENT_BURST} alarms at once and then one a minute for each device"


class _LimitedRun(NamedTuple):
    rule: AlarmRule
    unraised: int
    refilled_at: datetime
    """The ordered time, by the server's clock, at which the limit allows a whole burst again."""


class LimitedEvents:
    """The series whose events have exceeded the rate limit."""

    def __init__(self) -> None:
        self._runs: dict[SeriesKey, list[_LimitedRun]] = {}

    def update(self, series: SeriesState, rules: Iterable[AlarmRule]) -> None:
        """Take the current runs of a series, which `rules` watch."""
        key = SeriesKey(series.device, series.reading, series.stream)
        self._runs.pop(key, None)
        for rule in rules:
            run = series.runs.get(rule.name)
            if run is not None and run.unraised and run.refilled_at and series.received:
                refilled_at = series.received + (run.refilled_at - series.spans[-1][1])
                self._runs.setdefault(key, []).append(_LimitedRun(rule, run.unraised, refilled_at))

    def list_notices(self, now: datetime) -> list[Notice]:
        """Return one warning for each rule whose limit has not recovered at the ordered time `now`."""
        rules: dict[str, AlarmRule] = {}
        counts = Counter[str]()
        devices = defaultdict[str, list[str]](list)
        for (device, _, _), runs in self._runs.items():
            for run in runs:
                if now < run.refilled_at:
                    rules[run.rule.name] = run.rule
                    counts[run.rule.name] += run.unraised
                    devices[run.rule.name].append(device)
        return [_describe_limited_rule(rules[name], counts[name], devices[name]) for name in sorted(counts)]


def _describe_limited_rule(rule: AlarmRule, count: int, devices: list[str]) -> Notice:
    name = rule.name
    remedy = "lengthen merge_within" if rule.merge_within_s else 'add merge_within = "2s"'
    text = (
        f"alarm {quote_value(name)} was not raised for {count:,} of the matching readings of {list_examples(devices)}, "
        f"because its limit is {RATE_LIMIT}; if one event sends several messages, {remedy}; "
        "if the reading is a state and not an event, remove lasts"
    )
    return Notice(level="warning", kind="limited alarm rule", name=name, text=text)


def may_watch_events(rule: AlarmRule) -> bool:
    """Return True if a threshold rule lacks `lasts`, and has no delay or hysteresis that speaks of a lasting state."""
    has_hysteresis = rule.ends_below is not None or rule.ends_above is not None
    return not (rule.is_event or rule.hold_s or rule.times or rule.ends_after_s or has_hysteresis)


def suggest_lasts(name: str, devices: Iterable[str]) -> Notice:
    """Return the warning for a rule whose closed alarms on `devices` have matched again."""
    text = (
        f"alarm {quote_value(name)} of {list_examples(sorted(devices))} was closed, and has matched again without "
        'raising a new alarm; if each reading is an event, such as the press of a button, add lasts = "5m" to the rule'
    )
    return Notice(level="warning", kind="closed alarm", name=name, text=text)
