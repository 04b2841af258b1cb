"""The commands `edgewater backup`, which copies a running stack, and `edgewater restore`."""

import argparse
import sys
import time
from pathlib import Path

from edgewater.errors import SettingsError, StopError
from edgewater.system.clock import format_utc_minute
from edgewater.system.error_messages import make_printable
from edgewater.text.plurals import count_of
from edgewater_server.stack_files.data_directory import DIRECTORY_DEFAULT

_BACKUP_EXAMPLES = """\
examples:
  edgewater backup /mnt/usb
  edgewater backup /mnt/usb --dir site-7 --keep 7        (each night, by cron)
  edgewater backup --verify /mnt/usb/edgewater-20260301T020000Z
"""
_RESTORE_EXAMPLES = """\
examples:
  edgewater restore /mnt/usb/edgewater-20260301T020000Z
  edgewater restore /mnt/usb/edgewater-20260301T020000Z --dir site-7 --lake s3://bucket/lake
"""
_LOSSES = """\
any rows that arrived after {time} are missing, unless your Kafka still has them; their number cannot be
known, and `edgewater lake status` lists the gaps
alarms that were raised after {time} are forgotten, so their receivers get no end; check what they have switched on"""
_LOSSES_BESIDE_LAKE = """\
rows that were only in the old host's journals or in its own device's spool are lost
the history of imports and the state of this host's functions are as of {time}; the lake has the later rows, so do not
repeat or continue an import"""
_PAUSED_CONTROLS = """\
controls are paused, and values that people have set are void: only `force` acts until somebody chooses a value or Auto
for each, in the console or with `edgewater controls set`"""
_TO_REPEAT = """\
changes since the backup of {time} are undone; repeat those that you made:
- revocations and retirements (`ca revoke`, `devices remove`): until then, those devices and logins are let in again
- replacements (`devices replace`): until then, the old hardware is let in again under the device's name
- users and passwords (`console password`, `console revoke`, `enroll NAME --password`): the old ones are valid again"""
_TO_REPEAT_FOR_TABLES = """\
- erasures (`devices erase`): the rows are back
- edits of the device registry (`devices set`)"""
_TO_REPEAT_FOR_HOSTS = """\
- retired hosts (`ca revoke host:NAME`): until then, they are trusted again
- joined hosts (`enroll host:NAME`, `up --join`): until then, the other hosts and the agents do not use their brokers
  (all hosts adopt the backup's passwords, revocations and list of hosts as soon as `up` runs here)"""
_TO_REPEAT_FOR_DEPLOYMENTS = """\
- deployments, values and secrets (`deploy`, `deployments remove`, `config`, `secrets`)
a device that has something newer than the backup is left alone, and `edgewater status` names it, until you repeat the
lost commands, or discard them with `edgewater deploy FILE --overwrite`"""


