"""The commands that delete or replace data in a lake. They refuse to choose between two lakes."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable


def _always(_: Namespace) -> bool:
    return True


DELETING_COMMANDS: dict[str, Callable[[Namespace], bool]] = {
    "alarms resend": _always,
    "dashboards import": lambda arguments: arguments.overwrite,
    "dead-letters discard": _always,
    "dead-letters replay": lambda arguments: not arguments.dry_run,
    "devices correct-readings": _always,
    "devices delete-readings": _always,
    "devices erase": _always,
    "devices import": _always,
    "import": lambda arguments: arguments.replace and not arguments.preview,
    "imports undo": lambda arguments: not arguments.preview,
    "jobs delete": _always,
    "jobs rerun": lambda arguments: not arguments.diff,
    "lake doctor": lambda arguments: arguments.repair,
    "lake drop": _always,
    "lake keep-files": lambda arguments: arguments.period is not None,
    "lake load": lambda arguments: arguments.replace,
    "lake maintain": lambda arguments: bool(arguments.retention),
    "lake minutes": lambda arguments: arguments.kind == "view",
    "lake repair": _always,
    "repair": _always,
}
"""For each command, a function that tells whether it deletes or replaces data with the given arguments."""


def deletes_data(arguments: Namespace) -> bool:
    """Return True if the parsed command line may delete or replace data in its lake."""
    condition = DELETING_COMMANDS.get(arguments.full_command.removeprefix("edgewater "))
    return condition is not None and condition(arguments)
