"""The commands `edgewater dead-letters list|show`, which show what could not be written and why.

Limits: `list` prints `--limit` dead letters. `show` truncates a large payload unless `--raw` is given.
"""

from __future__ import annotations

import argparse
import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, quote_value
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
from lake.cli.since_option import parse_since

if TYPE_CHECKING:
    from lake.dead_letters.search import DeadLetterFilter

__all__ = ["add_dead_letter_commands", "add_filter_options", "add_limit_option", "parse_filter_options"]

LIMIT = 20

_ID_HELP = """\
A dead letter's id is its origin: topic/partition/offset in the log, or device/epoch/seq if the device itself rejected
the input. The suffixes #2, #3 ... distinguish dead letters with the same origin."""


def add_dead_letter_commands(parser: argparse.ArgumentParser) -> argparse._SubParsersAction[argparse.ArgumentParser]:
    """Add `list` and `show` to `edgewater dead-letters`, and return the subparsers so that more can be added."""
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
    add_filter_options(list_parser)
    add_limit_option(list_parser, LIMIT)
    add_json_option(list_parser)
    show = add_command(
        commands,
        "show",
        _run_show,
        "show one dead letter: its origin, full reason and payload",
        "  edgewater dead-letters show edgewater.batches/0/1234\n"
        "  edgewater dead-letters show edgewater.batches/0/1234 --raw > payload\n",
        _ID_HELP,
    )
    show.add_argument("id", metavar="ID", help="from `edgewater dead-letters list`")
    output_format = show.add_mutually_exclusive_group()
    output_format.add_argument("--raw", action="store_true", help="write only the payload's bytes, to a file or a pipe")
    output_format.add_argument("--json", action="store_true", help="print one JSON object, with the payload in base64")
    return commands


def add_filter_options(parser: argparse.ArgumentParser) -> None:
    """Add `--device`, `--job` and `--since`, which `parse_filter_options()` reads."""
    parser.add_argument("--device", metavar="NAME", help="only dead letters from this device")
    parser.add_argument("--job", metavar="NAME", help="only dead letters that this job rejected")
    parser.add_argument("--since", metavar="TIME", help="only since this time: 30min, 2h, 7d ago, or 2026-01-01T00:00Z")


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


def parse_filter_options(arguments: argparse.Namespace) -> DeadLetterFilter:
    """Return the filter that the options describe. Raise RejectError if `--since` is invalid."""
    from lake.dead_letters.search import DeadLetterFilter

    since = None if arguments.since is None else parse_since(arguments.since, datetime.now(UTC))
    return DeadLetterFilter(arguments.device, arguments.job, since)


def _run_list(arguments: argparse.Namespace) -> None:
    from lake.dead_letters.search import list_dead_letters

    letters, total = list_dead_letters(
        open_selected_commits(arguments).snapshot(), parse_filter_options(arguments), arguments.limit
    )
    if arguments.json:
        print_json(letters)
        return
    rows = [
        {
            "id": letter["id"],
            "time": _format_time(letter["received_at"]),
            "device": letter["device"],
            "job": letter["job"],
            # For a record of the message log, the topic is already part of the id.
            "place": None if letter["offset"] is not None else letter["topic"],
            "reason": (letter["reason"] or "").strip().partition("\n")[0],
        }
        for letter in letters
    ]
    used = [name for name in ("id", "time", "reason", "device", "job", "place") if any(row[name] for row in rows)]
    print_table(
        [{name: row[name] for name in used} for row in rows], _get_empty_message(arguments), whole=("id", "time")
    )
    if total > len(rows):
        print(f"({len(rows):,} of {total:,}; --limit, --since, --device and --job select others)")


def _get_empty_message(arguments: argparse.Namespace) -> str:
    has_filter = any(value is not None for value in (arguments.device, arguments.job, arguments.since))
    return "no dead letters match" if has_filter else "no dead letters"


def _run_show(arguments: argparse.Namespace) -> None:
    from edgewater.text.tables import escape_text
    from lake.dead_letters.payload_preview import format_message_preview
    from lake.dead_letters.search import format_payload, get_dead_letter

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
    for name in ("id", "received_at", "device", "job", "topic", "partition", "offset", "epoch", "seq"):
        if letter[name] is not None:
            value = _format_time(letter[name]) if name == "received_at" else str(letter[name])
            print(f"{name.replace('_at', ''):<10}{escape_text(value)}")
    print("\nreason")
    for line in (letter["reason"] or "(none)").splitlines():
        print(f"  {escape_text(line.expandtabs())}")
    print(f"\npayload, {count_of(len(payload or b''), 'byte')}")
    width = get_terminal_width()
    lines = format_message_preview(payload, None if width is None else width - 2, get_ellipsis())
    for line in format_payload(payload) if lines is None else lines:
        print(f"  {line}".rstrip())


def _format_time(timestamp: Any) -> str:
    return "" if timestamp is None else f"{timestamp:%Y-%m-%d %H:%M:%S}Z"
