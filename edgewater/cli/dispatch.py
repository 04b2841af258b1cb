"""Runs one command of `edgewater`: loads its module and no other, and says what went wrong.

The exit status is one of those in `edgewater help --all`. An error is one message on standard error that says what to
do next, and with `--debug` (before or after the command) where it came from.
"""

from __future__ import annotations

import contextlib
import errno
import importlib
import logging
import re
import sys
import traceback
from collections.abc import Callable

from edgewater.import_guard import load_ours
from edgewater.text.escaping import escaped_lines, log_to_stderr

from .error_messages import EXIT_FAULT, explained, printable
from .main import COMMANDS, help_text
from .parser import EXIT_USAGE, Parser, nearest
from .stdout import STANDARD_OUTPUT, give_up_output, name_output

__all__ = ["command_parser", "run", "top_parser"]

_EXIT_INTERRUPTED = 130
_MEANT = {
    "up": "start run serve server launch begin stack",
    "query": "sql select ask from find search get chart plot export dump download",
    "import": "load upload ingest csv insert add read",
    "status": "ps health info top state show watch",
    "devices": "device list ls who clients nodes",
    "logs": "journal tail output",
    "doctor": "check diagnose test debug fix repair",
    "functions new": "new init create make",
    "jobs": "job",
    "lake tables": "tables table schema describe columns",
    "settings": "config configure configuration options",
    "agent install": "install service systemd daemon",
    "--version": "version",
}
"""Command -> what else it is called by people who know other programs."""
_END = ("stop", "down", "end", "kill", "quit", "restart")


def top_parser() -> Parser:
    """Of what stands before the command."""
    parser = Parser(prog="edgewater", add_help=False)
    parser.add_argument("-h", "--help", action="store_true", help="what people do first")
    parser.add_argument("--all", action="store_true", help="with --help: all commands")
    parser.add_argument("--version", action="store_true", help="print the version")
    return parser


def version_text() -> str:
    """Of the installed package."""
    from importlib import metadata

    try:
        return metadata.version("edgewater")
    except metadata.PackageNotFoundError:
        return "(not installed)"


def _add_commands(name: str, parser: Parser) -> None:
    module, _, function = COMMANDS[name][0].partition(":")
    load_ours(module.partition(".")[0])
    add: Callable[[Parser], None] = getattr(importlib.import_module(module), function)
    add(parser)


def command_parser(name: str) -> Parser:
    """The parser of a command with its subcommands; imports the command's module."""
    parser = Parser(prog=f"edgewater {name}", description=COMMANDS[name][1])
    _add_commands(name, parser)
    return parser


def _unknown_command(name: str) -> str:
    if name.lower() in _END:
        return f"there is no command {name!r}; Ctrl-C ends `edgewater up`, `systemctl` where it is a service"
    near = next((command for command, words in _MEANT.items() if name.lower() in words.split()), None)
    near = near or nearest(name, [*COMMANDS, "help"])
    hint = f"did you mean {near}? " if near else f"there are {', '.join(COMMANDS)}; "
    return f"there is no command {name[:80]!r}; {hint}`edgewater --help` shows more"


def _configure_logging(debug: bool) -> None:
    """For people on a terminal: time, level, text. For files and --debug: date, and who says it."""
    short = sys.stderr.isatty() and not debug
    log_to_stderr(
        logging.DEBUG if debug else logging.INFO,
        "%(asctime)s %(levelname)-7s %(message)s" if short else "%(asctime)s %(levelname)s %(name)s: %(message)s",
        "%H:%M:%S" if short else None,
    )


def run(words: list[str]) -> int:
    """Run the command line `words`; the exit status."""
    leading = next((index for index, word in enumerate(words) if not word.startswith("-")), len(words))
    before = top_parser().parse_args(words[:leading])
    if before.version:
        print(f"edgewater {version_text()}")
        return 0
    name, rest = (words[leading], words[leading + 1 :]) if leading < len(words) else ("", [])
    if not name:
        (sys.stdout if before.help else sys.stderr).write(help_text(everything=before.all))
        return 0 if before.help else EXIT_USAGE
    if name not in COMMANDS:
        _say(_unknown_command(name))
        return EXIT_USAGE
    debug = "--debug" in words
    _configure_logging(debug)
    name_output()
    try:
        chosen = command_parser(name).parse_args([*rest, "--help"] if before.help else rest)
        chosen.debug = debug
        status: int = chosen.run(chosen)
        _flush()
    except KeyboardInterrupt:
        return _EXIT_INTERRUPTED
    except Exception as error:  # noqa: BLE001 - whatever it is, a person gets one message, and with --debug all of it
        return _failed(error, debug)
    return status


def _flush() -> None:
    """Now, while an error can still be told, not when the interpreter ends."""
    if sys.stdout is not None:
        sys.stdout.flush()


def _failed(error: Exception, debug: bool) -> int:
    if isinstance(error, OSError) and error.filename == STANDARD_OUTPUT:
        give_up_output()
        if error.errno == errno.EPIPE:
            # Who reads our output has seen enough.
            return 0
    if debug:
        sys.stderr.write(escaped_lines("".join(traceback.format_exception(error))))
    found = explained(error)
    if found is not None:
        _say(found[0])
        return found[1]
    hint = "the traceback is above: please report it" if debug else "run again with --debug and report it"
    _say(f"unexpected error: {type(error).__name__}: {error}; this is a fault of Edgewater: {hint}")
    return EXIT_FAULT


def _say(text: str) -> None:
    with contextlib.suppress(OSError):
        # Further lines are indented: one that came with a name cannot pass for a message of its own.
        told = re.sub(r"\n(?!\n)", "\n  ", printable(text))
        print(f"edgewater: {told}", file=sys.stderr, flush=True)
