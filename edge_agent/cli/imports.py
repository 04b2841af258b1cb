"""The commands `edgewater imports list` and `edgewater imports undo`."""

from __future__ import annotations

import argparse
import contextlib
import json
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from edge_agent.cli.import_target import DIRECTORY_DEFAULT, ImportTarget, find_import_target, open_importer
from edgewater.cli.confirmation import add_yes_option, confirm
from edgewater.cli.parser import parse_timeout
from edgewater.errors import StopError
from edgewater.protocol.import_folders import STORE_NAME, has_deletion_notes
from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater.text.tables import align_columns

if TYPE_CHECKING:
    from edge_agent.file_import.imports.import_run import Importer, UndoCounts
    from edge_agent.file_import.imports.import_store import ImportEntry

_COLUMNS = ("id", "at", "state", "device", "rows", "readings", "skipped", "replaced", "file")


class _PreviewEndError(Exception):
    """Rolls back an undo that was only to be shown."""


def add_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater imports`."""
    commands = parser.add_subparsers(dest="subcommand", metavar="COMMAND", required=True)
    listing = commands.add_parser(
        "list",
        help="list the imports, oldest first",
        description="List the imports, oldest first. Rows that were appended to a file belong to its import.",
        epilog="examples:\n  edgewater imports list\n",
    )
    listing.add_argument("--json", action="store_true", help="print one JSON object per line")
    listing.set_defaults(run=_list_imports)
    undo = commands.add_parser(
        "undo",
        help="delete the rows of an import from the tables",
        description="Delete the rows of an import from the tables, except those that another import contains too. "
        "After an interruption, run the same command again.",
        epilog="examples:\n  edgewater imports undo 3\n",
    )
    undo.add_argument("id", type=int, metavar="ID", help="the import's number in `edgewater imports list`")
    undo.add_argument("--preview", action="store_true", help="show what would be deleted, without deleting anything")
    add_yes_option(undo)
    undo.add_argument(
        "--timeout-s",
        type=parse_timeout,
        default=30.0,
        metavar="S",
        help="wait S seconds for rows on their way (default: 30)",
    )
    undo.set_defaults(run=_undo_import)
    for command in (listing, undo):
        command.formatter_class = argparse.RawDescriptionHelpFormatter
        add = command.add_argument
        add("--dir", type=Path, default=DIRECTORY_DEFAULT, metavar="DIR", help="as for `import` (default: %(default)s)")
        add("--mqtt", default="", metavar="URL", help="the remote broker that `import` was given")
        add("--config", type=Path, default=None, metavar="FILE.toml", help="settings file, section [agent]")


def _has_store(target: ImportTarget) -> bool:
    return (target.state / STORE_NAME).exists()


def _list_imports(arguments: argparse.Namespace) -> int:
    from edge_agent.file_import.imports.import_store import ImportStore
    from edge_agent.file_import.imports.preview_store import PreviewStore
    from edge_agent.file_import.imports.row_changes import RowChanges

    target = find_import_target(arguments)
    entries = []
    if _has_store(target):
        if has_deletion_notes(target.state):
            with contextlib.closing(ImportStore(target.state)) as store:
                RowChanges(store).forget_deleted_rows()
        # The lock is avoided, so that the list neither waits for an import nor keeps one from starting.
        with contextlib.closing(PreviewStore(target.state, is_required=True)) as store:
            entries = [_describe_entry(entry, store.is_unfinished(entry)) for entry in store.list_imports()]
    if arguments.json:
        for entry in entries:
            print(json.dumps(entry))
    elif not entries:
        print(escape_text(f"There are no imports in {target.state}."))
    else:
        rows = [[_format_cell(entry[name]) for name in _COLUMNS] for entry in entries]
        print("\n".join(align_columns([_COLUMNS, *rows], [True, False, False, False, True, True, True, True])))
    return 0


def _describe_entry(entry: ImportEntry, is_unfinished: bool) -> dict[str, object]:
    """Return the columns of the list. What an older release did not record is None."""
    counts = {"readings": entry.readings, "skipped": entry.identical, "replaced": entry.replaced}
    return {
        "id": entry.id,
        "at": f"{datetime.fromtimestamp(entry.at_us // 1_000_000, UTC):%Y-%m-%dT%H:%M:%SZ}" if entry.tag else None,
        "state": "unfinished" if is_unfinished else entry.state,
        "device": entry.device or None,
        "rows": entry.rows,
        **(counts if entry.tag else dict.fromkeys(counts)),
        "file": entry.file_label,
        "tag": entry.tag or None,
    }


def _format_cell(value: object) -> str:
    if value is None:
        return "-"
    return f"{value:,}" if isinstance(value, int) else escape_text(str(value))


def _undo_import(arguments: argparse.Namespace) -> int:
    target = find_import_target(arguments)
    if not _has_store(target):
        raise StopError(f"there are no imports in {target.state}; give the --dir and --mqtt that `import` was given")

    shown: list[str] = []

    def ask(entry: ImportEntry, counts: UndoCounts) -> None:
        shown.extend(importer.deletions.list_lasting_results() if counts.readings else [])
        print(escape_text(f"Import {entry.id} of {entry.file_label}:"))
        for line in (*_describe_undo(importer, entry, counts), *(f"note: {warning}" for warning in shown)):
            print(escape_text(f"  {line}"))
        if arguments.preview:
            raise _PreviewEndError
        confirm("Undo it?", arguments.yes)

    with contextlib.closing(open_importer(target, arguments)) as importer, contextlib.suppress(_PreviewEndError):
        entry = importer.store.read_import(arguments.id)
        if entry.tag and target.problem and importer.store.pending_row_counts():
            raise StopError(f"an interrupted import has rows on their way, but {target.problem}")
        was_unfinished = importer.store.is_unfinished(entry)
        if arguments.preview and entry.state != "imported":
            remaining = ", but some of its rows remain to be deleted" if was_unfinished else ""
            print(f"Import {entry.id} was already {entry.state}{remaining}.")
            return 0

        importer.undo(arguments.id, ask)
        if entry.state == "imported" or (entry.state == "undone" and was_unfinished):
            print(f"Import {entry.id} is undone.")
        else:
            print(f"Import {entry.id} was already {entry.state}.")
        for warning in importer.deletions.list_warnings():
            if warning not in shown:
                print(escape_text(f"note: {warning}"))
    return 0


def _describe_undo(importer: Importer, entry: ImportEntry, counts: UndoCounts) -> list[str]:
    lines = [f"{count_of(counts.readings, 'reading')} and {count_of(counts.dead_letters, 'dead letter')} to delete"]
    if counts.kept > 0:
        lines.append(f"{count_of(counts.kept, 'reading')} to keep, which other imports contain too")
    if entry.replaced:
        lines.append(
            f"{count_of(entry.replaced, 'reading')} that it replaced: only importing their files restores them"
        )
    lines.extend(
        f"import {other.id} had other values for some of these times, which are not stored: "
        f"to get them, import {other.file_label} again"
        for other in importer.store.list_displaced(entry.id)
    )
    return lines
