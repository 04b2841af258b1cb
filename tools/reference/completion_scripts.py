"""Generate the scripts that `edgewater completion` prints, from the commands' parsers."""

import argparse
import re
from pathlib import Path

import shtab

from edgewater.cli.command_list import COMMANDS
from edgewater.cli.completion import DEVICE_SCRIPTS, SERVER_SCRIPTS, SHELLS
from edgewater.cli.dispatch import DEVICE_GROUPS, command_parser, top_parser
from edgewater.cli.parser import Parser
from edgewater.server_packages import SERVER_PACKAGES

_NOTICE = """
# This file contains code of shtab, Copyright 2020-2026 Casper da Costa-Luis. It is subject to the terms of the
# Mozilla Public License, v. 2.0, which you can obtain at https://mozilla.org/MPL/2.0/.
"""
_ZSH_NO_VALUES = {"zsh": "( )"}
"""shtab gives free text an empty action. zsh then shows a message, and only lists an option instead of inserting it."""
_ZSH_CORRECTIONS = {
    # shtab's script registers itself under `eval`, but fails when it is read from a file with `source`.
    "$zsh_eval_context[-1] == eval": "$zsh_eval_context[-1] == (eval|file)",
    # For an argument that takes several values, shtab completes only the first.
    '"(*)::': '"*:',
    '"(*):': '"*:',
}


def generate_scripts() -> dict[Path, str]:
    """Return the text of each stored script by its path."""
    server_commands = {name: command_parser(name) for name in COMMANDS}
    scripts = {}
    for folder, commands in ((SERVER_SCRIPTS, server_commands), (DEVICE_SCRIPTS, _build_device_commands())):
        parser = _join_commands(commands)
        for shell in SHELLS:
            scripts[folder / f"edgewater.{shell}"] = _render_script(parser, shell)
    return scripts


def _render_script(parser: Parser, shell: str) -> str:
    script = shtab.complete(parser, shell)
    if shell == "zsh":
        for wrong, right in _ZSH_CORRECTIONS.items():
            script = script.replace(wrong, right)
    return f"{script.rstrip()}\n{_NOTICE}"


def _build_device_commands() -> dict[str, Parser]:
    """Return the parsers of the commands that work without the server's packages."""
    commands = {}
    for name, (function, _) in COMMANDS.items():
        if name in DEVICE_GROUPS:
            commands[name] = command_parser(DEVICE_GROUPS[name]).subcommands[name]
        elif function.partition(".")[0] not in SERVER_PACKAGES:
            commands[name] = command_parser(name)
    return commands


def _join_commands(commands: dict[str, Parser]) -> Parser:
    """Return one parser for the whole command line. The program itself builds only that of the command that it runs."""
    top = top_parser()
    subparsers = top.add_subparsers()
    for name, parser in commands.items():
        subparsers.add_parser(name, help=COMMANDS[name][1])
        subparsers.choices[name] = parser
    help_parser = subparsers.add_parser("help", help="explain a command")
    help_parser.add_argument("command", choices=list(commands))
    _prepare_parser(top)
    return top


def _prepare_parser(parser: Parser) -> None:
    parser.description = None  # shtab would show this instead of the command's one-line help.
    for action in (*parser.options, *parser.arguments):
        _mark_values(action)
        action.metavar = None  # zsh would run what follows the colon in HOST:PORT as a command.
    for subcommand in parser.subcommands.values():
        _prepare_parser(subcommand)


def _mark_values(action: argparse.Action) -> None:
    """Tell shtab which values an option or argument takes, judging by its placeholder in the help."""
    placeholder = action.metavar if isinstance(action.metavar, str) else action.dest.upper()
    if isinstance(action.choices, range):
        action.choices = None  # It may hold every port number, which zsh would parse for seconds whenever it starts.
    elif action.choices:
        return
    elif placeholder.startswith("{"):
        action.choices = placeholder.strip("{}").split(",")
    elif "DIR" in placeholder or action.dest == "dir" or action.dest.endswith("_dir"):
        vars(action)["complete"] = shtab.DIRECTORY
    elif file := re.search(r"(?:FILE|PATH)[A-Z]*(?P<suffix>\.\w+)?", placeholder):
        vars(action)["complete"] = shtab.glob(f"*{file['suffix']}") if file["suffix"] else shtab.FILE
    elif not action.option_strings:
        vars(action)["complete"] = _ZSH_NO_VALUES
