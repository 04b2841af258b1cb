"""Run the evaluator of each kind of rule, and pass its results to the tracker."""

import itertools
from collections import defaultdict
from collections.abc import Collection, Mapping
from datetime import datetime

import msgspec

from edgewater.status.notices import Notice
from edgewater.system.clock import Clock
from edgewater_server.alarms.definition.config import AlarmConfig
from edgewater_server.alarms.definition.config_types import DeviceDetails, RuleKind
from edgewater_server.alarms.delivery.outbox import NotificationOutbox
from edgewater_server.alarms.queries.query_rules import QueryEvaluator
from edgewater_server.alarms.queries.query_runner import QueryRunner
from edgewater_server.alarms.silence.ingest_status import IngestStatus, allow_for_unseen_rows
from edgewater_server.alarms.silence.no_data_rules import NoDataEvaluator
from edgewater_server.alarms.silence.silent_buses import is_bus_alarm
from edgewater_server.alarms.silence.silent_readings import SilentReadingEvaluator
from edgewater_server.alarms.thresholds.event_notices import may_watch_events, suggest_lasts
from edgewater_server.alarms.thresholds.rules import ThresholdEvaluator
from edgewater_server.alarms.thresholds.values import SeriesKey
from lake.devices.registry import ALL_DEVICES, RegistryEntry
from lake.snapshots.internal_snapshot import InternalSnapshot
from stream_jobs.jobs.state_store import StateEntries

from .delivery.held_ends import HeldEndReleaser
from .evaluation.lateness import update_send_intervals
from .evaluation.timeline import Timeline
from .saved_state import StatefulPart
from .self_monitoring.built_in_rules import DISCONNECTED_ALARM_DELAY, BuiltInEvaluator
from .self_monitoring.problem_rules import ProblemEvaluator
from .tracking.tracker import AlarmTracker


