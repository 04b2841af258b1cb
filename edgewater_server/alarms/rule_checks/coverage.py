"""Work out which devices each alarm rule watches, and why it cannot fire for the others that it selects.

The devices are those in the registry and those that have rows in the lake. Only the lake is needed. If the services
run, their list of present devices also shows whose silence cannot be noticed.

Limits: see `lake.names.senders`. Besides the streams that rules name, STREAMS_MAX others are searched for devices.
A device counts by any row that it has, even an old or imported one.
"""

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

import msgspec

from edgewater.errors import quote_value
from edgewater.protocol.names import get_gateway
from edgewater.protocol.streams import READINGS, READINGS_TEXT
from edgewater.settings.unmatched_names import UnmatchedName, find_nearest, list_examples
from edgewater.text.plurals import count_of
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import AlarmRule, RuleKind
from edgewater_server.alarms.evaluation.value_sources import explain_unusable_column, is_stream, list_value_columns
from edgewater_server.alarms.tracking.routing import check_reach
from edgewater_server.status.device_stats import DevicePresence
from lake.derived.unfinished_windows import find_unfinished_source
from lake.devices.expectation import may_be_silent
from lake.devices.reading_settings import list_registry_names
from lake.devices.registry import ALL_DEVICES, get_registry_version, make_metadata_lookup, read_registry
from lake.devices.selector import ALL, Selector
from lake.devices.selector_hints import explain_empty_selection
from lake.names.checker import check_names, list_stream_tables
from lake.names.senders import SenderIndex
from lake.query.macros.series_spans import UNAVAILABLE_TEXTS
from lake.snapshots.internal_snapshot import InternalSnapshot
from lake.tables.schema import BUILTIN_TABLES

from .rule_names import format_rule_setting, list_rule_references

STREAMS_MAX = 20

_Source = tuple[str, str]
"""A table, and the name of a reading or column in it."""


class Gap(Enum):
    """A reason why a rule cannot fire for a device. The value continues a sentence about one device and about many."""

    INHERITS = (
        "matches only through its gateway, which needs inherit = true",
        "match only through their gateway, which needs inherit = true",
    )
    NOT_EXPECTED = ("has expected=no", "have expected=no")
    SHUT_DOWN = ("was shut down", "were shut down")
    IRREGULAR = ("has no usual interval", "have no usual interval")
    ONLY_TEXT = ("sends it only as text", "send it only as text")
    ONLY_NUMBERS = ("has sent it only as a number", "have sent it only as a number")
    ONLY_NULL = ("sends it without a value", "send it without a value")
    NOT_SENT = ("has not sent it", "have not sent it")
    NO_LIMIT = ("has no limit", "have no limit")

    def describe(self, count: int) -> str:
        """Return a clause such as "2 have no limit"."""
        singular, plural = self.value
        return f"{count:,} {singular if count == 1 else plural}"


@dataclass(slots=True)
class RuleCoverage:
    """Divides the devices that a rule selects into those that it can fire for (`watched`) and the others (`gaps`)."""

    watched: set[str]
    gaps: dict[Gap, set[str]] = field(default_factory=dict)
    text: str = ""
    """Continues the rule's condition, as in "on 18 of 20 devices; 2 have no limit"."""
    warning: str = ""
    """A sentence that says why the rule watches nothing, misses texts, can raise false alarms, or reaches nobody."""

    def exclude(self, gap: Gap, devices: Iterable[str]) -> None:
        """Record that the rule cannot fire for `devices`, unless an earlier reason applies."""
        if excluded := self.watched.intersection(devices):
            self.gaps[gap] = excluded
            self.watched -= excluded

    def exclude_all_but(self, gap: Gap, *kept: set[str]) -> None:
        """Record that the rule cannot fire for the watched devices that are in none of the `kept` sets."""
        if excluded := self.watched.difference(*kept):
            self.gaps[gap] = excluded
            self.watched = set[str]().union(*(self.watched & devices for devices in kept))


def measure_coverage(
    snapshot: InternalSnapshot, rules: AlarmConfig, presence: Iterable[DevicePresence] = ()
) -> dict[str, RuleCoverage]:
    """Return the coverage of each rule by its name. For commands that check once."""
    return CoverageMeter().measure(snapshot, rules, presence, check_names(snapshot, list_rule_references(rules)))


