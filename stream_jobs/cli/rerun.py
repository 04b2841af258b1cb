"""The command `edgewater jobs rerun FILE.py`, which backfills a job's stateful steps with the file's current code."""

import argparse
import copy
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import StopError
from edgewater.settings.project import find_settings_file, read_project_timezone
from edgewater.text.durations import Purpose
from edgewater.text.plurals import count_of
from edgewater.text.tables import escape_text
from lake.cli.time_options import TIME_FORMATS
from stream_jobs.cli.lake_option import add_lake_option, check_first_host
from stream_jobs.cli.progress_bar import show_progress

if TYPE_CHECKING:
    import pyarrow as pa

    from lake.commits import Commits
    from lake.refresh.catalog_change import CatalogChange
    from lake.snapshots.catalog import CatalogEntry
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from stream_jobs.engine.steps.protocol import StepDescription
    from stream_jobs.engine.steps.rerun import LetterChanges, Rerun
    from stream_jobs.engine.steps.results import Difference
    from stream_jobs.jobs.job import Job

_DIFF_ROWS_MAX = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class RerunOptions:
    directory: Path
    """The folder for the journal."""
    since: datetime | None
    is_preview: bool
    accepts_failures: bool
    only_step: str | None = None
    """The id of the step to rerun, or None for all of the job's stateful steps."""


@dataclass(frozen=True, slots=True)
class RerunOutcome:
    letters: LetterChanges
    remedy: str = ""
    """What the user can do if the rerun is refused, or would be. It is "" otherwise."""


def add_rerun_command(commands: Any, directory: str) -> None:
    """Add `rerun` to `edgewater jobs`. `directory` is the default of `--dir`."""
    rerun = commands.add_parser(
        "rerun",
        help="backfill: reprocess past rows with a changed job",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Run the job's stateful and stored steps over all rows in the lake, and replace their previous "
        "results and dead letters. Nothing is replaced if newly failing rows would cost stored results. "
        "Tables that are defined by SQL queries need no backfill.",
        epilog="examples:\n  edgewater jobs rerun hot.py --diff\n  edgewater jobs rerun hot.py --from 2026-01-01\n",
    )
    rerun.add_argument("file", type=Path, metavar="FILE.py", help="the job file")
    add_lake_option(rerun, directory)
    rerun.add_argument(
        "--from", dest="since", metavar="TIME", help=f"keep earlier results; the start is {TIME_FORMATS}"
    )
    rerun.add_argument("--diff", action="store_true", help="show what would change, and change nothing")
    add_accept_failures_option(rerun)
    rerun.set_defaults(run=_run_backfill)


def add_accept_failures_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--accept-failures", action="store_true", help="replace the results even if newly failing rows lose theirs"
    )


def _run_backfill(arguments: argparse.Namespace) -> int:
    from lake.commits import open_commits
    from lake.dead_letters.search import summarize_reason
    from lake.project_zone import find_timezone
    from lake.query.timestamps import parse_time_option
    from lake.stores.location import locate_lake
    from stream_jobs.jobs.loader import load_job

    if not arguments.diff:
        check_first_host(arguments.dir, "edgewater jobs rerun")
    settings_file = find_settings_file(None, arguments.dir)
    job = load_job(arguments.file, read_project_timezone(settings_file), with_version=True)
    if not job.stateful_steps:
        raise StopError(
            f"job {job.name} has no step with key= or stored=True: SQL tables already include past rows, and other "
            "steps cannot be backfilled; give such a step stored=True and a new table"
        )

    with open_commits(locate_lake(arguments.dir) or arguments.dir) as lake:
        since = None
        if arguments.since is not None:
            timezone = find_timezone(lake, settings_file)
            since = parse_time_option(arguments.since, datetime.now(UTC), timezone, "--from", Purpose.DELETION)

        options = RerunOptions(
            directory=arguments.dir, since=since, is_preview=arguments.diff, accepts_failures=arguments.accept_failures
        )
        outcome = rerun_steps(lake, job, options)
    if outcome.remedy and not arguments.diff:
        raise StopError(f"nothing was replaced; {outcome.remedy}")

    letters = outcome.letters
    if letters.cleared:
        verb = "would be cleared" if arguments.diff else "cleared"
        print(f"{count_of(len(letters.cleared), 'dead letter')} {verb}")
    if letters.frozen:
        print(
            f"{count_of(len(letters.frozen), 'dead letter')} kept, because retention has frozen the results of that "
            f"time; see `edgewater dead-letters list --job {job.name}`"
        )
    if letters.failing:
        error = summarize_reason(letters.failing[-1]["reason"])
        print(f"{count_of(len(letters.failing), 'row')} failed; last error: {escape_text(error)}")
    return 0


