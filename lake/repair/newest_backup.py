"""Remember where a data folder's newest backup is, so that a repair gives up nothing that this backup has.

The record is in `run/`, which no backup has. A restore records the backup that it has used, and not the later ones of
the original: those have another history, whose transaction records and databases must not be mixed into this one.
"""

import json
import os
from collections.abc import Callable
from pathlib import Path

import msgspec

from edgewater.errors import EdgewaterError, StopError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from edgewater.system.files.atomic_files import Sync, open_replacement
from lake.backup import find_damage
from lake.stores.location import LAKE_SUBFOLDER
from lake.transaction_log.identity import open_storage, read_identity

MANIFEST = "backup.json"
_RECORD_FILE = "run/last-backup"


class BackupRecord(msgspec.Struct, frozen=True):
    """A backup's absolute path, and the fields of its manifest that identify later backups of the same stack."""

    path: str
    lake_id: str
    stack_id: str = ""
    sequence: int = 0


class _Origin(msgspec.Struct, frozen=True):
    """The part of a manifest that says whose backup it is."""

    lake_id: str = ""
    stack_id: str = ""
    directory: str = ""
    sequence: int = 0


def record_backup(directory: Path, record: BackupRecord) -> None:
    """Replace the record in the data folder `directory`. Raise OSError on failure."""
    with open_replacement(directory / _RECORD_FILE, Sync.FILE_AND_FOLDER) as file:
        # The standard library's encoder also accepts paths that are not UTF-8.
        file.write(json.dumps(msgspec.structs.asdict(record)).encode())


def find_newest_backup(directory: Path, lake: str, check: Callable[[Path], object]) -> Path | None:
    """Return the newest backup of the data folder, or None if none of the lake at `lake` has been recorded.

    Raise StopError if the record cannot be read, or if `check` raises an error for the backup.
    """
    record = _read_record(directory / _RECORD_FILE)
    if record is None or _is_other_lake(lake, record.lake_id):
        return None

    backup = Path(record.path)
    try:
        backup = _find_successor(record, directory) or backup
        check(backup)
    except (EdgewaterError, OSError) as error:
        raise StopError(f"the newest backup, {backup}, cannot be read: {error}") from error
    return backup


def check_backup_tables(backup: Path) -> None:
    """Raise StopError unless all files of the backup's lake are intact."""
    if not (backup / LAKE_SUBFOLDER).is_dir():
        raise StopError(f"there is no folder {backup / LAKE_SUBFOLDER}")
    if read_identity(open_storage(str(backup / LAKE_SUBFOLDER))) is None:
        raise StopError("it has no lake")
    if problem := next(iter(find_damage(backup / LAKE_SUBFOLDER)), None):
        raise StopError(problem)


def _read_record(path: Path) -> BackupRecord | None:
    try:
        return msgspec.convert(json.loads(path.read_bytes()), prepare_type(BackupRecord))
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, ValueError, *DECODE_ERRORS) as error:
        raise StopError(f"{path}, which says where the newest backup is, cannot be read: {error}") from error


def _is_other_lake(lake: str, lake_id: str) -> bool:
    try:
        identity = read_identity(open_storage(lake))
    except StopError:
        return False  # The repair recovers the identity, and then compares it with the backup's.
    return identity is not None and lake_id not in ("", identity.lake_id)


def _find_successor(record: BackupRecord, directory: Path) -> Path | None:
    """Find the recorded backup under another name, or a later one that a full or failing disk could not record."""
    if not record.stack_id:
        return None

    wanted = (record.lake_id, record.stack_id, os.path.realpath(directory))
    candidates = []
    for path in Path(record.path).parent.iterdir():
        try:
            origin = msgspec.convert(json.loads((path / MANIFEST).read_bytes()), prepare_type(_Origin))
        except (OSError, ValueError, *DECODE_ERRORS):
            continue  # The folder may have other things, and other users' backups.
        is_own = (origin.lake_id, origin.stack_id, origin.directory) == wanted
        if is_own and origin.sequence >= record.sequence and path.suffix != ".partial":
            candidates.append((origin.sequence, path))
    return max(candidates)[1] if candidates else None
