"""`edgewater dead-letters list|show`: what could not be written, why, and what it was.

**Bounds**: `list` shows `--limit`; `show` part of a large payload, unless `--raw` asks for all.
"""

from __future__ import annotations

import argparse
import sys
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from edgewater.errors import RejectError, quoted
from lake.cli.shared_options import (
    add_command,
    add_json_option,
    binary_output,
    ellipsis,
    opened,
    print_json,
    print_table,
    terminal_width,
)
from lake.cli.since_option import parsed_since

if TYPE_CHECKING:
    from lake.dead_letters.search import Wanted

__all__ = ["add_choice", "add_dead_letter_commands", "add_limit", "chosen"]

LIMIT = 20

_IDS = """\
An id is where it was: topic/partition/offset in the log, or device/epoch/seq for what a device put aside itself;
#2, #3 ... where several share a place."""


def add_dead_letter_commands(parser: argparse.ArgumentParser) -> argparse._SubParsersAction[argparse.ArgumentParser]:
    """Add `list` and `show` below `edgewater dead-letters`; others may be added to what is returned."""
    commands = parser.add_subparsers(metavar="COMMAND", required=True)
    found = add_command(
        commands,
        "list",
        _list,
        "list what could not land, newest first",
        "  edgewater dead-letters list\n"
        "  edgewater dead-letters list --device pi4 --since 1h\n"
        "  edgewater dead-letters list --job alerts --since 2026-01-01T00:00Z --json\n",
        _IDS,
    )
    add_choice(found)
    add_limit(found, LIMIT)
    add_json_option(found)
    show = add_command(
        commands,
        "show",
        _show,
        "show all of one: where it was, the whole reason, the payload",
        "  edgewater dead-letters show edgewater.batches/0/1234\n"
        "  edgewater dead-letters show edgewater.batches/0/1234 --raw > payload\n",
        _IDS,
    )
    show.add_argument("id", metavar="ID", help="from `edgewater dead-letters list`")
    shape = show.add_mutually_exclusive_group()
    shape.add_argument(
        "--raw", action="store_true", help="the payload's bytes, into a file or a pipe, and nothing else"
    )
    shape.add_argument("--json", action="store_true", help="for programs: one JSON object; payload in base64")
    return commands


def add_choice(parser: argparse.ArgumentParser) -> None:
    """`--device`, `--job` and `--since`, for `chosen`."""
    parser.add_argument("--device", metavar="NAME", help="only of this device")
    parser.add_argument("--job", metavar="NAME", help="only those that this job put aside")
    parser.add_argument("--since", metavar="TIME", help="only from then on: 30min, 2h, 7d ago, or 2026-01-01T00:00Z")


def add_limit(parser: argparse.ArgumentParser, default: int) -> None:
    """`--limit`, of 1 or more: with none, letters that are there would seem to be none."""
    parser.add_argument("--limit", type=_limit, default=default, metavar="N", help="the newest N; default: %(default)s")


def _limit(text: str) -> int:
    number = int(text) if text.isdecimal() and len(text) < 19 else 0
    if number < 1:
        raise argparse.ArgumentTypeError(f"{quoted(text)} is no number of letters; give 1 or more")
    return number


def chosen(arguments: argparse.Namespace) -> Wanted:
    """What `add_choice` took. RejectError."""
    from lake.dead_letters.search import Wanted

    since = None if arguments.since is None else parsed_since(arguments.since, datetime.now(UTC))
    return Wanted(arguments.device, arguments.job, since)


def _list(arguments: argparse.Namespace) -> None:
    from lake.dead_letters.search import dead_letters

    letters, total = dead_letters(opened(arguments).snapshot(), chosen(arguments), arguments.limit)
    if arguments.json:
        print_json(letters)
        return
    rows = [
        {
            "id": letter["id"],
            "time": _time(letter["received_at"]),
            "device": letter["device"],
            "job": letter["job"],
            # The log's own topic is in the id.
            "place": None if letter["offset"] is not None else letter["topic"],
            "reason": (letter["reason"] or "").strip().partition("\n")[0],
        }
        for letter in letters
    ]
    used = [name for name in ("id", "time", "reason", "device", "job", "place") if any(row[name] for row in rows)]
    print_table([{name: row[name] for name in used} for row in rows], _nothing(arguments), whole=("id", "time"))
    if total > len(rows):
        print(f"({len(rows):,} of {total:,}; --limit, --since, --device and --job choose)")


def _nothing(arguments: argparse.Namespace) -> str:
    chosen = any(value is not None for value in (arguments.device, arguments.job, arguments.since))
    return "no dead letters of these" if chosen else "no dead letters: all that came has landed"


def _show(arguments: argparse.Namespace) -> None:
    from edgewater.text.tables import escaped
    from lake.dead_letters.payload_preview import message_lines
    from lake.dead_letters.search import dead_letter, payload_lines

    if arguments.raw and sys.stdout.isatty():
        raise RejectError("--raw writes bytes that a terminal may obey; send them into a file or a pipe")
    letter = dead_letter(opened(arguments).snapshot(), arguments.id)
    payload = letter["payload"]
    if arguments.raw:
        output = binary_output()
        output.write(payload or b"")
        output.flush()
        return
    if arguments.json:
        print_json([letter])
        return
    for name in ("id", "received_at", "device", "job", "topic", "partition", "offset", "epoch", "seq"):
        if letter[name] is not None:
            value = _time(letter[name]) if name == "received_at" else str(letter[name])
            print(f"{name.replace('_at', ''):<10}{escaped(value)}")
    print("\nreason")
    for line in (letter["reason"] or "(none)").splitlines():
        print(f"  {escaped(line.expandtabs())}")
    print(f"\npayload, {len(payload or b''):,} bytes")
    width = terminal_width()
    lines = message_lines(payload, None if width is None else width - 2, ellipsis())
    for line in payload_lines(payload) if lines is None else lines:
        print(f"  {line}".rstrip())


def _time(moment: Any) -> str:
    return "" if moment is None else f"{moment:%Y-%m-%d %H:%M:%S}Z"
