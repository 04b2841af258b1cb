"""Copy a lake into a folder as it is at one point in time, while other processes write to it, and verify the copy.

The transaction log's state names every file that is needed. These files never change, and a removed file is retained
for `snapshots_kept_s`. The copy has that state as a checkpoint, and no log records. Transactions that are committed but
not yet applied are applied in the copy when it is used. Earlier snapshots are not copied.

Guarantees: `lake.json`, which makes a folder a lake, is written last.

Limits: a copy that takes longer than `snapshots_kept_s` may find a file deleted, and raises FileGoneError.
"""

import os
import shutil
from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from pyarrow.fs import FileSystem

from edgewater.errors import RetryError, StopError
from edgewater.system.files.durable_copies import PIECE_BYTES, Checksum, compute_checksum, copy_file
from lake.damage.inspection import LakeInspector
from lake.damage.table_checks import check_tables, get_expected_tables
from lake.snapshots.tombstone_position import HISTORY_DELETED, TOMBSTONES_POSITION
from lake.stores import paths
from lake.stores.retries import retry_read
from lake.stores.storage import DirectoryStorage, Storage
from lake.tables.delta_checkpoint import delete_versions_before
from lake.tables.delta_log_cleanup import parse_checkpoint_versions
from lake.tables.guard_file import GUARD_TEXT
from lake.tables.staging import read_blob
from lake.transaction_log.checkpoint import decode_checkpoint, encode_checkpoint
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.file_liveness import list_blobs
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import Blob, Decision


class FileGoneError(RetryError):
    """A file was deleted before it could be copied. Pin the lake again and start over."""


@dataclass(frozen=True, slots=True)
class EarlierCopy:
    """An earlier copy of the same lake, with the checksums that its files had when it was made, if they are known."""

    folder: Path
    checksums: Mapping[str, Checksum]


