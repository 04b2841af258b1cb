"""Define the options that the installation subcommands share."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

UMASK = 0o022
"""The program files must be readable by users other than root. Secrets get stricter permissions of their own."""


def add_scope_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--user", action="store_true", help="use a per-user installation, which does not need root")
    parser.add_argument(
        "--root", type=Path, default=None, metavar="DIR", help="operate on the system whose root folder is DIR"
    )


def add_subcommand(
    subcommands: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    help: str,
    description: str,
    examples: str,
) -> argparse.ArgumentParser:
    return subcommands.add_parser(
        name,
        help=help,
        description=description,
        epilog=f"examples:\n{examples}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )


def add_python_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--python",
        type=Path,
        default=None,
        metavar="PATH",
        help="Python interpreter (default: /usr/bin/python3, or the current one with --user)",
    )


def choose_python(chosen: Path | None, system: bool) -> Path:
    if chosen is not None:
        return chosen
    if system:
        return Path("/usr/bin/python3")
    # In a virtual environment, this is the interpreter from which the environment was created.
    return Path(getattr(sys, "_base_executable", sys.executable))
