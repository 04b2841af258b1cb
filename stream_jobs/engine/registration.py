"""Register a job's tables in the lake's catalog, so that each has one owner and engines can refresh it.

Guarantees: a job is registered in one transaction, or refused with the remedy and nothing is changed. Checks that
depend on the lake's state apply only to new and changed definitions, so a job that ran before starts again.
"""

import logging
from collections.abc import Iterable, Iterator, Mapping
from functools import partial

import msgspec
from msgspec.structs import replace

from edgewater.errors import RejectError, StopError
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.clock import Clock, SystemClock
from lake.commits import Commits
from lake.derived.catalog_listing import list_entries
from lake.derived.horizons import find_refusal, read_retentions
from lake.derived.inlining import inline_query
from lake.derived.pinned_columns import inherit_pins
from lake.derived.planner import list_views
from lake.query.syntax.analysis import analyze_query
from lake.query.syntax.syntax_tree import format_query
from lake.refresh.catalog_change import CatalogChange, change_catalog
from lake.refresh.placeholders import is_placeholder
from lake.refresh.release import (
    Release,
    drop_rows,
    fence_table,
    forget_table,
    read_release,
    release_table,
    resume_table,
)
from lake.refresh.view_pins import record_view_pins
from lake.snapshots.catalog import KIND_NAMES, CatalogEntry, find_job_id, find_view_zone
from lake.snapshots.progress import SLOTS, Progress
from lake.snapshots.saved_queries import check_determinism
from lake.snapshots.wide_view import WIDE
from lake.tables.own_tables import STATE_TABLES
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.log_state import DROPPED
from lake.transaction_log.regions import BEFORE_ALL
from lake.user_transactions.commit import commit_pending_rows
from stream_jobs.jobs.final_definitions import final_options, find_final_refusal, get_final_s, late_view
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.queries import LATE_SUFFIX, CheckedQuery, QueryChecker
from stream_jobs.jobs.source_gaps import build_arrival_sql
from stream_jobs.jobs.step_inputs import describe_steps_without_rows

from .frozen_edits import FrozenEdits
from .migration import adopt_tables, has_old_state
from .sources.reader import read_stored_sources
from .step_edits import mark_edited_steps
from .steps.local_runner import describe_job, override_keys
from .steps.step_input import check_step_input
from .table_zones import check_view_zones, record_first_zone

_log = logging.getLogger("edgewater.worker")

_RESERVED_NAMES = STATE_TABLES | {WIDE}


def register_job(
    lake: Commits,
    job: Job,
    retention_s: Mapping[str, int] | None = None,
    clock: Clock | None = None,
    *,
    keeps_previous: bool = False,
    warns: bool = True,
) -> str:
    """Make the catalog match `job`, and return the job's id, which names its consumer positions and its state.

    `retention_s` has the ages from the settings, by table. Nothing is committed if the job is unchanged.

    With `keeps_previous`, an edit that would damage frozen results does not stop the job. The tables that it concerns
    keep their definitions, the steps of `job` get their previous keys back, and the reason is stored for `status`.
    Without `warns`, nothing is logged about rows that the job's tables have already.

    Raises:
        StopError: The job is refused. The message has the remedy.
        RetryError: The lake is unavailable.
    """
    snapshot = lake.snapshot()
    if has_old_state(snapshot, find_job_id(list_entries(snapshot), job.name) or job.name):
        commit_pending_rows(lake)  # Migration must see all rows that the earlier release has read.

    plan = partial(
        plan_registration, job=job, retention_s=retention_s or {}, clock=clock, keeps_previous=keeps_previous
    )
    change = change_catalog(lake, plan)
    override_keys(job, {entry.name: entry.options["key"] for entry in change.entries if entry.kind == "keyed"})
    if warns:
        for warning in change.warnings:
            _log.warning("%s", warning)

    if any(entry.job_name == job.name and entry.kind == "view" and WIDE in entry.reads for entry in change.entries):
        try:
            record_view_pins(lake, lake.snapshot())
        except RejectError as error:
            _log.warning("cannot pin the columns of wide for the views of job %s yet: %s", job.name, error)
    return find_job_id(change.entries, job.name) or job.name


