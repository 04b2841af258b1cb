"""Find older files that may have the rows of lost ones: those of a backup, and those that the lost files replaced."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

import msgspec

from edgewater.errors import RejectError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type
from lake.commits import Commits
from lake.repair.log_repair import load_intact_checkpoint, read_or_empty
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.delta_files import read_version
from lake.transaction_log.log_state import LogState


@dataclass(frozen=True, slots=True)
class EarlierVersion:
    """The files that a table had after `transaction`, which is None if that is not part of the lake's history."""

    transaction: int | None
    files: frozenset[str]


@dataclass(frozen=True, slots=True)
class RowSources:
    """Where the rows of a table's lost files may be. The files that are named here may be gone or damaged too.

    Attributes:
        compactions: For each lost file that a compaction wrote, its inputs. They have exactly its rows.
        versions: The versions just before a lost file replaced others, and that of the backup.
    """

    compactions: dict[str, list[str]]
    versions: list[EarlierVersion]


class _FileAction(msgspec.Struct, rename="camel"):
    path: str
    data_change: bool


class _Action(msgspec.Struct):
    add: _FileAction | None = None
    remove: _FileAction | None = None


def find_row_sources(lake: Commits, backup: Storage | None, table: str, lost_files: Collection[str]) -> RowSources:
    """Return the sources for some files of `table`. All files are named as within the table's folder."""
    sources = RowSources({}, [])
    for version, adds, removes in _find_replacements(lake.storage, table, lost_files):
        if len(adds) == 1 and not any(file.data_change for file in (*adds, *removes)):
            sources.compactions[adds[0].path] = [file.path for file in removes]
            continue

        try:
            files, transaction = read_version(lake.storage, paths.table_folder(table), lake.lake_id, version - 1)
        except RejectError:
            continue  # That version has expired.
        sources.versions.append(EarlierVersion(transaction, frozenset(files)))

    if backup is not None and table in (copied := load_intact_checkpoint(backup)).tables:
        is_ancestor = lake.coordinator.read_state(lambda log_state: _is_ancestor(copied, log_state))
        copied_files = frozenset(copied.tables[table].files)
        sources.versions.append(EarlierVersion(copied.number if is_ancestor else None, copied_files))
    return sources


def _find_replacements(
    storage: Storage, table: str, lost_files: Collection[str]
) -> Iterator[tuple[int, list[_FileAction], list[_FileAction]]]:
    """Yield each Delta version in which a lost file replaced others, with the files that it added and removed."""
    folder = paths.delta_log_folder(table)
    decoder = msgspec.json.Decoder(prepare_type(_Action))
    remaining = set(lost_files)
    for version in reversed(paths.parse_record_numbers(storage.list(folder))):
        try:
            actions = decoder.decode_lines(read_or_empty(storage, f"{folder}/{version:020d}.json"))
        except DECODE_ERRORS:
            continue  # No repair replaces a damaged commit that precedes a Delta checkpoint.

        adds = [action.add for action in actions if action.add]
        removes = [action.remove for action in actions if action.remove]
        added_lost_files = remaining.intersection(file.path for file in adds)
        if added_lost_files and removes:
            yield version, adds, removes

        remaining -= added_lost_files
        if not remaining:
            return


def _is_ancestor(copied: LogState, current: LogState) -> bool:
    """Return False if a rollback, or the restore of an older backup, has discarded commits that the backup has."""
    if copied.number > current.number:
        return False

    oldest_remembered = current.number - current.parameters.staging_expires_after
    for staging, number in copied.decided.items():
        if (paths.staging_base(staging) or 0) >= oldest_remembered and current.decided.get(staging) != number:
            return False

    # Staging ids expire, but a file keeps the number of the transaction that added it.
    for name, table in current.tables.items():
        copied_files = copied.tables[name].files if name in copied.tables else {}
        if any(number <= copied.number and file not in copied_files for file, number in table.files.items()):
            return False
    return True
