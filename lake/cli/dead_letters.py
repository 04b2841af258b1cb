"""The commands `edgewater dead-letters list|show|discard`, for what could not be written.

Limits: `list` prints `--limit` dead letters. `show` truncates a large payload unless `--raw` is given.
"""

import argparse
import dataclasses
import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from edgewater.cli.confirmation import add_yes_option, confirm
from edgewater.errors import RejectError, SettingsError, quote_value
from edgewater.settings.project import find_settings_file
from edgewater.text.plurals import count_of
from lake.cli.shared_options import (
    add_command,
    add_json_option,
    get_binary_stdout,
    get_ellipsis,
    get_terminal_width,
    open_selected_commits,
    print_json,
    print_table,
)
from lake.cli.time_options import TIME_FORMATS, print_local_period
from lake.query.timestamps import parse_deletion_time, parse_time_option

if TYPE_CHECKING:
    from lake.dead_letters.search import DeadLetterFilter
    from lake.snapshots.internal_snapshot import InternalSnapshot

LIMIT = 20
ROWS = 10

_ID_HELP = """\
A dead letter's id is its origin: topic/partition/offset in the log, device/epoch/seq if the device itself rejected the
input, or table/hash for a step with key=. The suffixes #2, #3 ... distinguish dead letters with the same origin."""


def add_dead_letter_commands(parser: argparse.ArgumentParser) -> argparse._SubParsersAction[argparse.ArgumentParser]:
    """Add `list`, `show` and `discard` to `edgewater dead-letters`, and return the subparsers for adding more."""
    commands = parser.add_subparsers(metavar="COMMAND", required=True)
    list_parser = add_command(
        commands,
        "list",
        _run_list,
        "list the messages that could not be written, newest first",
        "  edgewater dead-letters list\n"
        "  edgewater dead-letters list --device pi4 --since 1h\n"
        "  edgewater dead-letters list --job alerts --since 2026-01-01T00:00Z --json\n",
        _ID_HELP,
    )
    _add_filter_options(list_parser)
    add_limit_option(list_parser, LIMIT)
    add_json_option(list_parser)
    show = add_command(
        commands,
        "show",
        _run_show,
        "show one dead letter: its origin, time, traceback and payload",
        "  edgewater dead-letters show edgewater.batches/0/1234\n"
        "  edgewater dead-letters show edgewater.batches/0/1234 --raw > payload\n",
        _ID_HELP,
    )
    show.add_argument("id", metavar="ID", help="from `edgewater dead-letters list`")
    show.add_argument(
        "--rows", type=_parse_limit, default=ROWS, metavar="N", help="the first N rows of a batch; default: %(default)s"
    )
    output_format = show.add_mutually_exclusive_group()
    output_format.add_argument("--raw", action="store_true", help="write only the payload's bytes, to a file or a pipe")
    output_format.add_argument("--json", action="store_true", help="print one JSON object, with the payload in base64")
    discard = add_command(
        commands,
        "discard",
        _run_discard,
        "delete dead letters without processing them",
        "  edgewater dead-letters discard edgewater.batches/0/1234\n"
        "  edgewater dead-letters discard --mapping meters\n"
        "  edgewater dead-letters discard --job alerts --yes\n",
        "A step with key= makes a new dead letter if it fails for the same row again, in a rerun or after a late row.",
    )
    add_selection_options(discard, "discard")
    add_yes_option(discard)
    return commands


def add_selection_options(parser: argparse.ArgumentParser, verb: str) -> None:
    """Add the ways to select dead letters, which `parse_selection()` checks."""
    parser.add_argument("ids", nargs="*", metavar="ID", help="from `edgewater dead-letters list`")
    parser.add_argument("--all", action="store_true", help=f"{verb} all dead letters")
    _add_filter_options(parser)


def parse_selection(arguments: argparse.Namespace, timezone: str, *, is_confirmed: bool = False) -> DeadLetterFilter:
    """Return the filter. Raise SettingsError unless exactly one of ids, a filter and `--all` is given."""
    from lake.dead_letters.search import DeadLetterFilter

    if bool(arguments.ids) + arguments.all + _has_filter(arguments) != 1:
        raise SettingsError(
            "select dead letters in one way: by id, with --device, --job, --mapping, --other and --since, or with --all"
        )

    since = None
    if arguments.since is not None:
        since = parse_deletion_time(arguments.since, datetime.now(UTC), timezone, "--since", is_confirmed=is_confirmed)
    return DeadLetterFilter(arguments.device, arguments.job, since, arguments.mapping, arguments.other)


def _has_filter(arguments: argparse.Namespace) -> bool:
    values = (arguments.device, arguments.job, arguments.mapping, arguments.since)
    return arguments.other or any(value is not None for value in values)


