"""Follow the runs that wait for a reading that confirms the value, and warn of rules whose `for` is over.

A sensor that sends only on change never sends that reading, so the rule would stay quiet for as long as a fault lasts.
A rule with `holds = false` waits on purpose, and gets no warning. `../silence/dead_probes.py` raises an alarm if the
reading is overdue.
"""

import shlex
from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import NamedTuple

from edgewater.errors import quote_value
from edgewater.settings.unmatched_names import list_examples
from edgewater.status.notices import Notice
from edgewater.text.units import format_duration
from edgewater_server.alarms.definition.config_types import AlarmRule
from lake.devices.reading_settings import list_registry_names

from .series import Moment, SeriesState
from .values import SeriesKey

_GRACE = timedelta(seconds=5)
"""The next reading of a fast sensor may be on its way to the lake for this long."""
_AGE_MAX = timedelta(days=30)
"""After this time, the advice would no longer make the rule fire."""


class UnconfirmedRun(NamedTuple):
    """A run whose last reading was `received`, and whose `for` ends at `due`. Both are steady times."""

    rule: AlarmRule
    received: datetime
    due: datetime
    value: float | None
    """The last value that was beyond `bound`."""
    bound: float


class UnconfirmedRuns:
    """The runs that only another reading can turn into alarms."""

    def __init__(self) -> None:
        self._runs: dict[SeriesKey, list[UnconfirmedRun]] = {}

    def update(self, series: SeriesState, rules: Iterable[AlarmRule]) -> None:
        """Take the current runs of a series. `rules` are resolved for its device."""
        key = SeriesKey(series.device, series.reading, series.stream)
        self._runs.pop(key, None)
        if not series.runs or series.received is None:
            return

        for rule in rules:
            run = series.runs.get(rule.name)
            if run is not None and not run.raised and rule.hold_s and rule.holds is None:
                remaining = run.get_raise_time(rule) - series.spans[-1][1]
                received = series.received - series.era.forward
                unconfirmed = UnconfirmedRun(rule, received, received + remaining, run.value, run.bound)
                self._runs.setdefault(key, []).append(unconfirmed)

    def group_by_rule(self, since: datetime) -> dict[str, dict[str, UnconfirmedRun]]:
        """Return the runs that have had a reading from the steady time `since` on, by rule and device."""
        by_rule: dict[str, dict[str, UnconfirmedRun]] = {}
        for key, runs in self._runs.items():
            for run in runs:
                if run.received >= since:
                    by_rule.setdefault(run.rule.name, {})[key.device] = run
        return by_rule

    def list_notices(self, present: Moment) -> list[Notice]:
        """Return one warning for each rule that is overdue for some devices."""
        steady = present.at - present.era.forward
        wall_time = present.at - present.era.back

        rules: dict[str, AlarmRule] = {}
        devices = defaultdict[str, list[str]](list)
        for (device, _, _), runs in self._runs.items():
            for run in runs:
                rule = run.rule
                if _GRACE < steady - run.due < _AGE_MAX and rule.is_active_at(wall_time):
                    rules[rule.name] = rule
                    devices[rule.name].append(device)
        return [_describe_rule(rules[name], devices[name]) for name in sorted(rules)]


def _describe_rule(rule: AlarmRule, devices: list[str]) -> Notice:
    advice = "replace ends_after with holds = true"
    if rule.follows_kind:
        setting = f"{list_registry_names(rule.stream, rule.reading)[0]}.kind=state"
        advice = f"add holds = true, or run: edgewater devices set {min(devices)} {shlex.quote(setting)}"

    text = (
        f"alarm {quote_value(rule.name)} waits for another reading: {quote_value(rule.reading)} of "
        f"{list_examples(devices)} went beyond its limit more than {format_duration(rule.hold_s)} ago; "
        f"if it is sent only on change, {advice}"
    )
    return Notice(level="warning", kind="waiting alarm rule", name=rule.name, text=text)
