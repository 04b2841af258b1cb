"""The command `edgewater lake repair`. Its exit status is 1 if damage remains."""

import argparse
from collections.abc import Callable
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.clock import SystemClock
from edgewater.text.escaping import escape_text
from lake.cli.shared_options import DIRECTORY, add_command, find_selected_lake

_EXAMPLES = """\
  edgewater lake repair
  edgewater lake repair --backup /mnt/backup/edgewater-20260301T020000Z
  edgewater lake repair --yes
"""
_DESCRIPTION = """\
Reads every file of the lake, rebuilds damaged logs, and recovers the rows of damaged or missing files from the newest
backup and from the files that they replaced. For the rest it shows what would be lost. With --yes it sets those files
aside in the lake's folder `damaged`, and records their devices and times in the table edgewater_losses. Services may
keep running, unless it says otherwise."""


def add_repair_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    summary = "restore damaged or missing files from a backup, or set them aside"
    parser = add_command(commands, "repair", _run_command, summary, _EXAMPLES, _DESCRIPTION)
    add_backup_options(parser)


def add_backup_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that `choose_backup` reads."""
    source = parser.add_mutually_exclusive_group()
    source.add_argument(
        "--backup", type=Path, metavar="COPY", help="a folder that `edgewater backup` has made (default: the newest)"
    )
    source.add_argument("--no-backup", action="store_true", help="use no backup, as when the newest one is lost")
    parser.add_argument("--yes", action="store_true", help="give up what cannot be restored")


def choose_backup(
    arguments: argparse.Namespace, directory: Path, lake: str, check: Callable[[Path], object]
) -> Path | None:
    """Return the backup to repair from: the named one, or else the data folder's newest.

    Raise StopError if the newest does not pass `check`, and --yes could therefore give up what it has.
    """
    from lake.repair.newest_backup import find_newest_backup

    named: Path | None = arguments.backup
    if named is not None or arguments.no_backup:
        return named

    try:
        backup = find_newest_backup(directory, lake, check)
    except StopError as error:
        advice = "attach its disk, name a backup with --backup COPY, or add --no-backup to go on without one"
        if arguments.yes:
            raise StopError(
                f"{error}\nnothing was changed, because --yes could give up what it has; {advice}"
            ) from None
        _announce(str(error).partition("\n")[0])
        _announce(f"going on without it; before --yes, {advice}")
        return None

    if backup is not None:
        _announce(f"using the newest backup, {backup}")
    return backup


def _announce(line: str) -> None:
    print(escape_text(line), flush=True)


def _find_data_folder(selected: str | None) -> Path:
    """Return the data folder that may have recorded a backup of the lake. `selected` may be the lake itself."""
    from lake.stores.location import find_lake_of

    if selected is None or Path(selected, "run").is_dir():
        return Path(selected or DIRECTORY)
    default_lake = find_lake_of(Path(DIRECTORY))
    if default_lake is not None and Path(default_lake).resolve() == Path(selected).resolve():
        return Path(DIRECTORY)
    return Path(selected).absolute().parent


def _run_command(arguments: argparse.Namespace) -> int:
    from lake.repair.newest_backup import check_backup_tables

    location = find_selected_lake(arguments.dir)
    backup = choose_backup(arguments, _find_data_folder(arguments.dir), location, check_backup_tables)
    if not run_repair(location, backup, is_confirmed=arguments.yes):
        print("no file of the lake is damaged or missing")
        return 0

    if arguments.yes:
        print("damage remains; run the repair again, and check the disk")
    elif backup:
        print("damage remains; try another backup, or add --yes to keep what can be recovered and give up the rest")
    else:
        print("damage remains; add --backup COPY to restore these files, or --yes to give them up")
    return 1


def run_repair(location: str, backup: Path | None, *, is_confirmed: bool) -> bool:
    """Repair the lake at `location` and print each step. Return True if damage remains."""
    from lake.repair.repair import repair_lake
    from lake.transaction_log.identity import resolve_location

    return repair_lake(resolve_location(location), backup, SystemClock(), _announce, is_confirmed=is_confirmed)
