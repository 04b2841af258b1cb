"""Deliberate breaks of the product, each with a seed for which the model test notices it.

They replace text in the product's source, as `tests.simulation.lake_transaction.sabotages` does. After a change to the
scenarios, find a new seed with `python -m tests.property.derived --sabotage NAME --shrink-s 0`.
The seeds of RETENTION_SABOTAGES are those of `retention_scenarios.py`.
"""

from typing import NamedTuple

from tests.simulation.lake_transaction.sabotages import Edit


class Sabotage(NamedTuple):
    seed: int
    edits: tuple[Edit, ...]


def _replace(seed: int, target: str, old: str, new: str) -> Sabotage:
    return Sabotage(seed, (Edit(target, old, new),))


_SEARCH = "lake.derived.neighbors:NeighborSearch."
_REFRESH = "lake.refresh.stored_tables:_Refresh."

SABOTAGES = {
    # Reach
    "short-buckets": _replace(
        124, "lake.derived.time_expressions:shift_of_bucket", "length.longest - 1 + margin", "length.longest // 2"
    ),
    "short-hops": _replace(
        1215,
        "lake.derived.planner:_Planner._plan_macro",
        "Shift(0, length.longest - 1,",
        "Shift(0, length.longest // 2,",
    ),
    "short-range-frames": _replace(
        689, "lake.derived.neighbor_rules:_read_range_frame", "Shift(min(offsets),", "Shift(min(offsets) // 2,"
    ),
    "short-join-bands": _replace(
        1596, "lake.derived.joins:_carry_bounds", "Shift(least, most,", "Shift(least // 2, most // 2,"
    ),
    "short-sessions": _replace(317, f"{_SEARCH}_cover_sessions", "direction, gap)", "direction, gap // 2)"),
    "no-earlier-neighbors": _replace(1041, f"{_SEARCH}find_needed", "_BACKWARD, self._step.before", "_BACKWARD, 0"),
    "no-later-dependents": _replace(1041, f"{_SEARCH}find_affected", "_FORWARD, self._step.before", "_FORWARD, 0"),
    "always-by-device": _replace(
        1596, "lake.derived.slicing:Slicer._map_change", "span.devices if scan.by_device else None", "span.devices"
    ),
    # Invalidations
    "appends-invalidate-nothing": _replace(
        124, "lake.tables.staging:_find_invalidated", "return added if removal is None", "return () if removal is None"
    ),
    "deletes-invalidate-nothing": _replace(
        364, "lake.tables.staging:_find_invalidated", "(*added, *removal.deleted)", "added"
    ),
    "held-rows-invalidate-nothing": _replace(
        60, "lake.derived.merging:Merger.find_changed", "*find_uncommitted_region(snapshot, source), ", ""
    ),
    "lost-held-rows-stay": _replace(484, f"{_REFRESH}_collect_changes", "return provisional", "return ()"),
    "checkpoints-forget-changes": _replace(
        484, "lake.transaction_log.invalidations:Journal.compact", "in self.tables.items()", "in ()"
    ),
    "missing-journal-is-trusted": _replace(
        1984, "lake.transaction_log.invalidations:Journal.find_changes", "if after < self.since:", "if False:"
    ),
    # Retention
    "frozen-results-are-refreshed": _replace(
        2344, f"{_REFRESH}_collect_changes", "invalid=clip_region(invalid, progress.horizon)", "invalid=invalid"
    ),
    "no-carried-rows": _replace(
        147,
        "lake.refresh.stored_tables:_find_carry",
        "slicer.select_carry(source, start)",
        "slicer.select_carry(source, start) + ' LIMIT 0'",
    ),
    # Steps and final tables
    "steps-do-not-rewind": _replace(61, "stream_jobs.engine.steps.history:History.rewind", "self.last >= time or ", ""),
    "finals-count-late-rows": _replace(
        68, "stream_jobs.engine.final_slicing:FinalSlicer._select_counted", "{is_on_time}", "true"
    ),
}

_WAITS = "lake.derived.retention_waits:"
_EDITS = "stream_jobs.engine.frozen_edits:FrozenEdits."

RETENTION_SABOTAGES = {
    "clock-is-always-trusted": _replace(
        10,
        "lake.transaction_log.coordinator:Coordinator.find_trusted_time",
        "self.assess_clock(now_us).trusted_us",
        "now_us",
    ),
    "waits-count-event-time": _replace(
        10, f"{_WAITS}_continue_wait", "return fresh", "return replace(fresh, is_over=True)"
    ),
    "new-jobs-hold-nothing": _replace(10, "lake.derived.readers:Reader.find_keep_from", "BEFORE_ALL", "AFTER_ALL"),
    "tables-exclude-rows-silently": _replace(9, f"{_REFRESH}_skip_expired", ", excluded_before=horizon", ""),
    "steps-exclude-rows-silently": _replace(
        1, "stream_jobs.engine.steps.step_share:StepShare._skip_expired", ", excluded_before=horizon", ""
    ),
    "frozen-columns-can-be-renamed": _replace(
        34, f"{_EDITS}_check_query", "_list_columns(checker, old.name, new_plan) or ", ""
    ),
    "frozen-keys-can-change": _replace(10, f"{_EDITS}_check_query", "list_changed_keys(old_plan, new_plan)", "[]"),
    "frozen-steps-can-change-keys": _replace(1, f"{_EDITS}check", "self._check_step_key(old, progress)", "pass"),
    "formulas-apply-silently": _replace(9, f"{_EDITS}_check_query", "new_plan.sql != old_plan.sql", "False"),
    "lookups-apply-silently": _replace(
        34, f"{_REFRESH}compute", "self._note_unapplied_changes(plan, retentions)", "pass"
    ),
}