@dataclass(slots=True)
class CopiedFiles:
    """The checksums of a copy's data files by path, and the paths that were written instead of linked."""

    checksums: dict[str, Checksum] = field(default_factory=dict)
    written: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class PinnedLake:
    """A lake's state at one point in time, ready to be copied.

    `number` is its last log record. `offsets` maps (job, partition) to the next offset to read.
    """

    number: int
    offsets: Mapping[tuple[str, int], int]
    _storage: Storage
    _coordinator: Coordinator
    _identity: bytes
    _checkpoint: bytes
    _files: tuple[str, ...]
    _states: tuple[str, ...]
    _versions: Mapping[str, int]
    _has_erased_history: bool

    @classmethod
    def capture(cls, storage: Storage, coordinator: Coordinator) -> PinnedLake:
        """Capture the lake's current state. Raise RetryError if the storage fails."""
        identity = storage.read(paths.IDENTITY)
        assert identity is not None, "an open lake has one"
        return coordinator.read_state(lambda log_state: _pin_log_state(storage, coordinator, identity, log_state))

    def copy_states(self, target: Path) -> None:
        """Create `target` and copy the jobs' state files. Call this first, because running jobs delete their old state
        files.
        """
        DirectoryStorage(target).make_folders()
        for path in self._states:
            self._copy(path, target)

    def copy_to(self, target: Path, earlier: EarlierCopy | None, warn: Callable[[str], None]) -> CopiedFiles:
        """Copy everything else. Data files that are intact in `earlier` become hard links to those.

        Call `find_damage` afterwards to check the files that were written.

        Raises:
            StopError: a data file is damaged both in the lake and in `earlier`.
        """
        # The Delta logs come first, because their old versions may be cleaned up while the data files are copied.
        for table, version in self._versions.items():
            for path in self._list_delta_log_files(table, version):
                self._copy(path, target)
        if self._has_erased_history:
            # Earlier versions have the smallest and largest values of the files that had the erased device's rows.
            for table, version in self._versions.items():
                delete_versions_before(DirectoryStorage(target), paths.table_folder(table), version)
        copied = CopiedFiles()
        for path in self._files:
            (target / path).parent.mkdir(exist_ok=True)
            copied.checksums[path], is_linked = self._link_or_copy(path, target, earlier, warn)
            if not is_linked:
                copied.written.add(path)
        for folder in (target / paths.TABLES).iterdir():
            _write_new_file(folder / paths.GUARD, GUARD_TEXT)
        _write_new_file(target / paths.checkpoint_path(self.number), self._checkpoint)
        _write_new_file(target / paths.IDENTITY, self._identity)
        return copied

    def _list_delta_log_files(self, table: str, version: int) -> Iterator[str]:
        """Yield the paths of the newest Delta checkpoint at or before `version`, and of the commits from there to
        `version`.
        """
        folder = f"{paths.table_folder(table)}/_delta_log"
        names = self._storage.list(folder)
        first = max((number for number in parse_checkpoint_versions(names) if number <= version), default=0)
        if first:
            yield f"{folder}/{first:020d}.checkpoint.parquet"
        yield from (
            f"{folder}/{number:020d}.json" for number in paths.parse_record_numbers(names) if first <= number <= version
        )

    def _link_or_copy(
        self, path: str, target: Path, earlier: EarlierCopy | None, warn: Callable[[str], None]
    ) -> tuple[Checksum, bool]:
        """Put a data file into `target`. Return its checksum, and whether it is a link to the earlier copy's file."""
        expected = earlier.checksums.get(path) if earlier else None
        if earlier is None or expected is None:
            self._copy(path, target)
            checksum = compute_checksum(target / path)
            # An earlier copy without checksums can still share its file, if that equals the lake's.
            is_equal = earlier is not None and _has_checksum(earlier.folder / path, checksum)
            return checksum, earlier is not None and is_equal and _link(earlier.folder / path, target / path)
        source = self._storage.location(path)
        is_intact = _has_checksum(earlier.folder / path, expected)
        if not is_intact:
            warn(f"{earlier.folder / path} is damaged or missing; copying it from the lake again")
        elif self._has_changed(path, expected):
            if self._storage.size(path) is not None or self._is_live(path):
                warn(f"{source} is damaged or missing; `edgewater lake repair` takes it from the new backup")
            if _link(earlier.folder / path, target / path):
                return expected, True
            copy_file(earlier.folder / path, target / path)
            return compute_checksum(target / path), False
        elif _link(earlier.folder / path, target / path):
            return expected, True
        self._copy(path, target)
        if compute_checksum(target / path) != expected:
            raise StopError(
                f"{source} is damaged, and so is its copy in {earlier.folder}; run `edgewater lake repair`, "
                "with --backup if you have an older one"
            )
        return expected, False

    def _is_live(self, path: str) -> bool:
        """Return True if the lake still lists this data file. Maintenance may have replaced it since it was pinned."""
        _, table, name = path.split("/", 2)
        return self._coordinator.read_state(lambda log_state: name in log_state.tables[table].files)

    def _has_changed(self, path: str, expected: Checksum) -> bool:
        """Return True if the lake's own data file, which must never change, differs from `expected`."""
        if self._storage.filesystem() is None:
            return not _has_checksum(Path(self._storage.location(path)), expected)
        # An object store checks its own content, and downloading every file for each backup would be expensive.
        return self._storage.size(path) != expected.size

    def _copy(self, path: str, target: Path) -> None:
        filesystem = self._storage.filesystem()
        location = self._storage.location(path)
        (target / path).parent.mkdir(parents=True, exist_ok=True)
        try:
            if filesystem is None:
                copy_file(Path(location), target / path)
                return
            retry_read(lambda: _download(filesystem, location, target / path))
        except FileNotFoundError:
            raise FileGoneError(f"{location} is missing") from None


