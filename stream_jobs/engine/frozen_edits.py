"""Check the edits of a job against the results that retention has frozen, in its own tables and in those of others.

An edit that would hide frozen values or change their keys is refused. Any other applies from the horizon on, and the
table's progress records that.
"""

from collections.abc import Iterable, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from edgewater.errors import RejectError
from lake.derived.frozen_results import explain_hidden_columns, has_results
from lake.derived.horizons import OTHER_WINDOWS, find_lost_horizon, has_other_windows, read_retentions
from lake.derived.plan import Plan
from lake.derived.planner import list_views, plan_query
from lake.derived.sources import describe_source
from lake.derived.status import describe_partial_change
from lake.refresh.catalog_change import CatalogChange
from lake.refresh.release import read_released_progress
from lake.snapshots.catalog import KIND_NAMES, CatalogEntry
from lake.snapshots.progress import DEFINITION, REFRESH, REFUSED, SLOTS, Progress
from lake.tables.row_regions import format_time
from lake.transaction_log.regions import BEFORE_ALL, EVERYTHING, clip_region
from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN
from stream_jobs.jobs.queries import LATE_SUFFIX, QueryChecker

from .result_keys import list_changed_keys
from .steps.definitions import is_edited
from .steps.state_entries import StateTable

_QUERY_KINDS = ("view", "stored", "final")


