"""The commands `edgewater dead-letters list|show|discard|replay`.

The first three come from the `lake` package. `replay` is defined here because it needs jobs and mappings.

Limits: `replay` processes the newest `--limit` dead letters, and prints the reasons for FAILURES_SHOWN_MAX failures.
"""

import argparse
import copy
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.settings.loading import load_settings
from edgewater.settings.project import find_settings_file, read_project_files, read_project_timezone
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from lake.cli.dead_letters import add_dead_letter_commands, add_limit_option, add_selection_options, parse_selection
from lake.cli.shared_options import DIRECTORY, add_command, open_selected_commits
from stream_jobs.cli.lake_option import check_first_host
from stream_jobs.cli.progress_bar import show_progress
from stream_jobs.cli.rerun import RerunOptions, add_accept_failures_option, rerun_steps

if TYPE_CHECKING:
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from lake.transaction_log.log_state import PositionState
    from stream_jobs.dead_letters.replay import ReplayOutcome
    from stream_jobs.ingest.mappings.enrolled_devices import Enrollment
    from stream_jobs.jobs.job import Job

LIMIT = 100_000
FAILURES_SHOWN_MAX = 20

_DESCRIPTION = """\
Use this after you have fixed a job's step or a mapping, or upgraded Edgewater. One transaction writes the rows and
deletes the dead letter. Dead letters that still fail are kept. A step with key= is rerun, which replaces the results
of all its keys from the earliest selected row on, unless newly failing rows would cost stored results."""


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater dead-letters`."""
    commands = add_dead_letter_commands(parser)
    replay = add_command(
        commands,
        "replay",
        _run_replay,
        "reprocess dead letters after their cause is fixed",
        "  edgewater dead-letters replay --job alerts\n"
        "  edgewater dead-letters replay --mapping meters\n"
        "  edgewater dead-letters replay edgewater.batches/0/1234\n"
        "  edgewater dead-letters replay --job alerts --jobs alerts.py\n"
        "  edgewater dead-letters replay --all --config edgewater.toml --dry-run\n",
        _DESCRIPTION,
    )
    add_selection_options(replay, "replay")
    add_limit_option(replay, LIMIT)
    replay.add_argument(
        "--jobs",
        nargs="+",
        type=Path,
        default=[],
        metavar="FILE.py",
        help="job files to run besides the project's; each gets its own dead letters and the unreadable ones",
    )
    replay.add_argument(
        "--config",
        type=Path,
        default=None,
        metavar="FILE.toml",
        help="file with the [[mappings]] of third-party devices",
    )
    replay.add_argument("--dry-run", action="store_true", help="show what would be replayed, and change nothing")
    add_accept_failures_option(replay)


def _run_replay(arguments: argparse.Namespace) -> int:
    from lake.dead_letters.search import get_dead_letter, is_of_stateful_step, list_dead_letters
    from lake.project_zone import find_timezone
    from stream_jobs.jobs.loader import load_job

    timezone = read_project_timezone(arguments.config)
    if arguments.jobs:
        _check_host(arguments)
    given_jobs = [load_job(file, timezone, with_version=True) for file in arguments.jobs]

    with open_selected_commits(arguments) as commits:
        settings_file = find_settings_file(arguments.config, arguments.dir)
        letter_filter = parse_selection(arguments, find_timezone(commits, settings_file))
        snapshot = commits.snapshot()
        if arguments.ids:
            ids = dict.fromkeys(arguments.ids)
            letters = [_strip_payload(get_dead_letter(snapshot, letter_id)) for letter_id in ids]
            total = len(letters)
        else:
            letters, total = list_dead_letters(snapshot, letter_filter, arguments.limit)
            letters.reverse()

        jobs = _index_jobs(snapshot, [*given_jobs, *_load_project_jobs(arguments, commits, letters, given_jobs)])
        messages = [letter for letter in letters if not is_of_stateful_step(letter)]
        rows_by_job: dict[str, list[Mapping[str, Any]]] = {}
        for letter in filter(is_of_stateful_step, letters):
            rows_by_job.setdefault(letter["job"], []).append(letter)

        # Messages come first, because their rows may be input of the steps that are rerun.
        outcome = _replay_messages(arguments, commits, jobs, messages)
        has_new_rows = outcome.written > 0
        for job_id, rows in rows_by_job.items():
            outcome.add(_rerun_failed_rows(arguments, commits, job_id, jobs.get(job_id), rows))

        _print_outcome(outcome, dry_run=arguments.dry_run)
        if total > len(letters):
            print(f"(only the newest {len(letters):,} of {total:,} were selected; raise --limit, or run it again)")
        if has_new_rows:
            _warn_about_stale_jobs(commits.list_positions(), [load_job().name, *jobs], messages)
    return 1 if outcome.left else 0


def _check_host(arguments: argparse.Namespace) -> None:
    if not arguments.dry_run:
        check_first_host(Path(arguments.dir or DIRECTORY), "edgewater dead-letters replay")


def _index_jobs(snapshot: InternalSnapshot, jobs: Sequence[Job]) -> dict[str, Job]:
    """Return the jobs by their ids, which dead letters and positions have. An id is the name before any renaming."""
    from lake.derived.catalog_listing import list_entries
    from lake.snapshots.catalog import find_job_id

    entries = list_entries(snapshot)
    return {find_job_id(entries, job.name) or job.name: job for job in jobs}


def _load_project_jobs(
    arguments: argparse.Namespace, commits: Commits, letters: Sequence[Mapping[str, Any]], given_jobs: Sequence[Job]
) -> list[Job]:
    """Return the project's jobs that `letters` need besides `given_jobs`."""
    from stream_jobs.dead_letters.project_jobs import find_needed_jobs, load_project_jobs

    names = find_needed_jobs(commits.snapshot(), commits.list_positions(), letters)
    names -= {job.name for job in given_jobs}
    if not names:
        return []

    settings_file = arguments.config
    if not read_project_files(settings_file):  # --config may name a file that has only a mapping.
        settings_file = find_settings_file(None, arguments.dir)
    jobs = load_project_jobs(settings_file, names)
    if jobs:
        _check_host(arguments)
    return jobs


def _replay_messages(
    arguments: argparse.Namespace, commits: Commits, loaded: Mapping[str, Job], letters: Sequence[Mapping[str, Any]]
) -> ReplayOutcome:
    from edgewater.settings.toml_file import TomlFile
    from lake.api import Lake
    from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones
    from lake.user_transactions.guard import AppendGuard
    from stream_jobs.dead_letters.decode import DeadLetterConverter, FindWritten
    from stream_jobs.dead_letters.replay import replay_dead_letters
    from stream_jobs.ingest.mappings.definition.config import load_mappings
    from stream_jobs.ingest.mappings.owner_file import read_owners
    from stream_jobs.ingest.mappings.settings import MappingSettings
    from stream_jobs.jobs.loader import load_job

    jobs = [load_job()]
    for job_id, job in loaded.items():
        jobs.append(copy.copy(job))
        jobs[-1].name = job_id
    has_mappings = arguments.config is not None and "mappings" in TomlFile.read(arguments.config).tables
    mappings = load_mappings(arguments.config) if has_mappings else ()
    settings = load_settings(MappingSettings, "mapping", file=arguments.config)
    directory = Path(arguments.dir or DIRECTORY)
    enrollment = _read_enrollment(directory)
    owners = read_owners(Path(settings.run_dir) if settings.run_dir else _find_run_dir(directory))
    lake = Lake(commits)

    def create_converter(written: FindWritten) -> DeadLetterConverter:
        tombstones = decode_tombstones(commits.read_position(*TOMBSTONES_POSITION).state)
        return DeadLetterConverter(
            jobs,
            mappings,
            settings.payload_bytes_max,
            lake.check,
            written,
            tombstones,
            commits.list_positions(),
            enrollment,
            owners,
            check_stream=AppendGuard(commits, commits.clock).check_stream,
        )

    with show_progress(len(letters), "dead letters") as report_progress:
        return replay_dead_letters(lake, letters, create_converter, report_progress, dry_run=arguments.dry_run)


def _find_run_dir(directory: Path) -> Path:
    """Return the run directory of a stack, given its folder or the lake in that folder."""
    return directory / "run" if (directory / "run").is_dir() else directory.resolve().parent / "run"


def _read_enrollment(directory: Path) -> Enrollment | None:
    """Return the enrolled devices of a stack, given its folder or the lake in that folder."""
    from stream_jobs.ingest.mappings.enrolled_devices import EnrollmentFile
    from stream_jobs.ingest.mappings.stack_journal import JOURNAL_FOLDER

    if not (directory / JOURNAL_FOLDER).is_dir():
        directory = directory.resolve().parent
    return EnrollmentFile(directory / JOURNAL_FOLDER).read()


def _rerun_failed_rows(
    arguments: argparse.Namespace,
    commits: Commits,
    job_id: str,
    loaded: Job | None,
    letters: Sequence[Mapping[str, Any]],
) -> ReplayOutcome:
    """Rerun each stateful step of a job that has failed for some of `letters`."""
    from lake.dead_letters.search import format_step_letter_id
    from stream_jobs.dead_letters.replay import ReplayOutcome
    from stream_jobs.dead_letters.rerun_plan import FROZEN_REASON, plan_reruns

    plan = plan_reruns(commits.snapshot(merged=False), job_id, loaded, letters)
    outcome = ReplayOutcome(left=plan.left)
    if loaded is None:
        return outcome

    step_names = {step.tables[0]: step.name for step in loaded.stateful_steps}
    for rerun in plan.reruns:
        print(f"rerunning step {step_names[rerun.step]} of job {loaded.name}", flush=True)
        options = RerunOptions(
            directory=Path(arguments.dir or DIRECTORY),
            since=rerun.since,
            is_preview=arguments.dry_run,
            accepts_failures=arguments.accept_failures,
            only_step=rerun.step,
        )
        result = rerun_steps(commits, loaded, options)
        if result.remedy:
            if not arguments.dry_run:
                print(f"nothing was replaced; {result.remedy}", file=sys.stderr)
            reason = f"the rerun of step {step_names[rerun.step]} is refused, because it would cost stored results"
            outcome.left += [(letter_id, reason) for letter_id in rerun.ids]
            continue

        changes = result.letters
        outcome.written += len(changes.cleared)
        outcome.left += [(letter_id, FROZEN_REASON) for letter_id in rerun.ids if letter_id in changes.frozen]
        outcome.left += [(format_step_letter_id(rerun.step, row["payload"]), row["reason"]) for row in changes.failing]
    return outcome


def _warn_about_stale_jobs(
    positions: Mapping[tuple[str, int], PositionState],
    replayed_jobs: Sequence[str],
    letters: Sequence[Mapping[str, Any]],
) -> None:
    """Name the jobs whose tables do not pick up the replayed rows automatically."""
    from edgewater.protocol.fixed_phrases import was_too_new

    omitted_jobs = sorted(
        {job for (job, _), position in positions.items() if position.topic_id}.difference(replayed_jobs)
    )
    if omitted_jobs and any(letter["job"] is None and not was_too_new(letter["reason"]) for letter in letters):
        print(f"some of these were new to all jobs, but {', '.join(omitted_jobs)} did not get them: not in --jobs")


def _strip_payload(letter: dict[str, Any]) -> dict[str, Any]:
    return {**letter, "payload": None, "payload_bytes": len(letter["payload"] or b"")}


def _print_outcome(outcome: ReplayOutcome, *, dry_run: bool) -> None:
    from lake.dead_letters.search import summarize_reason
    from stream_jobs.dead_letters.replay import ReplayOutcome

    if outcome == ReplayOutcome():
        print("no dead letters match")
        return

    would_be = "would be " if dry_run else ""
    if outcome.written or outcome.tables:
        tables = ", ".join(f"{count_of(rows, 'row')} to {table}" for table, rows in sorted(outcome.tables.items()))
        print(f"{count_of(outcome.written, 'dead letter')} {would_be}replayed{f', adding {tables}' if tables else ''}")
    if outcome.known:
        print(
            f"{count_of(outcome.known, 'dead letter')} {would_be}deleted, "
            "because the rows are already in the lake or were erased"
        )
    if outcome.gone:
        print(f"{count_of(outcome.gone, 'dead letter')} replayed by another process in the meantime")
    if outcome.left:
        print(f"{count_of(len(outcome.left), 'dead letter')} could not be replayed:")
    for identifier, reason in outcome.left[:FAILURES_SHOWN_MAX]:
        print(f"  {escape_text(identifier)}  {escape_text(summarize_reason(reason))}")
    if len(outcome.left) > FAILURES_SHOWN_MAX:
        print(f"  ... and {len(outcome.left) - FAILURES_SHOWN_MAX:,} more")
    if traced := next((item for item in outcome.left if "\n" in item[1].strip()), None):
        print(f"\n{escape_text(traced[0])} now fails with:")
        for line in traced[1].splitlines():
            print(f"  {escape_text(line.expandtabs())}")