def plan_registration(
    change: CatalogChange,
    job: Job,
    retention_s: Mapping[str, int],
    clock: Clock | None = None,
    *,
    keeps_previous: bool = False,
) -> None:
    """Fill in the change that registers `job`. Raise StopError if it is refused."""
    try:
        _Registration(change, job, retention_s).plan((clock or SystemClock()).time_us(), keeps_previous=keeps_previous)
    except RejectError as error:
        raise StopError(f"job {job.name} is refused: {error}") from None


class _Registration:
    def __init__(self, change: CatalogChange, job: Job, retention_s: Mapping[str, int]) -> None:
        self._change = change
        self._snapshot = change.snapshot
        self._job = job
        self._retention_s = retention_s
        self._id = find_job_id(change.entries, job.name) or job.name
        self._previous = {entry.name: entry for entry in change.entries if entry.job == self._id}
        self._others = [entry for entry in change.entries if entry.job != self._id]
        self._forgotten_steps: set[str] = set()

    def plan(self, now_us: int, *, keeps_previous: bool) -> None:
        for entry in self._previous.values():
            if entry.job_name != self._job.name:
                raise RejectError(
                    f"it was renamed to {entry.job_name}; write Job({entry.job_name!r}) in its file, or give a new job "
                    "another name"
                )

        definitions = [*self._list_definitions()]
        if definitions and has_old_state(self._snapshot, self._id):
            self._migrate(definitions, now_us)
        entries = self._merge_definitions(map(self._continue_entry, definitions))
        entries = [inherit_pins(self._snapshot, entry, self._previous.get(entry.name)) for entry in entries]
        entries = [*map(self._assign_zone, entries)]

        unchanged = {entry.name for entry in entries if entry == self._previous.get(entry.name)}
        checker = QueryChecker(self._job, self._snapshot, entries)
        if any(entry.kind == "final" or entry.name not in unchanged for entry in entries):
            checker.check_all(unchanged)
        entries = self._merge_definitions([*entries, *self._list_late_views(entries, checker.checked)])

        previous = self._list_released(entries) | self._previous
        edits = FrozenEdits(self._change, previous, entries, self._others)
        edits.check(checker)
        if edits.refusals and not keeps_previous:
            raise RejectError(min(edits.refusals.values()))
        entries = [*edits.entries.values()]

        changed = [entry for entry in entries if entry != self._previous.get(entry.name)]
        for entry in changed:
            self._check_claim(entry)
        _check_dependencies([*self._others, *entries], changed)
        self._check_readers(changed)
        check_view_zones([*self._others, *entries], changed, checker)

        for entry in changed:
            self._take_table(entry)
            if entry.name not in edits.refusals:
                self._check_retention(entry, checker.checked.get(entry.name, CheckedQuery()))
        self._check_steps({entry.name for entry in changed}, [*self._others, *entries], checker)
        others = {entry.name: entry for entry in self._others}
        mark_edited_steps(self._change, others | previous, others | edits.entries, self._forgotten_steps)

        for name in self._previous.keys() - {entry.name for entry in entries}:
            if self._previous[name].kind not in ("view", "paused"):
                release_table(self._change, self._previous[name])
        self._change.warnings += describe_steps_without_rows(self._job)
        edits.record()
        record_first_zone(self._change, entries, self._job.timezone)
        self._change.entries = [*self._others, *entries]

    def _list_released(self, entries: Iterable[CatalogEntry]) -> dict[str, CatalogEntry]:
        """Return the last definitions of the tables that the job defines again after it had removed them."""
        released = {}
        for entry in entries:
            if (release := self._find_release(entry)) is not None:
                released[entry.name] = replace(release.entry, job=entry.job, job_name=entry.job_name)
        return released

    def _list_definitions(self) -> Iterator[CatalogEntry]:
        define = partial(CatalogEntry, job=self._id, job_name=self._job.name)
        for step in self._job.steps:
            for table in step.tables:
                yield define(name=table, kind="batch", reads=(step.stream.lower(),))

        for keyed in self._job.stateful_steps:
            options: dict[str, object] = {"step": keyed.tables[0], "key": [*keyed.key]}
            if keyed.is_batch:
                options["batch"] = True  # The retention of an earlier release would not wait for a new kind.
            for table in keyed.tables:
                yield define(name=table, kind="keyed", reads=(keyed.stream.lower(),), options=options)

        for name, query in self._job.queries.items():
            reads = analyze_query(query.text).tables
            if query.final_s is None:
                yield define(name=name, kind="stored" if query.stored else "view", query=query.text, reads=reads)
            else:
                options = final_options(None, None, query.final_s)
                yield define(name=name, kind="final", query=query.text, reads=reads, options=options)

    def _migrate(self, definitions: list[CatalogEntry], now_us: int) -> None:
        """Adopt the tables that the job wrote in an earlier release, and pause those that have another writer."""
        writers = [entry for entry in (*definitions, *self._others) if entry.kind not in ("view", "paused")]
        own = [entry for entry in definitions if entry.kind in ("stored", "final", "keyed")]
        for entry in own:
            rival = next((other for other in writers if other.name == entry.name and other is not entry), None)
            if rival is None:
                continue

            reason = (
                f"{KIND_NAMES[rival.kind]} of job {rival.job_name} is also named {entry.name}, and a table can have "
                "only one writer; give the tables new names"
            )
            # A step cannot run for only some of its tables.
            paused = [entry]
            if step := entry.options.get("step"):
                paused = [other for other in own if other.options.get("step") == step]
            for table in paused:
                self._previous[table.name] = replace(table, kind="paused", options={"reason": reason})

        active = [entry for entry in definitions if self._continue_entry(entry).kind != "paused"]
        adopted = adopt_tables(self._change, self._id, self._job, active, self._retention_s, now_us)
        self._previous |= {entry.name: entry for entry in adopted}

    def _continue_entry(self, entry: CatalogEntry) -> CatalogEntry:
        """Return the entry with what it inherits from the table's earlier definition."""
        previous = self._previous.get(entry.name)
        if previous is not None and previous.kind == "paused":
            return previous
        if entry.kind != "final":
            return entry  # Only a final table inherits something: its earlier grace periods.

        progress = self._change.read_progress(entry.name)
        if previous is None and (release := self._find_release(entry)) is not None:
            previous = release.entry
            state = release.progress.get(0)
            progress = msgspec.json.decode(state, type=prepare_type(Progress)) if state else None

        if previous is None or previous.kind != "final":
            return entry
        if get_final_s(previous) == get_final_s(entry):
            return replace(entry, options=previous.options)
        return replace(entry, options=final_options(previous, progress, get_final_s(entry)))

    def _assign_zone(self, entry: CatalogEntry) -> CatalogEntry:
        """Return a query's entry with the zone of its earlier definition, or with the project's if it is new."""
        if not entry.query:
            return entry

        previous = self._previous.get(entry.name)
        if previous is None and (release := self._find_release(entry)) is not None:
            previous = release.entry
        return entry.with_timezone(self._job.timezone if previous is None else previous.timezone)

    def _merge_definitions(self, definitions: Iterable[CatalogEntry]) -> list[CatalogEntry]:
        """Return one entry for each table."""
        entries: dict[str, CatalogEntry] = {}
        for entry in definitions:
            if entry.name in _RESERVED_NAMES:
                raise RejectError(f"table {entry.name} is Edgewater's own; give the table another name")
            if (first := entries.setdefault(entry.name, entry)) is entry:
                continue
            if {first.kind, entry.kind} != {"batch"}:
                raise RejectError(
                    f"table {entry.name} is both {KIND_NAMES[first.kind]} and {KIND_NAMES[entry.kind]}; give each its "
                    "own table, and combine them in a query with UNION ALL"
                )
            entries[entry.name] = replace(first, reads=tuple(sorted({*first.reads, *entry.reads})))
        return [*entries.values()]

    def _list_late_views(
        self, entries: list[CatalogEntry], checked: Mapping[str, CheckedQuery]
    ) -> Iterator[CatalogEntry]:
        for entry in entries:
            if entry.kind != "final":
                continue

            name = entry.name + LATE_SUFFIX
            if (final := checked[entry.name].final) is not None:
                gaps = read_stored_sources(self._snapshot).gaps
                arrival = build_arrival_sql([*self._others, *entries], final.driving.source, gaps)
                query = late_view(final, entry.options, arrival)
                reads = analyze_query(query).tables
                view = replace(entry, name=name, kind="view", query=query, reads=reads, options={})
                yield view.with_timezone(entry.timezone)
            elif name in self._previous:
                yield self._previous[name]

    def _check_claim(self, entry: CatalogEntry) -> None:
        others = [other for other in self._others if other.name == entry.name and other.kind != "paused"]
        for other in others:
            if {other.kind, entry.kind} != {"batch"}:
                raise RejectError(
                    f"table {entry.name} is {KIND_NAMES[other.kind]} of job {other.job_name}; give this one another "
                    f"name, or, if job {other.job_name} has a new name, run "
                    f"`edgewater jobs rename {other.job_name} {entry.job_name}`"
                )
        if entry.kind == "batch" and self._id not in self._snapshot.progress.list_log_consumers():
            self._warn_of_repeated_rows(entry, others)

    def _warn_of_repeated_rows(self, entry: CatalogEntry, others: list[CatalogEntry]) -> None:
        starts = f"job {entry.job_name} starts at the first record of the log"
        if others:
            old = others[0].job_name
            self._change.warnings.append(
                f"job {old} also writes table {entry.name}, and {starts}. If it is the new name of {old}, the table "
                f"gets those rows twice; to continue a job under a new name, run "
                f"`edgewater jobs rename {old} {entry.job_name}` before it starts"
            )
        elif entry.name in self._snapshot.tables and self._snapshot.files(entry.name):
            self._change.warnings.append(
                f"table {entry.name} has rows already, and {starts}. If a renamed or deleted job wrote them, the table "
                "gets them twice"
            )

    def _check_readers(self, entries: Iterable[CatalogEntry]) -> None:
        """Refuse views that would make a stored table of another job nondeterministic."""
        before = list_views(self._snapshot)
        views = before | {entry.name: entry.query for entry in entries if entry.kind == "view"}
        if views == before:
            return

        for reader in self._others:
            if reader.kind not in ("stored", "final", "keyed"):
                continue
            fault = _find_fault(reader, views)
            if fault and not _find_fault(reader, before):
                raise RejectError(f"table {reader.name} of job {reader.job_name} stores one of its views: {fault}")

    def _find_release(self, entry: CatalogEntry) -> Release | None:
        """Return the record of the table's release, if this job was its last owner."""
        release = read_release(self._snapshot, entry.name)
        is_own = release is not None and (release.entry.job == entry.job or release.entry.job_name == entry.job_name)
        return release if is_own else None

    def _take_table(self, entry: CatalogEntry) -> None:
        """Make the job the owner of a table whose definition is new or changed."""
        change = self._change
        snapshot = self._snapshot
        name = entry.name
        previous = self._previous.get(name)
        if previous is None and (release := self._find_release(entry)) is not None:
            previous = release.entry
            resume_table(change, release)

        if previous is not None and previous.kind == entry.kind:
            fence_table(change, entry)
            if previous.options.get("step") != entry.options.get("step"):
                self._forget_step(previous.options["step"], entry)
        elif previous is not None and previous.kind != "view":
            self._change_kind(previous, entry)
        elif entry.kind == "batch":
            forget_table(change, name)
        elif is_placeholder(snapshot, name):
            drop_rows(change, name)
        elif name in snapshot.tables:
            raise RejectError(
                f"the lake has a table {name} with rows of its own; give the job's table another name, or discard "
                f"those rows with `edgewater lake drop {name}`"
            )

        is_dropped = (name + DROPPED, 0) in change.states or snapshot.progress.read_state(name + DROPPED)
        if is_dropped and entry.kind not in ("view", "batch"):
            change.states[name + DROPPED, 0] = b""  # Its readers must not wait for a result that may never come.

    def _check_retention(self, entry: CatalogEntry, checked: CheckedQuery) -> None:
        if checked.plan is None or checked.plan.missing:
            return

        retentions = read_retentions(self._snapshot.progress, checked.plan.tables, self._retention_s)
        progress = self._change.read_progress(entry.name)
        if checked.final is None:
            refusal = find_refusal(checked.plan, progress, retentions)
        else:
            refusal = find_final_refusal(checked.final, get_final_s(entry), progress, retentions)
        if refusal:
            raise RejectError(f"table {entry.name} cannot be {entry.kind}: {refusal}")

    def _check_steps(self, changed: set[str], catalog: list[CatalogEntry], checker: QueryChecker) -> None:
        for step in describe_job(self._job).steps:
            if changed.intersection(step.tables):
                timezone = find_view_zone(catalog, step.input)
                plan = checker.plan(step.id, f"FROM {quote_identifier(step.input)}", timezone)
                check_step_input(step, plan, read_retentions(self._snapshot.progress, plan.tables, self._retention_s))

    def _forget_step(self, step: str, entry: CatalogEntry) -> None:
        """Let a step whose first table has changed start afresh, unless it has frozen results."""
        slots = [self._snapshot.progress.read_progress(step, slot) for slot in range(SLOTS)]
        if any(progress is not None and progress.horizon > BEFORE_ALL for progress in slots):
            raise RejectError(
                f"table {entry.name} has frozen results of the step whose first table is {step}, and a step is "
                f"identified by its first table; name {step} first, or give the tables new names"
            )
        forget_table(self._change, step)
        self._forgotten_steps.add(step)

    def _change_kind(self, previous: CatalogEntry, entry: CatalogEntry) -> None:
        """Start the table afresh, unless that would lose rows which cannot be recomputed."""
        name = entry.name
        progress = self._change.read_progress(entry.name)
        is_recomputable = previous.kind == "stored" and (progress is None or progress.horizon == BEFORE_ALL)
        if name in self._snapshot.tables and self._snapshot.files(name) and not is_recomputable:
            raise RejectError(
                f"table {name} was {KIND_NAMES[previous.kind]} and has rows that cannot be recomputed, so it cannot "
                f"become {KIND_NAMES[entry.kind]}; give the new table another name. The old one keeps its rows until "
                f"you run `edgewater lake drop {name}`, which frees its name"
            )

        fence_table(self._change, previous)
        drop_rows(self._change, name)


