"""`edgewater dead-letters list|show|replay`: the lake's own two commands, and the one that needs jobs and mappings.

**Bounds**: the newest `--limit` letters, and the reasons of `LEFT_SHOWN` that stay.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from edgewater.errors import SettingsError
from edgewater.settings.loading import load
from edgewater.text.escaping import escaped
from lake.cli.dead_letters import add_choice, add_dead_letter_commands, add_limit, chosen
from lake.cli.shared_options import add_command, opened_commits

if TYPE_CHECKING:
    from lake.transaction_log.log_state import ChainState
    from stream_jobs.dead_letters.replay import Outcome

__all__ = ["add_commands"]

LIMIT = 100_000
LEFT_SHOWN = 20

_WHAT = """\
What was wrong has been fixed: a job's step, a mapping, or Edgewater itself. The rows are written, and the letter goes,
in one transaction. What cannot be written stays as it is."""


def add_commands(parser: argparse.ArgumentParser) -> None:
    """`edgewater dead-letters ...`."""
    commands = add_dead_letter_commands(parser)
    replay = add_command(
        commands,
        "replay",
        _replay,
        "write what was put aside, after its reason is fixed",
        "  edgewater dead-letters replay edgewater.batches/0/1234\n"
        "  edgewater dead-letters replay --job alerts --jobs alerts.py\n"
        "  edgewater dead-letters replay --all --config edgewater.toml --dry-run\n",
        _WHAT,
    )
    replay.add_argument("ids", nargs="*", metavar="ID", help="from `edgewater dead-letters list`")
    replay.add_argument("--all", action="store_true", help="all there are")
    add_choice(replay)
    add_limit(replay, LIMIT)
    replay.add_argument(
        "--jobs",
        nargs="+",
        type=Path,
        default=[],
        metavar="FILE.py",
        help="job files besides Edgewater's own job: they get what no job could read, and what they put aside",
    )
    replay.add_argument(
        "--config",
        type=Path,
        default=None,
        metavar="FILE.toml",
        help="file with the [[mappings]] of third-party devices",
    )
    replay.add_argument("--dry-run", action="store_true", help="say what would be written, and change nothing")


def _replay(arguments: argparse.Namespace) -> int:
    from lake.api import Lake
    from lake.dead_letters.search import dead_letter, dead_letters
    from stream_jobs.dead_letters.decode import Replay, Written
    from stream_jobs.dead_letters.replay import replay
    from stream_jobs.jobs.loader import load_job
    from stream_jobs.mappings.config import load_mappings
    from stream_jobs.mappings.settings import MappingSettings

    wanted = chosen(arguments)
    is_chosen = any(value is not None for value in (wanted.device, wanted.job, wanted.since))
    if bool(arguments.ids) + arguments.all + is_chosen != 1:
        raise SettingsError("say which: ids, or --device, --job and --since, or --all")
    jobs = [load_job(), *(load_job(file) for file in arguments.jobs)]
    mappings = [] if arguments.config is None else load_mappings(arguments.config)
    settings = load(MappingSettings, "mapping", file=arguments.config)
    commits = opened_commits(arguments)
    here = Lake(commits)
    snapshot = here.snapshot()
    if arguments.ids:
        letters = [_without_payload(dead_letter(snapshot, one)) for one in dict.fromkeys(arguments.ids)]
    else:
        letters = dead_letters(snapshot, wanted, arguments.limit)[0][::-1]

    def begin(written: Written) -> Replay:
        return Replay(jobs, mappings, settings.payload_bytes_max, here.check, written)

    with here:
        outcome = replay(here, letters, begin, dry_run=arguments.dry_run)
    _tell(outcome, dry_run=arguments.dry_run)
    if outcome.written:
        _tell_of_jobs(commits.chains(), [job.name for job in jobs], letters)
    return 1 if outcome.left else 0


def _tell_of_jobs(
    chains: Mapping[tuple[str, int], ChainState], given: Sequence[str], letters: Sequence[Mapping[str, Any]]
) -> None:
    """Name the jobs whose tables do not follow by themselves."""
    from stream_jobs.jobs.job import DEFAULT_JOB
    from stream_jobs.stateful.state_store import remembering

    absent = sorted({job for (job, _), chain in chains.items() if chain.topic_id}.difference(given))
    if absent and any(letter["job"] is None for letter in letters):
        print(f"no job had read some of these; {', '.join(absent)} did not get them now either, for want of --jobs")
    # They take for new what has a higher seq than they have seen.
    behind = remembering(job for job, _ in chains)
    if behind and any(letter["job"] in (None, DEFAULT_JOB) and letter["seq"] is not None for letter in letters):
        print(
            f"{', '.join(behind)} may pass these rows by: `edgewater jobs rerun` brings them to steps with key=, and "
            "any change of its text to a stored query"
        )


def _without_payload(letter: dict[str, Any]) -> dict[str, Any]:
    return {**letter, "payload": None, "payload_bytes": len(letter["payload"] or b"")}


def _tell(outcome: Outcome, *, dry_run: bool) -> None:
    from stream_jobs.dead_letters.replay import Outcome

    if outcome == Outcome():
        print("there are no dead letters of these")
        return
    would = "would be written" if dry_run else "written"
    tables = ", ".join(f"{rows:,} in {table}" for table, rows in sorted(outcome.tables.items()))
    print(f"{_letters(outcome.written)} {would}{f': {tables}' if tables else ''}")
    if outcome.known:
        print(f"{_letters(outcome.known)} had been written before, and {'would go' if dry_run else 'went'}")
    if outcome.gone:
        print(f"{_letters(outcome.gone)} went meanwhile: somebody else replayed them")
    if outcome.left:
        print(f"{_letters(len(outcome.left))} stayed:")
    for identifier, reason in outcome.left[:LEFT_SHOWN]:
        print(f"  {escaped(identifier)}  {escaped(reason.strip().partition(chr(10))[0])}")
    if len(outcome.left) > LEFT_SHOWN:
        print(f"  ... and {len(outcome.left) - LEFT_SHOWN:,} more")


def _letters(count: int) -> str:
    return f"{count:,} dead letter{'s' * (count != 1)}"