class FrozenEdits:
    """The edits that lead from a job's `previous` entries to its new `entries`. `others` are those of other jobs.

    Attributes:
        entries: The entries to register, by name. `check()` puts the previous definitions in place of refused ones.
        refusals: The reason for each of those.
    """

    def __init__(
        self,
        change: CatalogChange,
        previous: Mapping[str, CatalogEntry],
        entries: Iterable[CatalogEntry],
        others: Iterable[CatalogEntry],
    ) -> None:
        self.entries = {entry.name: entry for entry in entries}
        self.refusals: dict[str, str] = {}
        self._change = change
        self._snapshot = change.snapshot
        self._previous = previous
        unchanged = {entry.name: entry for entry in others}
        self._old = {**unchanged, **previous}
        self._new = unchanged | self.entries
        self._edited = {name for name, entry in previous.items() if is_edited([entry], self.entries)}
        self._applied_from: dict[str, int] = {}

    def check(self, checker: QueryChecker) -> None:
        """Check every table that an edit reaches. `checker` has checked the job's new queries."""
        for name in sorted(self._old.keys() & self._new.keys()):
            old = self._old[name]
            causes = self._edited & _list_dependencies(self._old, name)
            if old.kind not in ("stored", "keyed") or not causes & self.entries.keys():
                continue
            if (progress := self._read_progress(old)) is None:
                continue  # It has never been refreshed.

            if old.kind == "keyed":
                self._check_step_key(old, progress)
            if reason := self._check_query(old, progress, checker):
                self._refuse_queries(causes, f"table {name} cannot be changed: {reason}")

    def record(self) -> None:
        """Add the outcome to the change, once the job has taken its tables."""
        change = self._change
        for name in self.entries.keys() | self._previous.keys():
            refusal = self.refusals.get(name, "").encode()
            if refusal != self._snapshot.progress.read_state(name + REFUSED):
                change.states[name + REFUSED, 0] = refusal
        change.warnings += [f"{reason}. The previous definition stays" for reason in sorted({*self.refusals.values()})]

        applied = self._edited - self.refusals.keys()
        for name, horizon in self._applied_from.items():
            if not applied & _list_dependencies(self._old, name):
                continue
            change.warnings.append(f"table {name}: {describe_partial_change(DEFINITION, horizon)}")
            owner = self._new[name].progress_name
            for slot in range(SLOTS):
                if (progress := change.read_progress(owner, slot)) is not None:
                    progress = replace(progress, applied_from=progress.applied_from | {DEFINITION: horizon})
                    change.states[owner + REFRESH, slot] = msgspec.json.encode(progress)

    def _read_progress(self, entry: CatalogEntry) -> Progress | None:
        """Return the progress of the slot that is frozen furthest."""
        slots = [self._change.read_progress(entry.progress_name, slot) for slot in range(SLOTS)]
        started = [*filter(None, slots)] or read_released_progress(self._snapshot, entry.progress_name)
        return max(started, key=lambda progress: progress.horizon, default=None)

    def _check_query(self, old: CatalogEntry, progress: Progress, checker: QueryChecker) -> str:
        """Return why the new query of a stored table is refused. Note from when a query or a step's input applies."""
        snapshot = self._snapshot
        new = self._new[old.name]
        # The views of a table that was released are no longer in the lake.
        views = {name: view.query for name, view in self._new.items() if view.kind == "view" and name not in self._old}
        describe = partial(describe_source, snapshot, reader=old.progress_name, query=old.select)
        try:
            old_plan = plan_query(old.name, old.select, views | list_views(snapshot), describe, old.timezone)
            new_plan = checker.plan(old.name, new.select, new.timezone)
        except RejectError:
            return ""  # Registration or the engine reports a definition that has no plan.
        if old.kind == "stored" and progress.shape == old_plan.shape and not progress.windows:
            self._complete_progress(old.name, old_plan)

        lost = find_lost_horizon(old_plan, read_retentions(snapshot.progress, old_plan.tables))
        horizon = max(progress.horizon, lost)
        is_stored = old.kind == new.kind == "stored"
        is_same = new_plan.shape == old_plan.shape or new_plan.windows == old_plan.windows
        changes_windows = not is_same and has_other_windows(new_plan, progress)
        if is_stored and changes_windows and progress.horizon > BEFORE_ALL:
            return OTHER_WINDOWS

        time = old_plan.time if old.kind == "stored" else ROW_TS_COLUMN
        if not has_results(snapshot, old.name, clip_region(EVERYTHING, end=horizon), time):
            return ""  # Nothing is frozen, so all results are computed again.
        if old.kind == "stored" and new.kind in ("view", "final"):
            return (
                f"it has frozen results that cannot be recomputed, so it cannot become {KIND_NAMES[new.kind]}; give "
                "the new table another name"
            )
        if is_stored and changes_windows:
            return OTHER_WINDOWS
        if is_stored:
            columns = _list_columns(checker, old.name, new_plan) or progress.columns
            if reason := explain_hidden_columns(snapshot, old.name, time, replace(progress, horizon=horizon), columns):
                return reason
            if keys := list_changed_keys(old_plan, new_plan):
                return (
                    f"its results before {format_time(horizon)} are frozen by retention, and are grouped by other keys "
                    f"(changed: {', '.join(keys)}); give the table another name, or keep the keys and select further "
                    "columns with an aggregate such as max()"
                )

        keeps_results = old.kind == "keyed" and old.select == new.select and is_same  # Only its views are edited.
        if new_plan.sql != old_plan.sql and not keeps_results:
            self._applied_from[old.name] = horizon
        return ""

    def _complete_progress(self, table: str, plan: Plan) -> None:
        """Add what an earlier release did not store about a table's plan, while that plan is still known."""
        if (progress := self._change.read_progress(table)) is not None:
            progress = replace(progress, windows=plan.windows, carry=plan.carry)
            self._change.states[table + REFRESH, 0] = msgspec.json.encode(progress)

    def _refuse_queries(self, causes: set[str], reason: str) -> None:
        """Keep the previous queries of `causes`, and the edited ones that read them or that those read."""
        pending = [*causes]
        while pending:
            name = pending.pop()
            kinds = {self._old[name].kind, self._new.get(name, self._old[name]).kind}
            if name in self.refusals or not kinds <= {*_QUERY_KINDS}:
                continue

            self.entries[name] = self._previous[name]
            self.refusals[name] = reason
            if "final" in kinds and (late := name + LATE_SUFFIX) in self._previous:
                self.entries[late] = self._previous[late]
            elif "final" in kinds:
                self.entries.pop(name + LATE_SUFFIX, None)

            pending += self._edited & _list_dependencies(self._old, name)
            pending += [other for other in self._edited if name in _list_dependencies(self._new, other)]

    def _check_step_key(self, old: CatalogEntry, progress: Progress) -> None:
        # The results still have the key from before an edit that the step waits with.
        key = (progress.earlier[0] if progress.earlier else old).options["key"]
        if self._new[old.name].options.get("key", key) == key:
            return

        retentions = read_retentions(self._snapshot.progress, progress.keep_from)
        horizon = max([progress.horizon, *(retention.cutoff for retention in retentions.values())])
        has_frozen_results = has_results(self._snapshot, old.name, clip_region(EVERYTHING, end=horizon), ROW_TS_COLUMN)
        if not (has_frozen_results or StateTable(old.job, old.progress_name).has_state_before(self._snapshot, horizon)):
            return  # Nothing is frozen, so the step can start afresh with the new key.

        for name, entry in self.entries.items():
            if entry.kind == "keyed" and entry.progress_name == old.progress_name:
                self.entries[name] = replace(entry, options=entry.options | {"key": key})
                self.refusals[name] = (
                    f"table {old.progress_name} cannot be changed: its results and states before "
                    f"{format_time(horizon)} are frozen by retention with the key ({', '.join(key)}); restore that "
                    "key, or give the step another table"
                )


def _list_dependencies(catalog: Mapping[str, CatalogEntry], name: str) -> set[str]:
    """Return `name` and all that it reads, directly or through other definitions."""
    names: set[str] = set()
    pending = [name]
    while pending:
        if (current := pending.pop()) not in names:
            names.add(current)
            if current in catalog:
                pending += catalog[current].reads
    return names


def _list_columns(checker: QueryChecker, table: str, plan: Plan) -> tuple[str, ...]:
    """Return the columns of a query's result, or none if only its first refresh can tell."""
    checked = checker.checked.get(table)
    if checked is not None and checked.schema is not None:
        return tuple(checked.schema.names)
    input_columns = tuple(name for source in plan.sources.values() for name in source.columns)
    if plan.columns == input_columns or "" in plan.columns:
        return ()
    return plan.columns