class CoverageMeter:
    """Measures again and again. It reads only new files, and matches only new devices while the registry stays.

    An operation on a set of all devices holds the GIL, and so delays alarms: by about 0.1 s for a million devices.
    """

    def __init__(self) -> None:
        self._indexes: dict[str, SenderIndex] = {}
        self._registry_version: object = None
        self._registered: set[str] = set()
        self._only_present: set[str] = set()
        self._device_details = make_metadata_lookup({})
        self._devices: dict[str, Mapping[str, str]] = {}
        self._selections: dict[Selector, set[str]] = {}
        self._explanations: dict[Selector, str] = {}
        self._devices_by_key: dict[str, set[str]] = {}

    def forget_devices(self) -> None:
        """Read the tables again next time, since rows may have been deleted. Of a huge one, that would miss devices."""
        self._indexes = {table: index for table, index in self._indexes.items() if index.is_partial}

    def measure(
        self,
        snapshot: InternalSnapshot,
        rules: AlarmConfig,
        presence: Iterable[DevicePresence],
        unmatched: Sequence[UnmatchedName],
    ) -> dict[str, RuleCoverage]:
        """Return the coverage of each rule by its name. `unmatched` are the names in `rules` that the lake lacks."""
        alarms = rules.alarms.values()
        present = {device["device"]: device for device in presence}
        self._update_indexes(snapshot, alarms)
        self._update_devices(snapshot, alarms, present)
        has_rows = any(index.devices for index in self._indexes.values())
        unmatched_by_setting = {name.setting: name for name in reversed(unmatched)}

        coverages = {}
        for rule in alarms:
            coverage = self._find_gaps(snapshot, rule, present)
            coverage.text = self._describe(rule, coverage)
            if name := unmatched_by_setting.get(format_rule_setting(rule)):
                coverage.warning = str(name)
            elif has_rows and not coverage.watched and _depends_on_known_devices(rule):
                remainder = "only the server" if rule.kind == RuleKind.PROBLEM else "nothing"
                reason = self._explain_blindness(snapshot, rule, coverage)
                coverage.warning = f"{format_rule_setting(rule)} watches {remainder}: {reason}"
            else:
                coverage.warning = (
                    _describe_unfinished_windows(snapshot, rule)
                    or self._describe_inert(rule, coverage)
                    or _describe_escaping_texts(rule, coverage)
                )
            coverages[rule.name] = coverage

        watched = {name: coverage.watched for name, coverage in coverages.items()}
        for rule_name, warning in check_reach(rules, watched, self._devices).items():
            coverages[rule_name].warning = coverages[rule_name].warning or warning
        return coverages

    def _describe_inert(self, rule: AlarmRule, coverage: RuleCoverage) -> str:
        """Return a warning if the alarms of some children would change no control."""
        if not (rule.sets or rule.forces) or not rule.watches.registry_keys:
            return ""
        inert = [name for name in coverage.watched if not rule.acts_for(name, self._devices[name])]
        if not inert:
            return ""
        reason = Gap.INHERITS.describe(len(inert))
        return f"{format_rule_setting(rule)} changes no control for some devices: {reason} ({min(inert)})"

    def _update_indexes(self, snapshot: InternalSnapshot, rules: Iterable[AlarmRule]) -> None:
        streams = sorted(list_stream_tables(snapshot).difference(BUILTIN_TABLES))[:STREAMS_MAX]
        names_by_table = defaultdict[str, set[str]](
            set, {table: set() for table in (READINGS, READINGS_TEXT, *streams)}
        )
        for rule in rules:
            if rule.reading:
                for table, name in itertools.chain(*_list_sources(snapshot, rule)):
                    names_by_table[table].add(name)

        previous, self._indexes = self._indexes, {}
        for table, names in names_by_table.items():
            if table in snapshot.tables and (table in BUILTIN_TABLES or is_stream(snapshot, table)):
                index = previous.get(table)
                self._indexes[table] = index if index and names <= index.names else SenderIndex(table, names)
        for index in self._indexes.values():
            index.update(snapshot)

    def _update_devices(self, snapshot: InternalSnapshot, rules: Iterable[AlarmRule], present: Iterable[str]) -> None:
        """Bring `_devices` and each rule's selection up to date."""
        is_registry_new = get_registry_version(snapshot) != self._registry_version
        if is_registry_new:
            entries = read_registry(snapshot)
            self._registry_version = get_registry_version(snapshot)
            self._registered = entries.keys() - {ALL_DEVICES}
            self._device_details = make_metadata_lookup(entries)

        names = self._registered.union(*(index.devices for index in self._indexes.values()))
        self._only_present = set(present) - names
        names |= self._only_present
        new_names = names.difference(self._devices)
        has_lost_devices = len(names) - len(new_names) < len(self._devices)
        if is_registry_new or has_lost_devices:
            self._devices, self._selections, new_names = {}, {}, names
        new_devices = {name: self._device_details(name) for name in new_names}
        if new_devices or not names:
            self._devices |= new_devices
            self._explanations, self._devices_by_key = {}, {}

        previous, self._selections = self._selections, {}
        selectors = {rule.watches for rule in rules}
        for selector in selectors.union(map(_allow_inheritance, selectors)):
            candidates = new_devices if selector in previous else self._devices
            selected = self._selections[selector] = previous.get(selector, set())
            selected.update(name for name, details in candidates.items() if selector(name, details))

    def _find_gaps(
        self, snapshot: InternalSnapshot, rule: AlarmRule, present: Mapping[str, DevicePresence]
    ) -> RuleCoverage:
        selected = self._selections[rule.watches]
        with_inherited = self._selections[_allow_inheritance(rule.watches)]
        coverage = RuleCoverage(selected | with_inherited)
        if rule.reading and not coverage.watched <= self._only_present:
            coverage.watched -= self._only_present  # A gateway without rows counts the same whether or not it runs.
        if with_inherited is not selected:
            coverage.exclude_all_but(Gap.INHERITS, selected)
        if rule.kind == RuleKind.NO_DATA:
            self._exclude_excused_devices(rule, coverage, present)
        if rule.reading:
            self._exclude_devices_without_values(snapshot, rule, coverage)

        if rule.registered and rule.above is None and rule.below is None:
            with_limit = (self._list_with_limit(rule, limit) for limit in rule.registered)
            coverage.exclude_all_but(Gap.NO_LIMIT, *with_limit)
        return coverage

    def _exclude_excused_devices(
        self, rule: AlarmRule, coverage: RuleCoverage, present: Mapping[str, DevicePresence]
    ) -> None:
        coverage.exclude(Gap.NOT_EXPECTED, [name for name in coverage.watched if may_be_silent(self._devices[name])])
        if rule.reading:
            return  # The rest concerns the silence of a whole device.

        # A device that the rule names is expected, even if it has never been seen.
        for name in rule.watches.literal_names.difference(self._devices):
            details = self._device_details(name)
            if rule.watches(name, details) and not may_be_silent(details):
                coverage.watched.add(name)

        if ended := {name for name, device in present.items() if device["ended"]}:
            children = [name for name in coverage.watched if get_gateway(name) in ended]
            coverage.exclude(Gap.SHUT_DOWN, ended.union(children))
        if rule.silent_s is None:
            coverage.exclude(Gap.IRREGULAR, [name for name, device in present.items() if _is_irregular(device)])

    def _exclude_devices_without_values(
        self, snapshot: InternalSnapshot, rule: AlarmRule, coverage: RuleCoverage
    ) -> None:
        numbers, texts = map(self._list_senders, _list_sources(snapshot, rule))
        nulls = set[str]()
        if not rule.stream and READINGS in self._indexes:
            nulls = self._indexes[READINGS].null_senders[rule.reading]

        if _accepts_text(rule):
            coverage.exclude(Gap.ONLY_NULL, nulls - numbers - texts)
            only_words = all(isinstance(value, str) and value.lower() not in UNAVAILABLE_TEXTS for value in rule.equals)
            if only_words and not rule.is_negated:
                coverage.exclude(Gap.ONLY_NUMBERS, numbers - texts)
        elif rule.kind != RuleKind.NO_DATA:  # Texts and nulls can stop coming too.
            coverage.exclude(Gap.ONLY_TEXT, texts - numbers)
            coverage.exclude(Gap.ONLY_NULL, nulls - numbers)
        coverage.exclude_all_but(Gap.NOT_SENT, numbers, texts, nulls)

    def _list_senders(self, sources: Iterable[_Source]) -> set[str]:
        senders = (self._indexes[table].senders[name] for table, name in sources if table in self._indexes)
        return set[str]().union(*senders)

    def _list_with_limit(self, rule: AlarmRule, limit: str) -> set[str]:
        """Return all devices for whose reading the registry has this limit, "high" or "low"."""
        devices = set[str]()
        for name in list_registry_names(rule.stream, rule.reading):
            key = f"{name}.{limit}"
            if key not in self._devices_by_key:
                self._devices_by_key[key] = {device for device, details in self._devices.items() if key in details}
            devices |= self._devices_by_key[key]
        return devices

    def _describe(self, rule: AlarmRule, coverage: RuleCoverage) -> str:
        watched_count = len(coverage.watched)
        selected_count = watched_count + sum(map(len, coverage.gaps.values()))
        devices = count_of(selected_count, "device") if selected_count else "no device"
        if rule.kind == RuleKind.PROBLEM:
            return f"on the server and {devices}"
        if not _depends_on_known_devices(rule):
            return "on any device"

        clauses = [f"on {watched_count:,} of {devices}" if coverage.gaps else f"on {devices}"]
        clauses += [gap.describe(len(names)) for gap, names in coverage.gaps.items()]
        for limit in rule.registered:  # The rule's other limit may still apply to these devices.
            if count := len(coverage.watched - self._list_with_limit(rule, limit)):
                clauses.append(f"{count:,} {'has' if count == 1 else 'have'} no {limit} limit")
        return "; ".join(clauses)

    def _explain_blindness(self, snapshot: InternalSnapshot, rule: AlarmRule, coverage: RuleCoverage) -> str:
        with_text = _accepts_text(rule)
        if rule.stream and (
            reason := explain_unusable_column(snapshot, rule.stream, rule.reading, with_text=with_text)
        ):
            return reason
        if not coverage.gaps:
            if rule.watches not in self._explanations:
                self._explanations[rule.watches] = explain_empty_selection(rule.watches, self._devices)
            return self._explanations[rule.watches]

        clauses = [f"{gap.describe(len(names))} ({list_examples(names)})" for gap, names in coverage.gaps.items()]
        if Gap.NO_LIMIT in coverage.gaps:
            clauses.append(self._suggest_limit(rule, coverage.gaps[Gap.NO_LIMIT]))
        elif Gap.NOT_SENT in coverage.gaps and (senders := self._list_senders(_list_sources(snapshot, rule)[0])):
            clauses.append(f"it comes from {list_examples(senders)}")
        subject = f"it needs {quote_value(rule.reading)}, and " if rule.reading else ""
        return f"{subject}of the devices that it selects, {'; '.join(clauses)}"

    def _suggest_limit(self, rule: AlarmRule, devices: Collection[str]) -> str:
        limit = rule.registered[0]
        device = min(devices)
        keys = [key for key in self._devices[device] if key.endswith(f".{limit}")]
        nearest = find_nearest(rule.reading, [key.removesuffix(f".{limit}") for key in keys])
        advice = f"set one: edgewater devices set {device} {rule.reading}.{limit}=NUMBER"
        return f"the registry has {nearest}.{limit}; {advice}" if nearest else advice


