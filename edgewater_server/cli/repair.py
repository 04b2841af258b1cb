"""The command `edgewater repair`, which checks and repairs a stopped stack: its lake, its log and its other files."""

import argparse
import os
from contextlib import closing
from pathlib import Path

from edgewater.errors import StopError
from edgewater.system.error_messages import make_printable
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT, DirectoryLock
from lake.cli.repair import add_backup_options, choose_backup, run_repair

_EXAMPLES = """\
examples:
  edgewater repair
  edgewater repair --backup /mnt/usb/edgewater-20260301T020000Z
  edgewater repair --dir site-7 --yes
"""


def add_repair_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater repair` to its parser."""
    parser.description = (
        "Checks the lake, the embedded log and the other files of a stopped server. It repairs what it can without "
        "loss or from the newest backup, and says what the rest would cost. Damaged bytes are set aside, never "
        "deleted. Exit status: 0 if no damage remains, otherwise 1."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _EXAMPLES
    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    add_backup_options(parser)
    parser.add_argument(
        "--log", type=Path, metavar="DIR", help="the embedded log, if it is not in the stack's directory"
    )
    parser.add_argument("--lake", default="", metavar="URL", help="the lake, if it is not in the stack's directory")
    parser.set_defaults(run=_run)


def _print(text: str) -> None:
    print(make_printable(text))


def _run(arguments: argparse.Namespace) -> int:
    from edgewater_server.operations.repair.data_folder import FolderRepair
    from edgewater_server.stack_files.manifest import verify_backup
    from lake.stores.object_store_url import is_url

    directory: Path = arguments.dir
    log: Path = arguments.log or directory / "log"
    _check_folder(arguments.log or directory)
    lake = arguments.lake or _locate_lake(directory)

    with closing(DirectoryLock(directory)):
        backup = choose_backup(arguments, directory, lake, verify_backup)
        # The lake comes first, because the repair of the log reads the workers' positions.
        has_lake = is_url(lake) or os.path.exists(lake)
        has_damage = has_lake and run_repair(lake, backup, is_confirmed=arguments.yes)
        has_damage |= FolderRepair(directory, lake, backup, _print, is_confirmed=arguments.yes).run(log)

    if has_damage:
        source = "another backup" if backup else "a backup"
        print(f"damage remains: add --backup COPY to restore from {source}, or --yes to give up what is listed above")
        return 1
    print(f"no damage remains in {directory}")
    return 0


def _check_folder(folder: Path) -> None:
    from edgewater_server.operations.backup.folder import is_backup

    if not any((folder / name).exists() for name in ("run", "log", "lock")):
        raise StopError(f"there is no stack or log in {folder}; name another folder")
    if is_backup(folder):
        raise StopError(f"{folder} is a backup; name it with --backup, and the stack's directory with --dir")
    # As root, the repair would write files that the services cannot open.
    if (owner := folder.stat().st_uid) != 0 and os.geteuid() == 0:
        raise StopError(f"{folder} belongs to user {owner}; run the repair as that user (sudo -u '#{owner}')")


def _locate_lake(directory: Path) -> str:
    from edgewater_server.status.reader import get_lake_location

    if (directory / "run").is_dir():
        return get_lake_location(directory)
    return str(directory / "lake")
