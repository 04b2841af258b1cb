"""What the commands that read a lake have in common: `--dir`, output for people and for programs, ends of pipes.

**Delivery**: reads only; nothing is rolled forward. Exit status as `edgewater help --all` has it; a reader of the
output that has seen enough is no error. **Bounds**: a terminal gets escaped text that fits into it; a pipe gets UTF-8.
"""

from __future__ import annotations

import argparse
import shutil
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import msgspec

from edgewater.errors import StopError
from edgewater.settings.sections import declaration

if TYPE_CHECKING:
    from lake.api import Lake
    from lake.commits import Commits

__all__ = [
    "DIRECTORY",
    "EXIT_STATUSES",
    "add_command",
    "add_json_option",
    "binary_output",
    "ellipsis",
    "is_utf8",
    "opened",
    "opened_commits",
    "print_json",
    "print_table",
    "set_up",
    "terminal_width",
]

DIRECTORY = "edgewater-data"
EXIT_STATUSES = "exit status: 0 done, 1 it failed, 2 the command line cannot be understood, 130 ended by Ctrl-C\n"
_PIPE_CLOSED = 0


def add_command(
    commands: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    run: Callable[[argparse.Namespace], int | None],
    help: str,
    examples: str,
    more: str = "",
) -> argparse.ArgumentParser:
    """The parser of a subcommand that `set_up` completes."""
    parser = commands.add_parser(name, help=help)
    set_up(parser, run, help, examples, more)
    return parser


def set_up(
    parser: argparse.ArgumentParser,
    run: Callable[[argparse.Namespace], int | None],
    help: str,
    examples: str,
    more: str = "",
) -> None:
    """Make `parser` that of a command that runs `run`, whose result is the exit status (None: 0).

    `more` explains, `examples` are shown as they are."""

    def guarded(arguments: argparse.Namespace) -> int:
        try:
            # A terminal that has no letter for something shows its number.
            sys.stdout.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
            status = run(arguments)
            sys.stdout.flush()
        except BrokenPipeError:
            # Who reads our output has seen enough; nothing may be written any more, at exit either.
            sys.stdout = None
            return _PIPE_CLOSED
        return status or 0

    parser.description = f"{help[:1].upper()}{help[1:]}." + (f"\n\n{more}" if more else "")
    parser.epilog = f"examples:\n{examples}\n{EXIT_STATUSES}"
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument(
        "--dir",
        metavar="DIR",
        help="the lake, or the directory of `edgewater up` that has it, or s3://bucket/prefix; default: "
        f"{DIRECTORY}, else the worker's lake by EDGEWATER_WORKER__LAKE",
    )
    parser.set_defaults(run=guarded)


def add_json_option(parser: argparse.ArgumentParser) -> None:
    """`--json`."""
    parser.add_argument("--json", action="store_true", help="for programs: one JSON object a line")


def opened(arguments: argparse.Namespace) -> Lake:
    """The lake of `--dir`, or the one that is found without it. StopError: there is none."""
    import lake
    from lake.lazy_imports.deferred_pandas import pandas_later

    pandas_later()
    return lake.open(arguments.dir or _found_here())


def opened_commits(arguments: argparse.Namespace) -> Commits:
    """The same for commands that look behind what readers see."""
    from lake.commits import open_commits
    from lake.lazy_imports.deferred_pandas import pandas_later

    pandas_later()
    return open_commits(arguments.dir or _found_here())


def _found_here() -> str:
    """Where `edgewater up` keeps its lake in this folder, else where the settings have the worker's."""
    from edgewater.settings.loading import load
    from lake.stores.paths import IDENTITY

    if any(Path(DIRECTORY, below, IDENTITY).exists() for below in ("lake", "")):
        return DIRECTORY
    place: str = load(declaration("worker"), "worker").lake
    if "://" in place or Path(place, IDENTITY).exists():
        return place
    raise StopError(
        f"there is no lake in {DIRECTORY} or {place}; `edgewater up FILE.py` starts one here, --dir names another place"
    )


def is_utf8() -> bool:
    """Whether standard output takes every letter."""
    return (getattr(sys.stdout, "encoding", None) or "ascii").lower().replace("_", "-") in ("utf-8", "utf8")


def ellipsis() -> str:
    """What stands for text that was cut."""
    return "…" if is_utf8() else "~"


def terminal_width() -> int | None:
    """Columns of the terminal that standard output is; None when it is none, so that nothing need fit."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def binary_output() -> BinaryIO:
    """Standard output for bytes."""
    sys.stdout.flush()
    return sys.stdout.buffer


def print_json(objects: Iterable[Mapping[str, Any]]) -> None:
    """One object a line, in UTF-8; what a terminal would obey is escaped by JSON itself."""
    output = binary_output()
    for each in objects:
        output.write(msgspec.json.encode(each) + b"\n")
    output.flush()


def print_table(
    rows: Iterable[Mapping[str, Any]],
    empty: str,
    *,
    rows_max: int = 10_000,
    hint: str = "--json gives all",
    whole: Collection[str] = (),
) -> None:
    """`rows` as a table for people, or the line `empty` when there are none; columns in `whole` are not cut to fit."""
    import pyarrow as pa

    from lake.query.result import Result

    found = list(rows)
    if not found:
        print(empty)
        return
    result = Result(pa.Table.from_pylist(found))
    print(result.render(rows_max, 200, width=terminal_width(), ellipsis=ellipsis(), hint=hint, whole=whole))