def _write_new_file(path: Path, content: bytes) -> None:
    with path.open("xb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def _download(filesystem: FileSystem, location: str, target: Path) -> None:
    target.unlink(missing_ok=True)  # An earlier attempt may have written a part.
    with filesystem.open_input_stream(location.partition("://")[2]) as source, open(target, "xb") as file:
        shutil.copyfileobj(source, file, PIECE_BYTES)
        file.flush()
        os.fsync(file.fileno())


def find_damage(folder: Path, only: Container[str] | None = None) -> Iterator[str]:
    """Yield a message for each problem in a copy that `PinnedLake` has made. Nothing is written.

    The Delta logs, file sizes and state files are compared with the transaction log. Every data file is verified, or
    those in `only` if it is given.
    """
    storage = DirectoryStorage(folder)
    number = max(paths.parse_record_numbers(storage.list(paths.CHECKPOINTS)), default=0)
    try:
        content = storage.read(paths.checkpoint_path(number))
        if content is None:
            raise StopError(f"the checkpoint in {paths.CHECKPOINTS} is missing")
        state = decode_checkpoint(content, number, LakeParameters())
    except StopError as error:
        yield _strip_advice(error)
        return
    for blob in _iter_state_blobs(state):
        try:
            read_blob(storage, blob)
        except StopError as error:
            yield _strip_advice(error)
    expected = get_expected_tables(state)
    yield from (finding.evidence for finding in check_tables(storage, expected))

    inspector = LakeInspector(storage, lambda read: read(state))
    data_files = [path for path in inspector.list_parquet_files() if only is None or path in only]
    existing_files = [path for path in data_files if storage.size(path) is not None]
    delta_logs = map(paths.delta_log_folder, expected.tables)
    for path, problem in inspector.find_damage([*delta_logs, *existing_files]).items():
        yield f"{path} {problem}"


def _strip_advice(error: StopError) -> str:
    return str(error).partition("; ")[0]


def _has_checksum(path: Path, expected: Checksum) -> bool:
    try:
        return path.is_file() and path.stat().st_size == expected.size and compute_checksum(path) == expected
    except OSError:
        return False  # a file that cannot be read is as bad as a damaged one


def _link(source: Path, target: Path) -> bool:
    """Make `target` a hard link to `source`, replacing it if it exists. Return False if that is not possible."""
    link = target.with_suffix(".link")
    try:
        if source.is_symlink():
            return False
        os.link(source, link)
    except OSError:
        return False  # another disk, or a file system without hard links
    os.replace(link, target)
    return True


def _iter_state_blobs(state: LogState) -> Iterator[Blob]:
    for chain in state.chains.values():
        yield from list_blobs(chain)


def _pin_log_state(storage: Storage, coordinator: Coordinator, identity: bytes, log_state: LogState) -> PinnedLake:
    state = decode_checkpoint(encode_checkpoint(log_state), log_state.number, log_state.parameters)
    versions = dict(state.published.versions) if state.published else {}
    # A commit that is not applied yet still needs the files that it removes.
    pending_removals = {
        (name, file.path)
        for record in state.pending.values()
        if isinstance(record.body, Decision)
        for name, change in record.body.changes.items()
        for file in change.removes
    }
    state.removed = {
        name: needed
        for name, file_paths in state.removed.items()
        if (needed := {path: removed_us for path, removed_us in file_paths.items() if (name, path) in pending_removals})
    }
    if len(state.publications) > 1:
        state.forgotten_through = state.publications[-2].through
        del state.publications[:-1]
    files = {(name, path) for name, table in state.tables.items() for path in table.files} | pending_removals
    erasure = state.chains.get(TOMBSTONES_POSITION)
    return PinnedLake(
        state.number,
        {key: chain.offset for key, chain in state.chains.items() if chain.topic_id},
        storage,
        coordinator,
        identity,
        encode_checkpoint(state),
        tuple(f"{paths.table_folder(name)}/{path}" for name, path in sorted(files)),
        tuple(sorted({blob.path for blob in _iter_state_blobs(state) if blob.path})),
        versions,
        erasure is not None and erasure.offset != HISTORY_DELETED,
    )
