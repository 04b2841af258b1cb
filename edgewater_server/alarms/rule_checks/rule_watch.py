"""Keep the list of rules in the alarm service's status up to date, with what each watches and the warnings about it.

Limits: coverage is measured when the rules or the registry change, and otherwise at most every _INTERVAL_S. In a large
fleet the pause is _PAUSE_FACTOR times the CPU time of a measurement, but at most _PAUSE_MAX_S.
"""

import logging
import time
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import pyarrow as pa

from edgewater.errors import EdgewaterError
from edgewater.settings.unmatched_names import WARNINGS_MAX
from edgewater.status.notices import Notice
from edgewater.system.clock import Clock, SystemClock
from edgewater.text.plurals import count_of
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import RuleKind
from edgewater_server.alarms.exports.sent_records import SENT_ROWS
from edgewater_server.alarms.tracking.table import ALARMS, CALLS, MESSAGES
from edgewater_server.status.device_stats import DevicePresence, read_presence_list
from edgewater_server.status.reader import observe_stack
from lake.commits import Commits
from lake.devices.registry import get_registry_version
from lake.names.watch import NameWatch

from .coverage import CoverageMeter, RuleCoverage
from .mapped_words import check_mapped_words
from .rule_names import list_rule_references

_log = logging.getLogger("edgewater.alarms")

RULES_IN_STATUS_MAX = 100
_INTERVAL_S = 10.0
_PAUSE_FACTOR = 100
_PAUSE_MAX_S = 60.0
_FORGET_INTERVAL_S = 3600.0
_WARNING_CHARACTERS_MAX = 500
_NOTICE_KIND = "coverage of alarm"


def read_presence(directory: Path, rules: AlarmConfig) -> list[DevicePresence]:
    """Return the devices that the running services of the stack in `directory` know, if a rule depends on them."""
    has_silence_rules = any(rule.kind == RuleKind.NO_DATA for rule in rules.alarms.values())
    if not (has_silence_rules and (directory / "run").is_dir()):
        return []
    return read_presence_list(observe_stack(directory))["devices"]


class RuleWatch(NameWatch):
    """Checks the rules that `get_rules` returns, which change when their file is saved."""

    def __init__(
        self,
        lake: Commits,
        get_rules: Callable[[], AlarmConfig],
        directory: Path,
        clock: Clock | None = None,
    ) -> None:
        super().__init__(lake, lambda _: list_rule_references(get_rules()))
        self._get_rules = get_rules
        self._directory = directory
        self._word_warnings: dict[str, str] = {}
        self._clock = clock or SystemClock()
        self._meter = CoverageMeter()
        self._inputs: object = None
        self._due_s = 0.0
        self._forget_at_s = self._clock.monotonic_s() + _FORGET_INTERVAL_S
        self._measured: tuple[AlarmConfig, Mapping[str, RuleCoverage]] | None = None
        self._notices: list[Notice] | None = None

    def add_fields(self, fields: Mapping[str, Any]) -> dict[str, Any]:
        """Return the service's status `fields` with the rules and the warnings about them."""
        notices = self._notices
        return {
            **fields,
            "warnings": None if notices is None else self.fields()["warnings"],
            "notices": [*fields["notices"], *(notices or ())],
            "rules": self._list_rules(),
            # Other settings may name these tables before they have rows.
            "declared_tables": [ALARMS, CALLS, MESSAGES, SENT_ROWS],
        }

    def _list_rules(self) -> list[list[str]]:
        """Return the name, condition, receivers, coverage and warning of each rule. Those with a warning come first."""
        rules = self._get_rules()
        measured_rules, coverages = self._measured or (None, {})
        rows = []
        for rule in rules.alarms.values():
            coverage = coverages[rule.name] if measured_rules is rules else RuleCoverage(set())
            texts = [text[:100] for text in (rule.name, rule.condition, ", ".join(rule.to))]
            rows.append([*texts, coverage.text, coverage.warning[:_WARNING_CHARACTERS_MAX]])
        return sorted(rows, key=lambda row: not row[-1])[:RULES_IN_STATUS_MAX]

    def check(self) -> None:
        """Check the names, and measure the coverage if that is due. A failure is a warning too."""
        super().check()
        try:
            self._measure_if_due()
        except (EdgewaterError, OSError, pa.ArrowException) as error:
            self._inputs = None
            text = f"cannot check which devices the alarm rules watch: {error}"
            self._set_notices([_make_notice("", text)])

    def _measure_if_due(self) -> None:
        rules = self._get_rules()
        if not rules.alarms:
            self._set_notices([])
            return

        now_s = self._clock.monotonic_s()
        unmatched = self._warnings or []
        inputs = rules, unmatched, get_registry_version(self._lake.snapshot(held=False))
        if inputs == self._inputs and now_s < self._due_s:
            return
        if now_s >= self._forget_at_s:
            self._meter.forget_devices()
            self._forget_at_s = now_s + _FORGET_INTERVAL_S

        are_rules_new = self._measured is None or self._measured[0] is not rules
        if are_rules_new:
            self._word_warnings = check_mapped_words(rules)

        started_s = time.thread_time()
        presence = read_presence(self._directory, rules)
        coverages = self._meter.measure(self._lake.snapshot(), rules, presence, unmatched)
        for name, warning in self._word_warnings.items():
            coverages[name].warning = warning  # It is more precise than "has sent it only as a number".
        pause_s = min(_PAUSE_FACTOR * (time.thread_time() - started_s), _PAUSE_MAX_S)

        # Devices tend to arrive just after a start or an edit, whose measurement also costs far more than the next.
        self._due_s = now_s + (max(_INTERVAL_S, pause_s) if inputs == self._inputs else 0.0)
        self._inputs = inputs
        self._measured = rules, coverages
        self._set_notices(_list_notices(coverages, map(str, unmatched)))

    def _set_notices(self, notices: list[Notice]) -> None:
        logged = {notice["name"] for notice in self._notices or ()}
        for notice in notices:
            if notice["name"] not in logged:
                _log.warning("%s", notice["text"])
        self._notices = notices


def _make_notice(rule: str, text: str) -> Notice:
    return Notice(level="warning", kind=_NOTICE_KIND, name=rule[:100], text=text[:_WARNING_CHARACTERS_MAX])


def _list_notices(coverages: Mapping[str, RuleCoverage], reported: Iterable[str]) -> list[Notice]:
    """Return a notice for each rule that has a warning, unless that is among the `reported` ones."""
    skipped = {"", *reported}
    notices = [_make_notice(name, item.warning) for name, item in coverages.items() if item.warning not in skipped]
    if len(notices) <= WARNINGS_MAX:
        return notices

    rest = count_of(len(notices) - WARNINGS_MAX, "more alarm rule has", "more alarm rules have")
    return [*notices[:WARNINGS_MAX], _make_notice("", f"{rest} a warning: edgewater alarms check")]
