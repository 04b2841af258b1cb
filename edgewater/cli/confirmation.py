"""Ask the user before a command removes or changes data."""

from __future__ import annotations

import argparse
import sys

from edgewater.errors import StopError


def add_yes_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")


def confirm(question: str, is_confirmed: bool) -> None:
    """Raise StopError unless the user has passed `--yes` or answers yes."""
    if is_confirmed:
        return
    if sys.stdin is None or not sys.stdin.isatty():
        raise StopError("nothing was changed, because there is no terminal to ask for confirmation; add --yes")
    try:
        answer = input(f"{question} Type yes: ")
    except EOFError:
        answer = ""
    if answer.strip().lower() != "yes":
        raise StopError("nothing was changed, because the answer was not yes")
