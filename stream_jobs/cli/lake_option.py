"""The option `--dir` of the commands that run a job's code and write to its lake."""

import argparse
from pathlib import Path

from edgewater.errors import StopError
from stream_jobs.cluster.hosts import FIRST_HOST, read_host_name


def add_lake_option(parser: argparse.ArgumentParser, default: str) -> None:
    parser.add_argument(
        "--dir",
        type=_parse_directory,
        default=Path(default),
        metavar="DIR",
        help=f"the lake, or the directory of `edgewater up` that has it (default: {default})",
    )


def check_first_host(directory: Path, command: str) -> None:
    """Raise StopError on a further host of a cluster, whose stale file would replace the job's definitions and rows."""
    if (host := read_host_name(directory)) != FIRST_HOST:
        raise StopError(f"this is host {host}, whose job files may be out of date; run `{command}` on the first host")


def _parse_directory(text: str) -> Path:
    from lake.stores.location import is_console_url

    if is_console_url(text):
        # The address is not quoted, because it may contain a password.
        raise argparse.ArgumentTypeError(
            "a job cannot write through a console's address; copy its files to the server, and run the command there"
        )
    return Path(text)
