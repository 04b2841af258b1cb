"""The commands `edgewater dead-letters list|show|replay`.

`list` and `show` come from the `lake` package. `replay` is defined here because it needs jobs and mappings.

Limits: `replay` processes the newest `--limit` dead letters, and prints the reasons for FAILURES_SHOWN_MAX failures.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import SettingsError
from edgewater.settings.loading import load_settings
from edgewater.text.escaping import escape_text
from lake.cli.dead_letters import add_dead_letter_commands, add_filter_options, add_limit_option, parse_filter_options
from lake.cli.shared_options import add_command, open_selected_commits

if TYPE_CHECKING:
    from lake.transaction_log.log_state import PositionState
    from stream_jobs.dead_letters.replay import ReplayOutcome
from edgewater.text.plurals import count_of

__all__ = ["add_commands"]

LIMIT = 100_000
FAILURES_SHOWN_MAX = 20

_DESCRIPTION = """\
Use this after you have fixed a job's step or a mapping, or upgraded Edgewater. One transaction writes the rows and
deletes the dead letter. Dead letters that still fail are left unchanged."""


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater dead-letters`."""
    commands = add_dead_letter_commands(parser)
    replay = add_command(
        commands,
        "replay",
        _run_replay,
        "reprocess dead letters after their cause is fixed",
        "  edgewater dead-letters replay edgewater.batches/0/1234\n"
        "  edgewater dead-letters replay --job alerts --jobs alerts.py\n"
        "  edgewater dead-letters replay --all --config edgewater.toml --dry-run\n",
        _DESCRIPTION,
    )
    replay.add_argument("ids", nargs="*", metavar="ID", help="from `edgewater dead-letters list`")
    replay.add_argument("--all", action="store_true", help="replay all dead letters")
    add_filter_options(replay)
    add_limit_option(replay, LIMIT)
    replay.add_argument(
        "--jobs",
        nargs="+",
        type=Path,
        default=[],
        metavar="FILE.py",
        help="job files to run besides the default job; each gets its own dead letters and the unreadable ones",
    )
    replay.add_argument(
        "--config",
        type=Path,
        default=None,
        metavar="FILE.toml",
        help="file with the [[mappings]] of third-party devices",
    )
    replay.add_argument("--dry-run", action="store_true", help="show what would be written, and change nothing")


def _run_replay(arguments: argparse.Namespace) -> int:
    from lake.api import Lake
    from lake.dead_letters.search import get_dead_letter, list_dead_letters
    from lake.derived.catalog import find_job_id
    from lake.derived.catalog_listing import list_entries
    from lake.devices.tombstones import TOMBSTONES_POSITION, decode_tombstones
    from stream_jobs.dead_letters.decode import DeadLetterConverter, FindWritten
    from stream_jobs.dead_letters.replay import replay_dead_letters
    from stream_jobs.jobs.loader import load_job
    from stream_jobs.mappings.config import load_mappings
    from stream_jobs.mappings.settings import MappingSettings

    letter_filter = parse_filter_options(arguments)
    has_filter = any(value is not None for value in (letter_filter.device, letter_filter.job, letter_filter.since))
    if bool(arguments.ids) + arguments.all + has_filter != 1:
        raise SettingsError("select dead letters in one way: by id, with --device, --job and --since, or with --all")
    jobs = [load_job(), *(load_job(file) for file in arguments.jobs)]
    mappings = [] if arguments.config is None else load_mappings(arguments.config)
    settings = load_settings(MappingSettings, "mapping", file=arguments.config)
    commits = open_selected_commits(arguments)
    lake = Lake(commits)
    snapshot = commits.snapshot()
    for job in jobs[1:]:
        # Dead letters and positions have the job's id, which is its name before any renaming.
        job.name = find_job_id(list_entries(snapshot), job.name) or job.name
    if arguments.ids:
        letters = [_strip_payload(get_dead_letter(snapshot, letter_id)) for letter_id in dict.fromkeys(arguments.ids)]
    else:
        letters = list_dead_letters(snapshot, letter_filter, arguments.limit)[0][::-1]

    def create_converter(written: FindWritten) -> DeadLetterConverter:
        tombstones = decode_tombstones(commits.read_position(*TOMBSTONES_POSITION).state)
        return DeadLetterConverter(
            jobs, mappings, settings.payload_bytes_max, lake.check, written, tombstones, commits.list_positions()
        )

    with lake:
        outcome = replay_dead_letters(lake, letters, create_converter, dry_run=arguments.dry_run)
    _print_outcome(outcome, dry_run=arguments.dry_run)
    if outcome.written:
        _warn_about_stale_jobs(commits.list_positions(), [job.name for job in jobs], letters)
    return 1 if outcome.left else 0


def _warn_about_stale_jobs(
    positions: Mapping[tuple[str, int], PositionState],
    replayed_jobs: Sequence[str],
    letters: Sequence[Mapping[str, Any]],
) -> None:
    """Name the jobs whose tables do not pick up the replayed rows automatically."""
    from stream_jobs.worker.upgrade_offsets import was_too_new

    omitted_jobs = sorted(
        {job for (job, _), position in positions.items() if position.topic_id}.difference(replayed_jobs)
    )
    if omitted_jobs and any(letter["job"] is None and not was_too_new(letter["reason"]) for letter in letters):
        print(f"some of these were new to all jobs, but {', '.join(omitted_jobs)} did not get them: not in --jobs")


def _strip_payload(letter: dict[str, Any]) -> dict[str, Any]:
    return {**letter, "payload": None, "payload_bytes": len(letter["payload"] or b"")}


def _print_outcome(outcome: ReplayOutcome, *, dry_run: bool) -> None:
    from stream_jobs.dead_letters.replay import ReplayOutcome

    if outcome == ReplayOutcome():
        print("no dead letters match")
        return
    verb = "would be written" if dry_run else "written"
    tables = ", ".join(f"{rows:,} in {table}" for table, rows in sorted(outcome.tables.items()))
    print(f"{count_of(outcome.written, 'dead letter')} {verb}{f': {tables}' if tables else ''}")
    if outcome.known:
        print(
            f"{count_of(outcome.known, 'dead letter')} already in the lake or erased, "
            f"{'would be deleted' if dry_run else 'deleted'}"
        )
    if outcome.gone:
        print(f"{count_of(outcome.gone, 'dead letter')} replayed by another process in the meantime")
    if outcome.left:
        print(f"{count_of(len(outcome.left), 'dead letter')} could not be replayed:")
    for identifier, reason in outcome.left[:FAILURES_SHOWN_MAX]:
        print(f"  {escape_text(identifier)}  {escape_text(reason.strip().partition(chr(10))[0])}")
    if len(outcome.left) > FAILURES_SHOWN_MAX:
        print(f"  ... and {len(outcome.left) - FAILURES_SHOWN_MAX:,} more")
