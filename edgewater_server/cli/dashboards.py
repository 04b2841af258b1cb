"""The commands `edgewater dashboards export|import`, which keep the console's dashboards in files."""

import argparse
import sys
from datetime import UTC, datetime
from pathlib import Path

from edgewater.text.escaping import escape_text
from edgewater.text.plurals import count_of
from edgewater_server.cli.device_registry import add_subcommand
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT
from edgewater_server.status.reader import open_stack_lake

FOLDER_DEFAULT = Path("dashboards")


def add_dashboards_commands(parser: argparse.ArgumentParser) -> None:
    """Add the subcommands of `edgewater dashboards`."""
    parser.description = (
        "Copies the console's dashboards to JSON files and back, so that you can keep them in git. "
        "The server may be running or stopped. `edgewater up` does not load the files."
    )
    parser.set_defaults(dir=DIRECTORY_DEFAULT)
    commands = parser.add_subparsers(dest="dashboards_command", metavar="COMMAND", required=True)

    export = add_subcommand(
        commands, "export", _export, "write each dashboard to a JSON file", "  edgewater dashboards export\n"
    )
    export.add_argument(
        "folder",
        nargs="?",
        type=Path,
        default=FOLDER_DEFAULT,
        metavar="FOLDER",
        help="where the files go (default: %(default)s)",
    )

    import_parser = add_subcommand(
        commands,
        "import",
        _import,
        "create or update dashboards from files, all or none",
        "  edgewater dashboards import\n  edgewater dashboards import dashboards/boilers.json --new\n",
    )
    import_parser.add_argument(
        "paths",
        nargs="*",
        type=Path,
        default=[FOLDER_DEFAULT],
        metavar="PATH",
        help=f"JSON files, or folders of them (default: {FOLDER_DEFAULT})",
    )
    import_parser.add_argument(
        "--new", action="store_true", help="create exported dashboards that were deleted, or come from another lake"
    )
    import_parser.add_argument(
        "--overwrite", action="store_true", help="replace dashboards even if somebody has changed them since the export"
    )


def _export(arguments: argparse.Namespace) -> int:
    from edgewater_server.console.dashboards.transfer import export_dashboards

    with open_stack_lake(arguments.dir) as lake:
        export = export_dashboards(lake, arguments.folder)

    for note in export.notes:
        print(escape_text(note))
    print(f"{arguments.folder}: {count_of(len(export.paths), 'dashboard')}")
    return 0


def _import(arguments: argparse.Namespace) -> int:
    from edgewater_server.console.dashboards.transfer import Outcome, describe_patterns, import_dashboards

    with open_stack_lake(arguments.dir) as lake:
        files = import_dashboards(
            lake, arguments.paths, datetime.now(UTC), allow_new=arguments.new, overwrite=arguments.overwrite
        )
        for warning in describe_patterns(lake.snapshot(), files):
            print(f"warning: {escape_text(warning)}", file=sys.stderr)

    changed = [file for file in files if file.outcome is not Outcome.UNCHANGED]
    for file in changed:
        print(escape_text(f"{file.path}: {file.outcome.value} {file.row.name}"))
    print(f"{len(changed):,} of {count_of(len(files), 'dashboard')} changed")
    return 0
