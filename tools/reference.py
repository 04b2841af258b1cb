"""The pages of docs/reference/, made of what the product declares: settings, commands, and columns of tables.

make reference        writes them; `tests/house/test_docs.py` says when they are out of date
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from pathlib import Path

from edgewater.cli.dispatch import command_parser
from edgewater.cli.main import COMMANDS
from edgewater.cli.parser import Parser
from edgewater.cli.settings import page as settings_page
from edgewater.settings.loading import declared, shown_default
from edgewater.settings.sections import SECTIONS, declaration
from lake.tables.column_docs import meaning
from lake.tables.schema import KNOWN_TABLES, columns_of

__all__ = ["FOLDER", "pages"]

FOLDER = Path(__file__).parents[1] / "docs" / "reference"
_MADE = "<!-- Written by `make reference`. -->\n"
_INTRODUCTION = "`edgewater COMMAND --help` shows examples. With `--debug` each command shows where an error came from."
_COLUMNS = """Each stream that devices send has a table of its name, with its own columns, `ts`, and those that say
where a row comes from: in `readings`, all from `device` on. `edgewater lake schema TABLE` shows any table."""
_FIRST = {
    "agent": (
        "device",
        "mqtt",
        "balancing",
        "identity",
        "dir",
        "spool_bytes_max",
        "spool_policy",
        "stream_priorities",
        "flush_interval_s",
        "spool_commit_interval_s",
        "clock_wait_s",
        "http_host",
        "http_port",
        "drain_timeout_s",
    ),
    "mqtt": ("host", "port", "identity", "grants", "connections_max"),
    "log": ("bytes_max",),
    "bridge": ("name", "partitions", "weight"),
    "worker": ("lake", "retention", "log_kept_s", "commit_interval_s", "upkeep_share"),
    "ca": ("host", "url"),
}
"""Section -> the settings that people change first."""


def _table(titles: tuple[str, ...], rows: Sequence[tuple[str, ...]]) -> str:
    lines = [titles, ("---",) * len(titles), *([cell.replace("|", "\\|") for cell in row] for row in rows)]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines).replace("| --- ", "|---").replace("--- |", "---|")


def settings() -> str:
    """Those that people change first, then all of them by section."""
    rows = []
    for section, names in _FIRST.items():
        known = declared(declaration(section))
        for name in names:
            default = known[name][1].default
            rows.append((f"`[{section}]`", f"`{name}`", shown_default(name, default), known[name][1].metadata["help"]))
    introduction, first_section, rest = settings_page().partition("\n## [")
    first = _table(("section", "setting", "default", "meaning"), rows)
    return f"{introduction}\n## Changed first\n\n{first}{first_section}{rest}"


def _sections_of(parser: Parser) -> dict[str, set[str]]:
    """The sections all of whose settings are options of this command, with these options."""
    options = {text for action in parser.options for text in action.option_strings}
    flags = {
        section: {f"--{name.replace('_', '-')}" for name in declared(declaration(section))} for section in SECTIONS
    }
    return {section: names for section, names in flags.items() if names <= options}


def _shown(action: argparse.Action) -> str:
    value = action.metavar if isinstance(action.metavar, str) else ",".join(map(str, action.choices or ()))
    if not action.option_strings:
        return f"`{value or action.dest}`"
    return f"`{action.option_strings[-1]}{'' if action.nargs == 0 else f' {value or action.dest.upper()}'}`"


def _help(parser: Parser, action: argparse.Action) -> str:
    text = (action.help or "") % {**vars(action), "prog": parser.prog} if action.help else ""
    return " ".join(text.split())


def _command(name: str, parser: Parser) -> str:
    """A command with its arguments and options; settings are named by their section."""
    sections = _sections_of(parser)
    settings = set().union(*sections.values())
    shown = [action for action in parser.options if not settings & set(action.option_strings)]
    shown = [action for action in shown if not {"--help", "--debug"} & set(action.option_strings)]
    rows = [(_shown(action), _help(parser, action)) for action in [*parser.arguments, *shown]]
    rows += [(f"settings of `[{section}]`", "as options: `device` is `--device`") for section in sections]
    description = re.sub(r"\s*\n\s*", " ", (parser.description or "").strip())
    table = f"\n{_table(('argument', 'meaning'), rows)}" if rows else ""
    return f"\n### edgewater {name}\n\n{description}\n{table}"


def commands() -> str:
    """Every command."""
    parts = [f"# Commands\n\n{_INTRODUCTION}\n"]
    for command, (_, purpose) in COMMANDS.items():
        parser = command_parser(command)
        parts.append(f"\n## {command}\n\n{purpose[0].upper()}{purpose[1:]}.\n")
        for subcommand, below in parser.subcommands.items():
            parts.append(_command(f"{command} {subcommand}", below))
        if not parser.subcommands:
            parts.append(_command(command, parser))
    return "".join(parts)


def columns() -> str:
    """The tables that Edgewater fills, and what their columns mean."""
    parts = [f"# Columns\n\n{_COLUMNS}\n"]
    for table, schema in KNOWN_TABLES.items():
        rows = [
            (f"`{column.name}`", column.type, meaning(table, column.name, landed="trace" in schema.names))
            for column in columns_of(schema, table)
        ]
        parts.append(f"\n## {table}\n\n{_table(('column', 'type', 'meaning'), rows)}")
    return "".join(parts)


def pages() -> dict[str, str]:
    """File name -> what it has to hold."""
    return {
        name: _MADE + text
        for name, text in {"settings.md": settings(), "commands.md": commands(), "columns.md": columns()}.items()
    }


if __name__ == "__main__":
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name, text in pages().items():
        (FOLDER / name).write_text(text, "utf-8")
        print(f"{FOLDER.name}/{name}: {text.count(chr(10))} lines")