def _describe_escaping_texts(rule: AlarmRule, coverage: RuleCoverage) -> str:
    """Return a warning if the rule needs numbers and some devices send only texts, or else an empty string."""
    devices = coverage.gaps.get(Gap.ONLY_TEXT)
    if not devices:
        return ""
    return (
        f"{format_rule_setting(rule)} misses some devices: it needs {quote_value(rule.reading)} as a number, and "
        f"{Gap.ONLY_TEXT.describe(len(devices))} ({list_examples(devices)}); a mapping's `units` or `values` can turn "
        "a text into a number"
    )


def _describe_unfinished_windows(snapshot: InternalSnapshot, rule: AlarmRule) -> str:
    """Return a warning if the rule judges values of windows that are still filling, or else an empty string."""
    table = rule.stream or rule.table
    if not table or rule.kind == RuleKind.NO_DATA:
        return ""

    source = find_unfinished_source(snapshot.catalog, table)
    if source is None:
        return ""
    origin = f"it reads {table}" if source == table else f"{table} is computed from {source}"
    return (
        f"{format_rule_setting(rule)} can raise false alarms: {origin}, whose newest windows end in the future and "
        "may hold a single reading; use a trailing window, as in "
        "avg(value) OVER (PARTITION BY device, name ORDER BY ts RANGE INTERVAL '30 min' PRECEDING), "
        f"make {source} final, or require enough readings with HAVING"
    )


def _depends_on_known_devices(rule: AlarmRule) -> bool:
    """Return False for a rule that can fire without any device that has sent rows. A query may return any name."""
    needs_devices = bool(rule.reading) or rule.kind not in (RuleKind.QUERY, RuleKind.PROBLEM)
    return needs_devices or _allow_inheritance(rule.watches) != ALL


def _accepts_text(rule: AlarmRule) -> bool:
    return rule.is_negated or any(isinstance(value, str) for value in rule.equals)


def _is_irregular(device: DevicePresence) -> bool:
    return bool(device["usual_s"]) and not (device["regular"] or device["silent"])


def _allow_inheritance(selector: Selector) -> Selector:
    return msgspec.structs.replace(selector, own_values_only=False)


def _list_sources(snapshot: InternalSnapshot, rule: AlarmRule) -> tuple[list[_Source], list[_Source]]:
    """Return where the numbers of the rule's reading are stored, and where its other values are."""
    if not rule.stream:
        return [(READINGS, rule.reading)], [(READINGS_TEXT, rule.reading)]

    numbers, others = list_value_columns(snapshot, rule.stream, rule.reading)
    return [(rule.stream, name) for name in numbers], [(rule.stream, name) for name in others]
