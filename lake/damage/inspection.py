"""List the files that a lake needs, and say what is wrong with each. A table's Delta log counts as one file.

Guarantees: nothing is written. A problem is returned only if a second look confirms it and the lake still needs the
file, so the work of other processes is not mistaken for damage. An outage raises RetryError.
"""

import errno
from collections.abc import Callable, Iterable
from typing import Protocol

import pyarrow as pa
import pyarrow.compute as pc

from edgewater.errors import RejectError, RetryError
from lake.damage.data_files import DeltaEntry, compare_with_entry, measure_file
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.file_checksums import MISSING, WRONG_CHECKSUM, DamagedFileError, build_missing_error
from lake.tables.staging import matches_blob
from lake.transaction_log.file_liveness import list_blobs
from lake.transaction_log.identity import has_transactions, read_identity
from lake.transaction_log.log_files import find_missing_record, is_intact, list_log_files
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Blob
from lake.views.file_summaries import SUMMARIZED_TABLES


class _StateReader(Protocol):
    def __call__[T](self, read: Callable[[LogState], T], /) -> T: ...


def find_state_files(log_state: LogState) -> dict[str, Blob]:
    """Return the jobs' current states and outboxes that are files, by path."""
    return {blob.path: blob for position in log_state.chains.values() for blob in list_blobs(position) if blob.path}


def is_disk_error(storage: Storage, error: RetryError) -> bool:
    """Return True if a read failed as it does on a bad sector, while the disk still delivers the lake's identity."""
    cause = error.__cause__
    if storage.options() is not None or not isinstance(cause, OSError) or cause.errno not in (errno.EIO, errno.EBADMSG):
        return False
    return storage.read(paths.IDENTITY) is not None


class LakeInspector:
    """Checks the files of one lake. It caches the Delta logs, so use a new one after a repair.

    Attributes:
        unverified: The data files that were read and have no checksum.
    """

    def __init__(self, storage: Storage, read_state: _StateReader, rest: Callable[[], None] = lambda: None) -> None:
        self._storage = storage
        self._read_state = read_state
        self._rest = rest
        self._file_lists: dict[str, pa.Table | None] = {}
        self.unverified: set[str] = set()

    def list_metadata(self) -> list[str]:
        """Return the paths of the transaction log's files, the Delta logs and the jobs' states."""
        delta_logs = map(paths.delta_log_folder, self._read_state(_get_versions))
        return [*list_log_files(self._storage), *delta_logs, *self._read_state(find_state_files)]

    def list_parquet_files(self) -> list[str]:
        """Return the paths of the live data files and of the summaries."""
        file_paths = self._read_state(_list_data_files)
        for folder in map(paths.summary_folder, SUMMARIZED_TABLES):
            file_paths += [f"{folder}/{name}" for name in self._storage.list(folder) if name.endswith(".parquet")]
        return file_paths

    def find_damage(self, file_paths: Iterable[str]) -> dict[str, str]:
        """Return the problem of each file that has one, by path."""
        damage = {}
        for path in file_paths:
            if self._find_problem(path) and (problem := self._find_problem(path)) and self._is_needed(path):
                damage[path] = problem
        return damage

    def find_entry(self, path: str) -> DeltaEntry | None:
        """Return a data file's entry in its Delta log, or None if it is not published or that log is unreadable."""
        from lake.tables.delta_files import read_file_list  # Loading deltalake is slow.

        _, table, name = path.split("/", 2)
        if table not in self._file_lists and (version := self._read_state(_get_versions).get(table)) is not None:
            try:
                self._file_lists[table] = read_file_list(self._storage, paths.table_folder(table), version)
            except RejectError:
                self._file_lists[table] = None  # The check of the Delta log reports this.

        files = self._file_lists.get(table)
        if files is None or (index := pc.index(files["path"], name).as_py()) < 0:
            return None
        entry: DeltaEntry = files.slice(index, 1).to_pylist()[0]
        return entry

    def _find_problem(self, path: str) -> str | None:
        try:
            match path.split("/"):
                case [paths.TABLES, table, paths.DELTA_LOG]:
                    return self._check_delta_log(table)
                case [paths.TABLES, _, _]:
                    return self._check_data_file(path)
                case [paths.SUMMARIES, _, _]:
                    measure_file(self._storage, path, self._rest)
                case [paths.STATES, _]:
                    return self._check_state_file(path)
                case [paths.IDENTITY] | [paths.TRANSACTIONS, *_]:
                    return self._check_log_file(path)
        except DamagedFileError as error:
            return error.problem
        except RetryError as error:
            if not is_disk_error(self._storage, error):
                raise
            return "cannot be read from the disk"
        return None

    def _is_needed(self, path: str) -> bool:
        match path.split("/"):
            case [paths.TABLES, table, name] if name != paths.DELTA_LOG:
                return self._read_state(lambda state: table in state.tables and name in state.tables[table].files)
            case [paths.STATES, _]:
                return path in self._read_state(find_state_files)
            case [paths.SUMMARIES, *_]:
                return self._storage.size(path) is not None
        return True

    def _check_data_file(self, path: str) -> str | None:
        measured = measure_file(self._storage, path, self._rest)
        if not measured.has_checksum:
            self.unverified.add(path)
        return compare_with_entry(measured, self.find_entry(path))

    def _check_state_file(self, path: str) -> str | None:
        blob = self._read_state(find_state_files).get(path)
        content = self._storage.read(path)
        if content is None:
            raise build_missing_error(self._storage, path)
        return None if blob is None or matches_blob(content, blob) else WRONG_CHECKSUM

    def _check_log_file(self, path: str) -> str | None:
        content = self._storage.read(path)
        if content is not None:
            return None if is_intact(content) else WRONG_CHECKSUM
        if path != paths.IDENTITY:
            return MISSING if path == find_missing_record(self._storage) else None
        if not has_transactions(self._storage):
            raise build_missing_error(self._storage, path)
        return MISSING

    def _check_delta_log(self, table: str) -> str | None:
        from lake.damage.table_checks import find_log_problem, get_expected_tables  # Loading deltalake is slow.

        published = self._read_state(get_expected_tables).tables.get(table)
        if published is None:
            return None
        if self._check_log_file(paths.IDENTITY) or (identity := read_identity(self._storage)) is None:
            return None  # The identity has a report of its own.
        return find_log_problem(self._storage, paths.table_folder(table), identity.lake_id, published)


def _get_versions(log_state: LogState) -> dict[str, int]:
    return dict(log_state.published.versions) if log_state.published else {}


def _list_data_files(log_state: LogState) -> list[str]:
    return [paths.table_file(name, file) for name, table in log_state.tables.items() for file in table.files]
