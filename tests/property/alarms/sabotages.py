"""Deliberate breaks of the product, each with a seed for which the model test notices it.

They replace text in the product's source, as `tests.simulation.lake_transaction.sabotages` does. After a change to the
scenarios, find a new seed with `python -m tests.property.alarms --sabotage NAME`.
"""

from typing import NamedTuple

from tests.property.alarms.scenarios import REMOTE_SEEDS_FROM
from tests.simulation.lake_transaction.sabotages import Edit


class Sabotage(NamedTuple):
    seed: int
    edits: tuple[Edit, ...]


def _replace(seed: int, target: str, old: str, new: str) -> Sabotage:
    return Sabotage(seed, (Edit(f"edgewater_server.alarms.{target}", old, new),))


_TRACKER = "edgewater_server.alarms.tracking.tracker:AlarmTracker."
_SERIES = "thresholds.series:SeriesState."
_SENDER = "delivery.delivery_queue:NotificationSender."

SABOTAGES = {
    # Evaluation
    "late-readings-do-not-rewind": _replace(3, f"{_SERIES}rewind", "while self.is_late(at):", "while False:"),
    "nothing-is-taken-back": _replace(
        2, "tracking.tracker:AlarmTracker.update_series", "evaluation.is_edit or", "True or"
    ),
    "history-counts": _replace(3, "thresholds.values:ValueReader.__init__", "if with_history", "if True"),
    "edits-wait-for-a-value": _replace(3, "thresholds.edits:EditDetector.compare", "if not changed:", "if True:"),
    "removed-rules-stay-open": Sabotage(
        3,
        (
            Edit(f"{_TRACKER}set_rules", "self._end(entry, now, ", 'entry.kind == "limit" or self._end(entry, now, '),
            # Otherwise the service would fail on the missing rule before the model could notice the alarm.
            Edit(f"{_TRACKER}list_holding", "== kind:", "== kind and entry.rule in self._rules.alarms:"),
        ),
    ),
    "unexpected-devices-stay-silent": _replace(
        2, "silence.no_data_rules:NoDataEvaluator._find_end", "and may_be_silent(", "and False and may_be_silent("
    ),
    # States
    "texts-are-not-scanned": _replace(
        -2, "thresholds.rules:ThresholdEvaluator._update_scans", "names_by_stream[_TEXT_SCAN] = state_names", "pass"
    ),
    "kinds-hold-nothing": _replace(-2, "definition.config_types:AlarmRule.resolve_for_device", "holds=True, ", ""),
    # Time
    "time-alone-changes-nothing": _replace(
        4, "thresholds.rules:ThresholdEvaluator.evaluate", "at <= present.at", "False"
    ),
    "hours-end-no-alarm": _replace(2, f"{_SERIES}pass_time", "if not is_inside:", "if False:"),
    "steps-forward-are-time": _replace(
        3, "evaluation.timeline:Timeline.advance", "abs(size) <= _TOLERANCE", "size > -_TOLERANCE"
    ),
    "steps-back-are-time": _replace(
        3, "evaluation.timeline:Timeline.advance", "abs(size) <= _TOLERANCE", "size < _TOLERANCE"
    ),
    # Timestamps from the future
    "future-rows-hide-a-rise": _replace(
        46, "queries.change_series:ChangeSeries.add", "> received_s + _AHEAD_S", "> math.inf"
    ),
    "future-rows-hold-a-table-alarm": _replace(0, "queries.table_rules:TableRule._select_rows", "{SEEN_AT_SQL}", "ts"),
    "future-rows-stay-latest": Sabotage(46, (Edit("lake.views.latest_view:_combine", "{WINNER_FIRST}", "ts DESC"),)),
    # Remote sites
    "send-intervals-are-ignored": _replace(
        REMOTE_SEEDS_FROM,
        "evaluators:RuleEvaluators.evaluate_queries",
        "snapshot, self._send_intervals)",
        "snapshot, {})",
    ),
    "children-are-never-late": _replace(
        REMOTE_SEEDS_FROM,
        "queries.table_rules:TableRule._find_end_s",
        "get_send_interval_s(self._send_intervals, device)",
        "self._send_intervals.get(device, 0)",
    ),
    "backlogs-are-late-by-design": _replace(
        REMOTE_SEEDS_FROM,
        "queries.change_series:ChangeSeries.find",
        "+ self.lateness_s <=",
        "+ 10 * self.lateness_s <=",
    ),
    "children-inherit-nothing": Sabotage(
        REMOTE_SEEDS_FROM,
        (Edit("lake.views.inheritance:is_inheritable", 'key == "site"', "False"),),
    ),
    # Restarts
    "steps-are-forgotten": _replace(3, "evaluation.timeline:Timeline.take_changes", "if self.is_changed:", "if False:"),
    "pending-queries-are-forgotten": _replace(
        2, "queries.query_rules:QueryEvaluator.take_changes", "in changed", "in ()"
    ),
    "closed-alarms-return": _replace(
        2, "tracking.tracker:AlarmTracker._add", "elif entry.condition_until is None:", "elif False:"
    ),
    "unsent-messages-are-forgotten": _replace(
        3, "delivery.outbox:NotificationOutbox._load_message", "self.add(message)", "pass"
    ),
    "sent-messages-are-not-stored": _replace(
        3,
        "delivery.outbox:NotificationOutbox.record_outcome",
        "self._write(pending, sent_at=now, sent_by=self._host, answer=answer)",
        "pass",
    ),
    # Delivery
    "refusals-count-as-sent": _replace(0, f"{_SENDER}_collect_attempt", "if outcome.is_refusal and", "if False and"),
    "hanging-goes-unreported": _replace(3, f"{_SENDER}_collect_attempt", "_STALLED_AFTER_S", "1e9"),
    "one-address-blocks-the-others": _replace(
        3,
        f"{_SENDER}send_due",
        "if queue.failure is not None and now_s < queue.failure.due_s:",
        "if destination.receiver in self.problems and (not queue.get_problem() or now_s < queue.get_problem().due_s):",
    ),
    "ends-go-to-the-current-addresses": _replace(
        0, "delivery.outbox:NotificationOutbox._list_destinations", "is not None:", "is not None and False:"
    ),
    "nobody-is-told-of-failures": _replace(
        0, "self_monitoring.built_in_rules:BuiltInEvaluator.evaluate", "in self._sender.problems.items():", "in ():"
    ),
}