def rerun_steps(lake: Commits, job: Job, options: RerunOptions) -> RerunOutcome:
    """Rerun the stateful steps of `job`, and print how their results change.

    The job is tried before it is registered, so that a refusal leaves the running job as it is.
    """
    from stream_jobs.engine.steps.rerun import LetterChanges

    selected = _select_steps(job, options.only_step)
    journal = _locate_journal(job, options)
    registration = _plan_changed_steps(lake, job)
    for table in _list_edited_inputs(lake.snapshot(held=False, merged=False), selected):
        print(f"note: the rows of {table} are still those of its earlier query, until the job starts", file=sys.stderr)

    trial = _compute(lake, selected, journal, options.since, None if registration is None else registration.entries)
    remedy = _judge(trial, lake, job, options)

    backfill = trial
    if registration is not None and not (remedy or options.is_preview):
        _register_changed_steps(lake, job)
        if registration.edits:
            journal.unlink()  # The trial has not seen the tables and states that were dropped or migrated.
        backfill = _compute(lake, selected, journal, options.since, follows_trial=True)
        if not backfill.is_resumed:
            trial = backfill
            remedy = _judge(trial, lake, job, options)

    if remedy and not options.is_preview:
        # Resuming would repeat the failures even after their cause, such as a bad row or an outage, is gone.
        journal.unlink()
        return RerunOutcome(LetterChanges(), remedy)

    _print_changes(trial)
    letters = trial.compare_letters()
    if not options.is_preview:
        print(f"replaced in transaction {backfill.commit()}")
    journal.unlink()
    return RerunOutcome(letters, remedy)


def _select_steps(job: Job, only_step: str | None) -> Job:
    if only_step is None:
        return job
    selected = copy.copy(job)
    selected.stateful_steps = [step for step in job.stateful_steps if step.tables[0] == only_step]
    return selected


def _judge(trial: Rerun, lake: Commits, job: Job, options: RerunOptions) -> str:
    """Print the failures that would cost stored results, unless the user accepts them, and return the remedy or ""."""
    from stream_jobs.cli.rerun_refusal import can_recompute, describe_losses, describe_remedy
    from stream_jobs.engine.steps.rerun_losses import can_accept

    losses = [*trial.find_losses()]
    if not losses or (options.accepts_failures and can_accept(losses)):
        return ""

    print("\n".join(describe_losses(losses)), file=sys.stderr)
    may_delete = options.since is None and can_recompute(lake.snapshot(merged=False), job)
    remedy = describe_remedy(losses, job.name, may_delete=may_delete)
    if options.is_preview:
        print(f"warning: this rerun would be refused; {remedy}", file=sys.stderr)
    return remedy


def _plan_changed_steps(lake: Commits, job: Job) -> CatalogChange | None:
    """Return what `_register_changed_steps()` would commit. Raise StopError if it is refused, or cannot be tried."""
    from lake.derived.catalog_listing import list_entries
    from lake.refresh.catalog_change import CatalogChange
    from stream_jobs.engine.registration import plan_registration
    from stream_jobs.engine.steps.step_input import plan_step_input

    lake.publish()
    snapshot = lake.snapshot()
    steps = _list_changed_steps(snapshot, job)
    if not steps:
        return None

    change = CatalogChange(snapshot, list_entries(snapshot))
    plan_registration(change, job, {})
    for step in steps:
        missing = plan_step_input(snapshot.with_catalog(change.entries), step).missing
        if missing and any(table in snapshot.tables and snapshot.rows(table) for table in step.tables):
            raise StopError(
                f"nothing was replaced, because step {step.name} needs {', '.join(missing)}, which the lake does not "
                "have; correct the name, or rerun the job once that has rows"
            )
    return change


def _list_changed_steps(snapshot: InternalSnapshot, job: Job) -> list[StepDescription]:
    """Return the steps for which the lake has another definition or none, or other views than the job's file."""
    from stream_jobs.engine.steps.definitions import find_step_owner, list_definitions
    from stream_jobs.engine.steps.local_runner import describe_job

    registered = {entry.name: entry.query for entry in snapshot.catalog if entry.kind == "view"}
    views = {name: query.text for name, query in job.queries.items() if not query.is_materialized}
    edited_views = {name for name, text in views.items() if registered.get(name) != text}

    steps = []
    for step in describe_job(job).steps:
        reads = {name for entry in list_definitions(snapshot.catalog, step.id) for name in entry.reads}
        if reads & edited_views or not find_step_owner(snapshot, job.name, step):
            steps.append(step)
    return steps