def _add_filter_options(parser: argparse.ArgumentParser) -> None:
    """Add `--device`, `--job`, `--mapping`, `--other` and `--since`."""
    parser.add_argument("--device", metavar="NAME", help="only dead letters from this device")
    parser.add_argument("--job", metavar="NAME", help="only dead letters that this job rejected")
    parser.add_argument("--mapping", metavar="NAME", help="only dead letters that this mapping rejected")
    parser.add_argument("--other", action="store_true", help="only dead letters that no job or mapping rejected")
    parser.add_argument("--since", metavar="TIME", help=f"the start: {TIME_FORMATS}")


def add_limit_option(parser: argparse.ArgumentParser, default: int) -> None:
    """Add `--limit`. It must be at least 1, because 0 would make it look as if there were no dead letters."""
    parser.add_argument(
        "--limit", type=_parse_limit, default=default, metavar="N", help="the newest N; default: %(default)s"
    )


def _parse_limit(text: str) -> int:
    number = int(text) if text.isdecimal() and len(text) < 19 else 0
    if number < 1:
        raise argparse.ArgumentTypeError(f"{quote_value(text)} is not a valid limit; give 1 or more")
    return number


def _run_list(arguments: argparse.Namespace) -> None:
    from lake.dead_letters.details import format_time
    from lake.dead_letters.search import DeadLetterFilter, list_dead_letters, summarize_reason
    from lake.project_zone import find_timezone

    lake = open_selected_commits(arguments)
    snapshot = lake.snapshot()
    since = None
    if arguments.since is not None:
        timezone = find_timezone(lake, find_settings_file(None, arguments.dir))
        since = parse_time_option(arguments.since, datetime.now(UTC), timezone)

    letter_filter = DeadLetterFilter(arguments.device, arguments.job, since, arguments.mapping, arguments.other)
    letters, total = list_dead_letters(snapshot, letter_filter, arguments.limit)
    if arguments.json:
        print_json(letters)
        return
    rows = [
        {
            "id": letter["id"],
            "time": format_time(letter["received_at"]),
            "device": letter["device"],
            "job": letter["job"],
            # For a record of the message log, the topic is already part of the id.
            "place": None if letter["offset"] is not None else letter["topic"],
            "reason": summarize_reason(letter["reason"]),
        }
        for letter in letters
    ]
    used = [name for name in ("id", "time", "reason", "device", "job", "place") if any(row[name] for row in rows)]
    empty_message = "no dead letters match" if _has_filter(arguments) else "no dead letters"
    print_table([{name: row[name] for name in used} for row in rows], empty_message, whole=("id", "time"))
    if total > len(rows):
        print(f"({len(rows):,} of {total:,}; --limit, --since, --device, --job and --mapping select others)")
    if letter_filter.since is not None and (untimed := _count_untimed(snapshot, letter_filter)):
        print(f"(--since leaves out {count_of(untimed, 'dead letter')} that an earlier release stored without a time)")


def _count_untimed(snapshot: InternalSnapshot, letter_filter: DeadLetterFilter) -> int:
    from lake.dead_letters.search import build_filter_condition, count_dead_letters

    where, parameters = build_filter_condition(snapshot, dataclasses.replace(letter_filter, since=None))
    return count_dead_letters(snapshot, f"{where} AND received_at IS NULL", parameters)


def _run_show(arguments: argparse.Namespace) -> None:
    from lake.dead_letters.details import format_details
    from lake.dead_letters.search import get_dead_letter

    if arguments.raw and sys.stdout.isatty():
        raise RejectError(
            "--raw writes bytes that a terminal may interpret as commands; send them into a file or a pipe"
        )
    letter = get_dead_letter(open_selected_commits(arguments).snapshot(), arguments.id)
    payload = letter["payload"]
    if arguments.raw:
        output = get_binary_stdout()
        output.write(payload or b"")
        output.flush()
        return
    if arguments.json:
        print_json([letter])
        return
    print("\n".join(format_details(letter, get_terminal_width(), get_ellipsis(), arguments.rows)))


def _run_discard(arguments: argparse.Namespace) -> None:
    from lake.dead_letters.discard import build_id_condition, discard_dead_letters
    from lake.dead_letters.search import build_filter_condition, count_dead_letters
    from lake.project_zone import find_timezone
    from lake.user_transactions.commit import commit_pending_rows

    with open_selected_commits(arguments) as lake:
        timezone = find_timezone(lake, find_settings_file(None, arguments.dir))
        letter_filter = parse_selection(arguments, timezone, is_confirmed=arguments.yes)
        print_local_period(letter_filter.since, None, timezone)

        commit_pending_rows(lake)
        snapshot = lake.snapshot(held=False)
        if arguments.ids:
            where, parameters = build_id_condition(snapshot, arguments.ids)
        else:
            where, parameters = build_filter_condition(snapshot, letter_filter)
        count = count_dead_letters(snapshot, where, parameters)
        if not count:
            print("no dead letters match")
            return
        print(f"This deletes {count_of(count, 'dead letter')} without processing any. It cannot be undone.")
        confirm(f"Discard {count_of(count, 'dead letter')}?", arguments.yes)
        print(f"discarded {count_of(discard_dead_letters(lake, snapshot, where, parameters), 'dead letter')}")