def add_backup_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater backup` to its parser."""
    parser.description = (
        "Copies the stack's folder into a new one in FOLDER, consistently, while `edgewater up` runs: tables, the "
        "message log, devices' spools, certificates, ports. It adds the settings, functions and jobs that last "
        "worked, without their env: and file: secrets. A manifest records the size and checksum of every file. "
        "Table files that are intact in the previous backup are hard-linked and take no additional space."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _BACKUP_EXAMPLES
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("folder", type=Path, nargs="?", metavar="FOLDER", help="backup folder, ideally on another disk")
    action.add_argument("--verify", type=Path, metavar="COPY", help="check every file of this backup; make no new one")
    parser.add_argument(
        "--dir", type=Path, default=DIRECTORY_DEFAULT, help="the stack's directory (default: %(default)s)"
    )
    parser.add_argument(
        "--keep", type=_count, metavar="N", help="afterwards delete all but the newest N backups of this stack"
    )
    parser.set_defaults(run=_back_up)


def add_restore_command(parser: argparse.ArgumentParser) -> None:
    """Add the options of `edgewater restore` to its parser."""
    parser.description = (
        "Verifies a backup, then makes a stack's directory from it; `edgewater up` continues from there. A project "
        "without a settings file also gets the backup's settings, functions and jobs; no file is overwritten. "
        "The backup is not changed. "
        "Backups of older releases can be restored, but not those of newer ones."
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.epilog = _RESTORE_EXAMPLES
    parser.add_argument("backup", type=Path, metavar="COPY", help="a folder that `edgewater backup` has made")
    parser.add_argument(
        "--dir",
        type=Path,
        default=DIRECTORY_DEFAULT,
        help="the stack's directory, new or empty (default: %(default)s)",
    )
    parser.add_argument("--lake", default="", metavar="URL", help="put the tables into this bucket (s3://bucket/lake)")
    parser.set_defaults(run=_restore)


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive integer")
    return int(text)


def _print(text: str) -> None:
    print(make_printable(text))


def _warn(text: str) -> None:
    print(make_printable(text), file=sys.stderr)


def _back_up(arguments: argparse.Namespace) -> int:
    from edgewater_server.operations.backup.create import back_up, delete_older_backups
    from edgewater_server.stack_files.data_directory import check_not_restoring
    from edgewater_server.status.reader import get_lake_location
    from stream_jobs.cluster.hosts import read_cluster, require_first_host

    if arguments.verify:
        return _verify(arguments)
    started_s = time.monotonic()
    require_first_host(arguments.dir)
    check_not_restoring(arguments.dir)
    _check_data_folder(arguments.dir)
    backup = back_up(arguments.dir, get_lake_location(arguments.dir), arguments.folder, _warn)
    print(
        f"{backup.path}: the tables as of transaction {backup.transaction}, {backup.table_bytes / 1e6:,.1f} MB, "
        f"of which {backup.new_bytes / 1e6:,.1f} MB are new; {time.monotonic() - started_s:.1f} s"
    )
    if (cluster := read_cluster(backup.path)) is not None:
        names = ", ".join(host.name for host in cluster.others)
        print(f"the journals of the other hosts ({names}) are not in it, nor are the rows that are only in Kafka")
    if arguments.keep:
        for path in delete_older_backups(backup, arguments.keep, _warn):
            print(f"deleted {path}")
    return 0


def _check_data_folder(directory: Path) -> None:
    if not (directory / "run").is_dir():
        reason = "has no run/" if directory.exists() else "does not exist"
        raise StopError(
            f"there is no stack to back up: {directory} {reason}; run `backup` on the machine and in the folder "
            "of `edgewater up`, or name its data folder with --dir"
        )


def _verify(arguments: argparse.Namespace) -> int:
    from edgewater_server.stack_files.manifest import verify_backup

    if arguments.keep:
        raise StopError("--verify deletes nothing; leave out --keep")
    _reject_folder_of_backups(arguments.verify)
    verified = verify_backup(arguments.verify)
    for note in verified.notes:
        _warn(note)
    files = verified.manifest.files
    print(
        f"{arguments.verify}: no damage found in {count_of(len(files), 'file')}, "
        f"{sum(entry.size for entry in files.values()) / 1e6:,.1f} MB; "
        f"the tables as of transaction {verified.manifest.transaction}"
    )
    return 0


def _reject_folder_of_backups(path: Path) -> None:
    from edgewater_server.operations.backup.folder import backups_in, is_backup

    if path.is_dir() and not is_backup(path) and (backups := backups_in(path)):
        raise StopError(f"{path} is a folder of backups, so name one of them; the newest in it is {backups[-1]}")


def _find_other_local_lake(directory: Path) -> str | None:
    """Return the folder that the settings name as the lake, unless it is the one in `directory`."""
    from edgewater.settings.project import find_settings_file, read_lake_setting
    from lake.stores.object_store_url import is_url

    try:
        lake = read_lake_setting(find_settings_file(None, directory))
    except SettingsError:
        return None  # `up` reports the mistake.
    if lake is None or is_url(lake) or Path(lake).resolve() == (directory / "lake").resolve():
        return None
    return lake


def _restore(arguments: argparse.Namespace) -> int:
    from edgewater_server.operations.backup.restore import CONTROLLER_FOLDER, restore
    from lake.stores.object_store_url import is_url
    from lake.stores.paths import table_folder
    from lake.tables.own_tables import CONTROLS
    from stream_jobs.cluster.hosts import read_cluster

    _reject_folder_of_backups(arguments.backup)
    restored = restore(arguments.backup, arguments.dir, arguments.lake, _print, _warn)
    manifest = restored.manifest
    cluster = read_cluster(arguments.dir)
    is_cluster = cluster is not None
    # Hosts may have joined such a stack after its backup.
    may_have_grown = is_url(manifest.lake) and "log" not in manifest.folders and not restored.has_left_bucket
    may_have_hosts = is_cluster or bool(restored.surviving_lake) or may_have_grown

    if restored.surviving_lake:
        print(
            f"{arguments.dir}: {restored.surviving_lake} still has the cluster's lake, so the backup's tables are left "
            "out and the bucket is unchanged; once the old first host is off for good, start `edgewater up` under its "
            "address"
        )
        paragraphs = [_LOSSES_BESIDE_LAKE, _TO_REPEAT]
        if "import" in manifest.folders:
            paragraphs.append("- erasures (`devices erase`): the history of imports has the devices' values again")
    else:
        print(
            f"{arguments.dir}: the tables as of transaction {manifest.transaction}; "
            "start it with the command that you used before"
        )
        if arguments.lake:
            print(f'the tables are at {arguments.lake}: name it in the settings, [worker] lake = "{arguments.lake}"')
        elif restored.has_left_bucket:
            print(
                f"the tables are now in {arguments.dir / 'lake'}, because the settings do not name {manifest.lake}; to "
                f"go on with that lake instead, name it in [worker] lake, delete {arguments.dir}, and restore again"
            )
            if cluster is not None:
                commands = " and ".join(f"`edgewater ca revoke host:{host.name}`" for host in cluster.others)
                print(
                    f"to run alone, retire the other hosts with {commands}; to move the cluster to another bucket, "
                    "stop them, and run `edgewater migrate` before `up`"
                )
        elif is_cluster:
            print(
                f"the tables are now in {arguments.dir / 'lake'}, but a cluster needs them in its bucket: stop the "
                "other hosts, and run `edgewater migrate` before `up`"
            )
        elif is_url(manifest.lake):
            print(f"the tables are now in {arguments.dir / 'lake'}: remove [worker] lake from the settings")
            if may_have_hosts:
                print(f"if hosts have joined since and {manifest.lake} is intact, delete that folder instead")
        elif other_lake := _find_other_local_lake(arguments.dir):
            print(f"the tables are now in {arguments.dir / 'lake'}: remove [worker] lake = {other_lake!r}")
        paragraphs = [_LOSSES, _TO_REPEAT, _TO_REPEAT_FOR_TABLES]
        if any(path.startswith(f"lake/{table_folder(CONTROLS)}/") for path in manifest.files):
            paragraphs.insert(1, _PAUSED_CONTROLS)

    if may_have_hosts:
        paragraphs.append(_TO_REPEAT_FOR_HOSTS)
    if (arguments.dir / CONTROLLER_FOLDER).is_dir():
        paragraphs.append(_TO_REPEAT_FOR_DEPLOYMENTS)
    print("\n".join(paragraphs).format(time=format_utc_minute(manifest.at)))
    return 0