class RuleEvaluators:
    """The evaluators of one stack. Call `load()` and then `set_rules()` before the other methods."""

    def __init__(self, timeline: Timeline, clock: Clock, query_runner: QueryRunner, built_in: BuiltInEvaluator) -> None:
        self._timeline = timeline
        self._clock = clock
        self._query_runner = query_runner
        self._built_in = built_in
        self._send_intervals: dict[str, float] = {}

    def load(self, stored: Mapping[tuple[str, str], StateEntries], hidden_rules: Collection[str] = ()) -> None:
        """Restore the evaluators, and the timeline that they share. `hidden_rules` do not run, but keep state."""
        self._hidden_rules = hidden_rules
        if hidden_rules:
            stored = _omit_entries(stored, hidden_rules)
        self.thresholds = ThresholdEvaluator(stored, self._timeline)
        self._timeline.load(stored, self.thresholds.last_seqs)
        self._no_data = NoDataEvaluator(stored, self._timeline)
        self._silent_readings = SilentReadingEvaluator(stored, self._timeline)
        self._queries = QueryEvaluator(stored, self._timeline, self._clock, self._query_runner)
        self._problems = ProblemEvaluator(stored, self._timeline)

    def list_stateful_parts(self) -> list[StatefulPart]:
        """Return the parts that `load()` restores."""
        return [self._timeline, self.thresholds, self._no_data, self._silent_readings, self._queries, self._problems]

    def set_rules(
        self,
        rules: AlarmConfig,
        registry: dict[str, RegistryEntry],
        device_details: DeviceDetails,
        tracker: AlarmTracker,
    ) -> None:
        """Switch to these rules and this registry, and continue from the tracker's alarms."""
        self._all_rules = rules
        self._rules = rules.omit_rules(self._hidden_rules)
        alarms = self._rules.alarms.values()
        self._device_details = device_details
        self._expected = (registry.keys() - {ALL_DEVICES}).union(*(rule.watches.literal_names for rule in alarms))

        holding = tracker.list_holding(RuleKind.THRESHOLD)
        self.thresholds.set_rules(alarms, device_details, registry, self._hidden_rules, holding)
        silences = tracker.list_holding(RuleKind.NO_DATA)
        self._no_data.set_alarms(silences)
        self._with_probe_rules = [*alarms, *self._rules.probe_rules.values()]
        self._silent_readings.set_rules(self._with_probe_rules, silences, self.thresholds.unconfirmed)
        self._queries.set_rules(alarms, device_details, tracker.list_holding(RuleKind.QUERY))

    def evaluate_status(
        self,
        document: IngestStatus,
        snapshot: InternalSnapshot,
        committed_until: datetime | None,
        tracker: AlarmTracker,
    ) -> None:
        """Evaluate the no-data, built-in and problem rules.

        `snapshot` has every row received before `committed_until`, which is None if that time is unknown.
        """
        now = self._timeline.now
        details = self._device_details
        update_send_intervals(self._send_intervals, document["devices"]["devices"])

        silences = self._no_data.evaluate(document, self._with_probe_rules, details, self._expected)
        sightings = self._no_data.sightings
        written_until = allow_for_unseen_rows(document, committed_until)
        silences += self._silent_readings.evaluate(snapshot, written_until, sightings, details)
        tracker.set_devices(itertools.chain(self._expected, sightings.devices if sightings else ()))
        tracker.update_kind(RuleKind.NO_DATA, silences, now)

        # Hidden rules still say who operates the site, and so gets the built-in alarms.
        built_in_alarms = [*self._built_in.evaluate(document, self._all_rules, tracker, now)]
        tracker.update_kind(RuleKind.BUILT_IN, built_in_alarms, now)
        problem_alarms = self._problems.evaluate(
            document, self._rules, details, tracker.is_holding, self._built_in.list_informed
        )
        tracker.update_kind(RuleKind.PROBLEM, problem_alarms, now)

    def evaluate_thresholds(
        self, snapshot: InternalSnapshot, committed_until: datetime | None, tracker: AlarmTracker
    ) -> None:
        """Evaluate the threshold and state rules for the readings that are new in `snapshot`."""
        for evaluation in self.thresholds.evaluate(snapshot, committed_until):
            tracker.update_series(evaluation, self._timeline.now)

    def evaluate_queries(
        self, snapshot: InternalSnapshot, committed_until: datetime | None, tracker: AlarmTracker
    ) -> None:
        """Evaluate the rules that run a query, unless the lake is behind and would give wrong answers."""
        now = self._timeline.now
        if committed_until is not None and now - committed_until < DISCONNECTED_ALARM_DELAY:
            tracker.update_kind(RuleKind.QUERY, self._queries.evaluate(snapshot, self._send_intervals), now)

    def release_held_ends(self, document: IngestStatus, tracker: AlarmTracker, outbox: NotificationOutbox) -> None:
        """Release the ends of shared alarms whose devices have reported again or have alarms of their own."""
        silences = (entry for entry in tracker.open.values() if entry.kind == RuleKind.NO_DATA)
        buses = [entry for entry in silences if is_bus_alarm(entry.device, entry.reading)]
        if not buses and not outbox.list_held():
            return

        releaser = HeldEndReleaser(
            document["devices"]["devices"],
            self._silent_readings.get_last_value_s,
            self._device_details,
            [*tracker.open.values(), *tracker.closed.values()],
            self._timeline,
        )
        for bus in buses:
            if rule := self._rules.get_rule(bus.rule):
                releaser.end_summaries(bus, rule, outbox)
        releaser.release(outbox, self._rules)

    def list_problems(self) -> list[str]:
        """Return the errors of the rules that cannot be evaluated."""
        return [*self._queries.problems.values()]

    def list_notices(self, tracker: AlarmTracker) -> list[Notice]:
        """Return the warnings about rules."""
        notices = [*self._no_data.notices, *self._queries.notices, *self.thresholds.notices]
        return notices + self._describe_hidden_matches(tracker)

    def _describe_hidden_matches(self, tracker: AlarmTracker) -> list[Notice]:
        """Suggest `lasts` for closed alarms that got another value. It matched, or their condition would be over."""
        devices = defaultdict[str, list[str]](list)
        for entry in tracker.closed.values():
            if entry.kind == RuleKind.THRESHOLD and entry.until and may_watch_events(self._rules.alarms[entry.rule]):
                series = SeriesKey(entry.device, entry.reading, entry.stream or "")
                if self.thresholds.has_value_since(series, entry.until):
                    devices[entry.rule].append(entry.device)
        return [suggest_lasts(name, devices[name]) for name in sorted(devices)]

    def cancel_queries(self, timeout_s: float) -> None:
        """Stop the running queries. This works before `load()` too."""
        self._query_runner.cancel_all(timeout_s)


def _omit_entries(
    stored: Mapping[tuple[str, str], StateEntries], rules: Collection[str]
) -> Mapping[tuple[str, str], StateEntries]:
    """Leave out the entries whose key begins with one of `rules`. Their evaluator would delete them."""
    visible = defaultdict[tuple[str, str], StateEntries](dict, stored)
    for kind in (("queries", "row"), ("problems", "problem")):
        visible[kind] = {
            name: value
            for name, value in visible[kind].items()
            if msgspec.json.decode(name.partition(" ")[2])[0] not in rules
        }
    return visible
