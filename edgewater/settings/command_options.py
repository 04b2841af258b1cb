"""Remember the `--dir` and `--config` of the running command, which decide where its lake is.

A command passes its folder down through many calls, where a folder that the user has named looks like the default.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class CommandOptions:
    """`directory` is None unless the command line has `--dir`. `config` is the command's settings file, if any."""

    directory: Path | None = None
    config: Path | None = None
    deletes_data: bool = False
    """True if the command deletes or replaces stored data, so that its lake must not be guessed."""


_options = [CommandOptions()]


def get_command_options() -> CommandOptions:
    """Return the options of the running command. A program that is no command has none."""
    return _options[-1]


@contextlib.contextmanager
def use_command_options(options: CommandOptions) -> Iterator[None]:
    """Make `options` those of the whole process during a `with` block."""
    _options.append(options)
    try:
        yield
    finally:
        _options.pop()