def _find_fault(entry: CatalogEntry, views: Mapping[str, str]) -> str:
    try:
        check_determinism(entry.name, format_query(inline_query(entry.name, entry.select, views)))
    except RejectError as error:
        return str(error)
    return ""


def _check_dependencies(catalog: list[CatalogEntry], changed: list[CatalogEntry]) -> None:
    """Refuse a changed entry that closes a cycle, or that makes a batch step read the table of a job."""
    batch_steps = [entry for entry in catalog if entry.kind == "batch"]
    for step in batch_steps:
        for table in catalog:
            if table.name in step.reads and (step in changed or table in changed):
                raise RejectError(
                    f"a step of job {step.job_name} reads the stream {table.name}, but {table.name} is "
                    f"{KIND_NAMES[table.kind]} of job {table.job_name}, and a step without key= gets only what devices "
                    "send; add stored=True to the step, or read the table with job.sql()"
                )

    reads = {entry.name: entry.reads for entry in catalog if entry.kind != "batch"}
    for entry in changed:
        if cycle := _find_path(reads, (entry.name,), set()):
            raise RejectError(f"{' reads '.join(cycle)}; break this cycle")


def _find_path(reads: Mapping[str, Iterable[str]], path: tuple[str, ...], seen: set[str]) -> tuple[str, ...]:
    """Return `path` continued back to its first table, or an empty tuple if that is not possible."""
    for name in reads.get(path[-1], ()):
        if name == path[0]:
            return (*path, name)
        if name not in seen:
            seen.add(name)
            if cycle := _find_path(reads, (*path, name), seen):
                return cycle
    return ()
