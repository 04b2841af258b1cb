"""The command `edgewater jobs rerun FILE.py`, which backfills a job's stateful steps with the file's current code."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import StopError
from edgewater.settings.project import find_settings_file, read_project_timezone
from edgewater.text.plurals import count_of
from edgewater.text.tables import escape_text
from edgewater.text.units import format_duration
from stream_jobs.cli.lake_option import add_lake_option

if TYPE_CHECKING:
    import pyarrow as pa

    from lake.commits import Commits
    from stream_jobs.engine.steps.rerun import LetterChanges
    from stream_jobs.engine.steps.results import Difference
    from stream_jobs.jobs.job import Job

__all__ = ["add_rerun_command", "locate_journal", "register_changed_steps", "rerun_steps"]

_DIFF_ROWS_MAX = 20
_BAR_CHARACTERS = 30


def add_rerun_command(commands: Any, directory: str) -> None:
    """Add `rerun` to `edgewater jobs`. `directory` is the default of `--dir`."""
    rerun = commands.add_parser(
        "rerun",
        help="backfill: reprocess past rows with a changed job",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Run the job's stateful and stored steps over all rows in the lake, and replace their previous "
        "results and dead letters. "
        "Tables that are defined by SQL queries need no backfill.",
        epilog="examples:\n  edgewater jobs rerun hot.py --diff\n  edgewater jobs rerun hot.py --from 2026-01-01\n",
    )
    rerun.add_argument("file", type=Path, metavar="FILE.py", help="the job file")
    add_lake_option(rerun, directory)
    rerun.add_argument("--from", dest="since", metavar="TIME", help="keep the results of rows before this time")
    rerun.add_argument("--diff", action="store_true", help="show what would change, and change nothing")
    rerun.set_defaults(run=_run_backfill)


def _run_backfill(arguments: argparse.Namespace) -> int:
    from lake.commits import open_commits
    from lake.dead_letters.search import summarize_reason
    from lake.location import locate_lake
    from lake.timestamps import parse_time_option
    from stream_jobs.jobs.loader import load_job

    job = load_job(arguments.file, read_project_timezone(find_settings_file(None, arguments.dir)), with_version=True)
    if not job.stateful_steps:
        raise StopError(
            f"job {job.name} has no step with key= or stored=True: SQL tables already include past rows, and other "
            "steps cannot be backfilled; give such a step stored=True and a new table"
        )
    since = parse_time_option(arguments.since, datetime.now(UTC), "--from") if arguments.since else None
    with open_commits(locate_lake(arguments.dir) or arguments.dir) as lake:
        if not arguments.diff:
            register_changed_steps(lake, job)
        journal = locate_journal(arguments.dir, job.name)
        letters = rerun_steps(lake, job, journal, since, is_preview=arguments.diff)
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


def locate_journal(directory: Path, name: str) -> Path:
    """Return the path of a rerun's journal, which is in the current directory if the lake is not on a disk."""
    return (directory if directory.is_dir() else Path()) / f"rerun-{name}.notes"


def register_changed_steps(lake: Commits, job: Job) -> None:
    """Register `job`, if the lake has another definition of one of its stateful steps, or none."""
    from stream_jobs.engine.registration import register_job
    from stream_jobs.engine.steps.local_runner import describe_job
    from stream_jobs.engine.steps.step_engine import find_step_owner

    snapshot = lake.snapshot()
    if any(not find_step_owner(snapshot, job.name, step) for step in describe_job(job).steps):
        register_job(lake, job)


def rerun_steps(
    lake: Commits,
    job: Job,
    journal: Path,
    since: datetime | None,
    *,
    is_preview: bool,
) -> LetterChanges:
    """Rerun the stateful steps of `job`, print how their results change, and return what happens to dead letters."""
    from lake.derived.status import describe_partial_change
    from stream_jobs.engine.steps.rerun import Rerun

    total = _count_input_rows(lake, job) if sys.stderr.isatty() else 0
    backfill = Rerun(lake, job, job.version, journal, since)
    if backfill.rows:
        print(f"resuming after {count_of(backfill.rows, 'row')}")
    backfill.compute(_ProgressBar(total, backfill.rows))
    if sys.stderr.isatty():
        print("\r\x1b[K", end="", file=sys.stderr)
    print("\n".join(line for change in backfill.iter_changes() for line in _format_diff(*change)) or "nothing changes")
    for step, horizon in backfill.find_frozen_ends().items():
        print(f"note: {describe_partial_change(f'step {step}', horizon)}", file=sys.stderr)
    letters = backfill.compare_letters()
    if not is_preview:
        print(f"replaced in transaction {backfill.commit()}")
    journal.unlink()
    return letters


def _count_input_rows(lake: Commits, job: Job) -> int:
    from lake.query.engine import QueryLimits
    from stream_jobs.engine.steps.backfill import count_rerun_rows
    from stream_jobs.engine.steps.local_runner import describe_job
    from stream_jobs.engine.steps.step_input import StepInput

    snapshot = lake.snapshot(merged=False)
    return sum(count_rerun_rows(StepInput(snapshot, step, QueryLimits())) for step in describe_job(job).steps)


class _ProgressBar:
    """Draws a progress bar on standard error, if that is a terminal."""

    def __init__(self, total: int, before: int) -> None:
        self._total = total
        self._initial_rows = before
        self._started_s = time.monotonic()

    def __call__(self, rows: int) -> None:
        if sys.stderr.isatty():
            total = max(self._total, rows)
            left_s = (time.monotonic() - self._started_s) * (total - rows) / (rows - self._initial_rows)
            bar = ("#" * (_BAR_CHARACTERS * rows // total)).ljust(_BAR_CHARACTERS)
            left = f"{format_duration(left_s)} left".ljust(17)  # The padding erases a longer previous text.
            print(f"\r[{bar}] {rows / total:4.0%} of {total:,} rows, {left}", end="", file=sys.stderr)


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
