"""Helpers for the commands that read a lake: the `--dir` option, table and JSON output, and broken pipes.

These helpers never write to the lake or publish pending transactions. Exit statuses are as `edgewater help --all` lists
them, and a closed output pipe is not an error. Output for a terminal is escaped and fitted to its width. Output for a
pipe is UTF-8.
"""

import argparse
import shutil
import sys
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import msgspec

from edgewater.errors import StopError

if TYPE_CHECKING:
    from lake.api import Lake
    from lake.commits import Commits

DIRECTORY = "edgewater-data"
EXIT_STATUSES = "exit status: 0 done, 1 it failed, 2 the command line cannot be understood, 130 ended by Ctrl-C\n"
_EXIT_PIPE_CLOSED = 0


def add_command(
    commands: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    run: Callable[[argparse.Namespace], int | None],
    help: str,
    examples: str,
    more: str = "",
) -> argparse.ArgumentParser:
    """Add a subcommand, configure it with `configure_command()`, and return its parser."""
    parser = commands.add_parser(name, help=help)
    configure_command(parser, run, help, examples, more)
    return parser


def configure_command(
    parser: argparse.ArgumentParser,
    run: Callable[[argparse.Namespace], int | None],
    help: str,
    examples: str,
    more: str = "",
    *,
    remote: bool = False,
) -> None:
    """Give `parser` its help text, the `--dir` option and the handler `run`.

    `run` returns the exit status, or None for 0. `more` is the longer description, and `examples` is printed verbatim.
    `remote` says that the command also accepts a console's address.
    """

    def run_command(arguments: argparse.Namespace) -> int:
        try:
            # Print characters that the terminal cannot encode as escape sequences.
            sys.stdout.reconfigure(errors="backslashreplace")  # type: ignore[union-attr]
            status = run(arguments)
            sys.stdout.flush()
        except BrokenPipeError:
            # The reader has closed the pipe. Nothing more may be written, not even by the flush at exit.
            sys.stdout = None
            return _EXIT_PIPE_CLOSED
        return status or 0

    parser.description = f"{help[:1].upper()}{help[1:]}." + (f"\n\n{more}" if more else "")
    parser.epilog = f"examples:\n{examples}\n{EXIT_STATUSES}"
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument(
        "--dir",
        metavar="DIR",
        help="the lake, or the directory of `edgewater up` that has it, or s3://bucket/prefix"
        + (", or a console's https:// address" if remote else "")
        + f"; default: the lake of a running `up`, else [worker] lake, else {DIRECTORY}",
    )
    parser.set_defaults(run=run_command)


def add_json_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")


def open_selected_lake(arguments: argparse.Namespace) -> Lake:
    """Open the lake given by `--dir`, or the default lake. Raise StopError if there is none."""
    from lake.api import Lake

    return Lake(open_selected_commits(arguments))


def open_selected_commits(arguments: argparse.Namespace) -> Commits:
    """Open the same lake as `open_selected_lake()`, for commands that need its transaction log."""
    from lake.commits import open_commits

    return open_commits(find_selected_lake(arguments.dir))


def find_selected_lake(selected: str | None) -> str:
    """Return the place that the value of `--dir` stands for."""
    from lake.stores.location import locate_lake

    if selected:
        # Only a service's directory falls back on the settings' lake. A mistyped name must not.
        return (locate_lake(Path(selected)) if Path(selected, "run").is_dir() else None) or selected
    if location := locate_lake(Path(DIRECTORY)):
        return location
    raise StopError(
        f"there is no lake in {DIRECTORY} or lake; `edgewater up` starts one here, --dir names another place"
    )


def is_stdout_utf8() -> bool:
    return (getattr(sys.stdout, "encoding", None) or "ascii").lower().replace("_", "-") in ("utf-8", "utf8")


def get_ellipsis() -> str:
    """Return the character that marks truncated text."""
    return "…" if is_stdout_utf8() else "~"


def get_terminal_width() -> int | None:
    """Return the terminal's width in columns, or None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def get_binary_stdout() -> BinaryIO:
    """Flush standard output and return its binary buffer."""
    sys.stdout.flush()
    return sys.stdout.buffer


def print_json(objects: Iterable[Mapping[str, Any]]) -> None:
    """Print one JSON object per line, in UTF-8. JSON itself escapes the ASCII control characters."""
    output = get_binary_stdout()
    for item in objects:
        output.write(msgspec.json.encode(item) + b"\n")
    output.flush()


def print_table(
    rows: Iterable[Mapping[str, Any]],
    empty: str,
    *,
    rows_max: int = 10_000,
    hint: str = "--json gives all",
    whole: Collection[str] = (),
) -> None:
    """Print `rows` as a table, or the line `empty` if there are none. Columns in `whole` are never truncated."""
    import pyarrow as pa

    from lake.query.result import Result

    row_list = list(rows)
    if not row_list:
        print(empty)
        return
    result = Result(pa.Table.from_pylist(row_list))
    print(result.render(rows_max, 200, width=get_terminal_width(), ellipsis=get_ellipsis(), hint=hint, whole=whole))