def _list_edited_inputs(snapshot: InternalSnapshot, job: Job) -> list[str]:
    """Return the stored and final tables that the steps read, and for which the job's file has another query."""
    from lake.snapshots.catalog import find_owners, find_readers

    step_tables = {table for step in job.stateful_steps for table in step.tables}
    tables = []
    for name, entry in find_owners(snapshot.catalog).items():
        query = job.queries.get(name)
        if query is None or not query.is_materialized or query.text == entry.query:
            continue
        if any(reader.name in step_tables for reader in find_readers(snapshot.catalog, [name])):
            tables.append(name)
    return tables


def _locate_journal(job: Job, options: RerunOptions) -> Path:
    """Return the path of a rerun's journal, which is in the current directory if the lake is not on a disk."""
    name = job.name if options.only_step is None else f"{job.name}-{options.only_step}"
    return (options.directory if options.directory.is_dir() else Path()) / f"rerun-{name}.notes"


def _register_changed_steps(lake: Commits, job: Job) -> None:
    """Register `job`, if the lake has another definition of one of its stateful steps or of their views."""
    from stream_jobs.engine.registration import register_job

    if _list_changed_steps(lake.snapshot(), job):
        register_job(lake, job)


def _compute(
    lake: Commits,
    job: Job,
    journal: Path,
    since: datetime | None,
    catalog: Sequence[CatalogEntry] | None = None,
    *,
    follows_trial: bool = False,
) -> Rerun:
    from stream_jobs.engine.steps.local_runner import LocalRunner
    from stream_jobs.engine.steps.rerun import Rerun

    total = _count_input_rows(lake, job, catalog) if sys.stderr.isatty() else 0
    backfill = Rerun(lake, LocalRunner(job), job.version, journal, since, catalog=catalog)
    if backfill.rows and not follows_trial:
        print(f"resuming after {count_of(backfill.rows, 'row')}")

    with show_progress(total, "rows", backfill.rows) as report_progress:
        backfill.compute(report_progress)
    return backfill


def _print_changes(backfill: Rerun) -> None:
    from lake.derived.status import describe_partial_change

    print("\n".join(line for change in backfill.iter_changes() for line in _format_diff(*change)) or "nothing changes")
    for step, horizon in backfill.find_frozen_ends().items():
        print(f"note: {describe_partial_change(f'step {step}', horizon)}", file=sys.stderr)
    for table, columns in backfill.list_empty_columns().items():
        for column in columns:
            print(f"{table}: column {escape_text(column)} stays in the table, but is empty in all new results")


def _count_input_rows(lake: Commits, job: Job, catalog: Sequence[CatalogEntry] | None) -> int:
    from lake.query.engine import QueryLimits
    from stream_jobs.engine.steps.backfill import count_rerun_rows
    from stream_jobs.engine.steps.local_runner import describe_job
    from stream_jobs.engine.steps.step_input import StepInput

    snapshot = lake.snapshot(merged=False)
    if catalog is not None:
        snapshot = snapshot.with_catalog(catalog)
    return sum(count_rerun_rows(StepInput(snapshot, step, QueryLimits())) for step in describe_job(job).steps)


def _format_diff(table: str, differences: Iterable[Difference]) -> Iterator[str]:
    """Yield the numbers of removed and added results, and the earliest of each."""
    counts: Counter[str] = Counter()
    shown: dict[str, list[str]] = {"-": [], "+": []}
    for difference in differences:
        for sign, rows in (("-", difference.removed), ("+", difference.added)):
            counts[sign] += rows.num_rows
            if rows.num_rows and len(shown[sign]) < _DIFF_ROWS_MAX:
                shown[sign] += _format_earliest_rows(rows, _DIFF_ROWS_MAX - len(shown[sign]))

    if counts.total():
        yield f"{table}: {count_of(counts['-'], 'row')} removed, {counts['+']:,} added"
    for sign, lines in shown.items():
        yield from (f"  {sign} {escape_text(line)}" for line in sorted(lines))
        if counts[sign] > len(lines):
            yield f"  {sign} and {counts[sign] - len(lines):,} more"


def _format_earliest_rows(rows: pa.Table, count: int) -> Iterator[str]:
    from stream_jobs.engine.steps.row_labels import KEY
    from stream_jobs.jobs.keyed_state import ROW_TS_COLUMN

    for row in rows.sort_by(ROW_TS_COLUMN).slice(0, count).to_pylist():
        row.pop(KEY, None)
        yield ", ".join(f"{name} {value}" for name, value in sorted(row.items()) if value is not None)
