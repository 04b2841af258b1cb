"""The command `edgewater lake keep-files`, which shows or sets how long replaced files stay for other engines."""

import argparse

from edgewater.text.durations import Purpose, parse_duration_seconds
from edgewater.text.plurals import count_of
from lake.cli.shared_options import add_command, open_selected_commits

_HOUR_S = 3600
_DAY_S = 86_400
_PERIODS = ("1h", "30d")

_DESCRIPTION = """\
Compaction, retention and deletions replace files. By default, the old files and Delta versions are deleted after an
hour, so a Spark query cannot run, and a stream cannot pause, for longer. A longer period takes more space. It does not
extend `query --at`, and an hour after `devices erase` everything from before the erasure is still deleted. The period
is stored in the lake, and workers can keep running."""


def add_keep_files_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = add_command(
        commands,
        "keep-files",
        _run_keep_files,
        "show or set how long replaced files are kept for Spark and other engines",
        "  edgewater lake keep-files\n  edgewater lake keep-files 3d\n",
        _DESCRIPTION,
    )
    parser.add_argument("period", nargs="?", metavar="PERIOD", help="from 1h to 30d; without it, nothing is changed")


def format_delay(delay_s: int) -> str:
    if delay_s % _DAY_S == 0:
        return count_of(delay_s // _DAY_S, "day")
    return "an hour" if delay_s == _HOUR_S else f"{delay_s / _HOUR_S:g} hours"


def _run_keep_files(arguments: argparse.Namespace) -> None:
    from lake.transaction_log.deletion_delay import DELAY_POSITION, encode_deletion_delay, get_deletion_delay_s
    from lake.user_transactions.commit import commit_and_publish

    with open_selected_commits(arguments) as commits:
        if arguments.period is not None:
            new_delay_s = round(parse_duration_seconds(arguments.period, between=_PERIODS, purpose=Purpose.DELETION))
            update = commits.snapshot().progress.update_state(*DELAY_POSITION, encode_deletion_delay(new_delay_s))
            commit_and_publish(commits, commits.prepare({}, [update]))
        delay_s = commits.coordinator.read_state(get_deletion_delay_s)
    print(f"replaced files are kept for {format_delay(delay_s)}")
