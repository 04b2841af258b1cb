"""The entry point of `edgewater COMMAND [SUBCOMMAND] [options]`.

`edgewater --help` imports only this module and `command_list.py`. Everything else is in `dispatch.py`, which imports
only the module of the requested command, so that a device needs none of the server's libraries.
"""

from __future__ import annotations

import os
import sys

from edgewater.cli.command_list import COMMANDS, GROUPS, help_text

__all__ = ["COMMANDS", "GROUPS", "help_text", "main"]


def main(argv: list[str] | None = None) -> int:
    """Run the command line `argv` (by default, that of the process) and return the exit status."""
    words = list(sys.argv[1:] if argv is None else argv)
    if words[:1] == ["help"]:
        words = [*words[1:], "--help"]
    if words and {*words} <= {"-h", "--help", "--all"}:
        sys.stdout.write(help_text(everything="--all" in words))
        return 0
    if os.getpid() == 1:
        from edgewater.system.processes.init_process import fork_below_init

        fork_below_init()
    from .dispatch import run

    return run(words)


if __name__ == "__main__":
    sys.exit(main())
