"""Write committed changes to each table's Delta log.

These properties of deltalake 1.6.6 (see `delta_handle.py`) shape the module:

- A fresh handle accepts an application transaction with any number. So the number is compared first and committed on
  the same handle, which rejects a concurrent commit of the same application.
- It accepts missing files and mismatched schemas, so both are checked before staging.
- It syncs nothing, so the Delta log's files are synced here.
- A handle gets slower with every commit, so it is reopened at each checkpoint.
- A commit costs 10 ms of CPU or more. So if the previous version is cached here and is in the latest snapshot, the next
  version's file is written directly. It is created only if absent, so it cannot follow any other version. If it exists
  already, or anything but files changes, deltalake is used.

Tables are not partitioned (docs/adr/0005-lake-tables.md). A wider type and its rewritten files form one Delta commit,
as with Spark's `overwriteSchema`.

Guarantees: `commit()` can be repeated and interrupted anywhere. Each transaction enters a Delta log exactly once,
because each version stores its last transaction's number. The returned version is durable. Delta checkpoints are
synced before old log files are deleted.

Limits: a call writes the versions that `delta_versions.py` plans, and retries conflicts `RETRIES_MAX` times. A Delta
checkpoint is written every `COMMITS_BETWEEN_CHECKPOINTS` commits (`COMMITS_BETWEEN_CHECKPOINTS_REMOTE` in an object
store). Each checkpoint deletes at most `_DELETIONS_PER_COMMIT_MAX` old log files per commit.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from edgewater.errors import RetryError, StopError
from edgewater.system.crash_points import crash_point
from lake.stores.object_store_errors import summarize_store_error
from lake.stores.paths import TABLES
from lake.stores.storage import Storage
from lake.tables import data_skipping
from lake.tables.delta_checkpoint import write_checkpoint
from lake.tables.delta_commit_file import encode_delta_commit
from lake.tables.delta_handle import (
    DELTA_ERRORS,
    DeltaHandle,
    encode_first_version,
    is_commit_conflict,
)
from lake.tables.delta_log_cache import (
    COMMITS_BETWEEN_CHECKPOINTS_REMOTE,
    copy_delta_log,
    read_checkpoint_hint,
    remember_file,
)
from lake.tables.delta_log_checks import find_broken_versions
from lake.tables.delta_log_cleanup import (
    find_expired_log_files,
    read_modification_times,
)
from lake.tables.delta_versions import PlannedVersion, merge_changes, plan_versions
from lake.tables.guard_file import add_guard
from lake.transaction_log.log_state import merge_schemas
from lake.transaction_log.records import Column, File, TableChange

COMMITS_BETWEEN_CHECKPOINTS = 50
RETRIES_MAX = 20

_LOG_KEPT_BEYOND_SNAPSHOTS_S = 600
_DELETIONS_PER_COMMIT_MAX = 4
"""Deletions are limited because the publisher waits for them, and thousands of files may expire after a busy hour."""


@dataclass(frozen=True, slots=True)
class _CachedVersion:
    """A Delta version with the lake's transaction number in it, its columns, and its columns for data skipping."""

    version: int
    transaction: int
    schema: tuple[Column, ...]
    skipping: tuple[str, ...]


class DeltaLog:
    """The leader's writer for the Delta log of one table. It is not thread-safe."""

    def __init__(self, storage: Storage, folder: str, lake_id: str, snapshots_kept_s: int) -> None:
        self._folder = folder
        self._storage = storage
        self._location = storage.location(folder)
        self._options = storage.options()
        self._application = f"edgewater/{lake_id}"
        self._log_kept_s = snapshots_kept_s + _LOG_KEPT_BEYOND_SNAPSHOTS_S
        self._configuration: dict[str, str | None] = {
            "delta.logRetentionDuration": f"interval {self._log_kept_s} seconds",
            # How long checkpoints remember removed files. The default is a week.
            "delta.deletedFileRetentionDuration": f"interval {self._log_kept_s} seconds",
            "delta.checkpointInterval": str(self._commits_between_checkpoints()),
            "delta.enableExpiredLogCleanup": "false",
        }
        self._table: DeltaHandle | None = None
        self._cached_version: _CachedVersion | None = None
        self._published = -1
        self._synced = -1
        self._checkpointed = 0
        self._has_guard = False

    def commit(self, schema: tuple[Column, ...], changes: dict[int, TableChange], through: int, at_ms: int) -> int:
        """Commit the `changes` (by transaction number) that the table lacks, and return the table's version.

        `through` is the last transaction of the round, which is the same for all tables, and `at_ms` is its time. Raise
        RetryError on a temporary failure.
        """
        if self._options is not None and self._published >= 0 and not self.can_commit_directly(schema):
            self._cached_version = self._describe_published_version(schema)
        cached = self._cached_version if self.can_commit_directly(schema) else None
        self._cached_version = None
        if cached is not None and (written := self._commit_directly(cached, changes, through, at_ms)):
            self._cached_version = written
            return written.version

        for _ in range(RETRIES_MAX):
            try:
                return self._commit_through_deltalake(schema, changes, through, at_ms)
            except DELTA_ERRORS as error:
                self._table = None  # The next attempt reloads the table.
                if not is_commit_conflict(error):
                    raise RetryError(f"Delta log of {self._folder}: {summarize_store_error(error)}") from error
        raise RetryError(f"Delta log of {self._folder}: too many concurrent commits ({RETRIES_MAX} tries)")

    def _commit_through_deltalake(
        self, schema: tuple[Column, ...], changes: dict[int, TableChange], through: int, at_ms: int
    ) -> int:
        table = self._open_or_create(schema, changes)
        skipping = self._update_skipping(table, schema, self._missing(table, changes))
        if self._evolve_columns(table, schema, self._missing(table, changes)):
            self._commit(table, merge_changes(self._missing(table, changes).values(), through), at_ms, schema)

        # Plan again after each commit, because it may have revealed those of another process.
        for _ in changes:
            versions = plan_versions(schema, self._missing(table, changes), through)
            if not versions:
                break
            self._commit(table, versions[0], at_ms, None)

        version = table.version
        self._sync(version)
        if not self._has_guard:  # A table's first commit comes this way, and has created the folder.
            self._has_guard = add_guard(self._storage, self._folder)
        if self._has_no_extra_features(table):
            transaction = table.get_last_transaction(self._application)
            self._cached_version = _CachedVersion(version, transaction, schema, skipping)
        return version

    def _describe_published_version(self, schema: tuple[Column, ...]) -> _CachedVersion | None:
        """Return the published version if the next one can be written directly, with the columns `schema`.

        Leaders take turns, and in an object store a commit through deltalake takes dozens of requests.
        """
        try:
            with copy_delta_log(self._storage, self._folder, self._published) as copy:
                if copy is None:
                    return None
                table = DeltaHandle.open_version(copy, self._published)
                skipping = data_skipping.parse_columns(table.configuration)
                if skipping is None or not table.has_schema(schema) or not self._has_no_extra_features(table):
                    return None
                transaction = table.get_last_transaction(self._application)
        except DELTA_ERRORS as error:
            raise RetryError(f"Delta log of {self._folder}: {summarize_store_error(error)}") from error
        return _CachedVersion(self._published, transaction, schema, skipping)

    def _missing(self, table: DeltaHandle, changes: dict[int, TableChange]) -> dict[int, TableChange]:
        """Return the `changes` that the table lacks, according to the handle `table`."""
        present = table.get_last_transaction(self._application)
        return {number: change for number, change in sorted(changes.items()) if number > present}

    def can_commit_directly(self, schema: tuple[Column, ...]) -> bool:
        """Return True if `commit()` can bypass deltalake, which takes a few milliseconds unless another process
        interferes.

        The cached version must be the one in the latest snapshot. Other processes publish their versions before they
        delete old log files, so this ensures that a free file name is the next version and not one that was deleted.
        """
        cached = self._cached_version
        return cached is not None and cached.version == self._published and cached.schema == schema

    def _commit_directly(
        self, cached: _CachedVersion, changes: dict[int, TableChange], through: int, at_ms: int
    ) -> _CachedVersion | None:
        """Durably write the versions after `cached` without deltalake, and return the last.

        Return None if deltalake has to be used for some or all of them.
        """
        missing = {number: change for number, change in sorted(changes.items()) if number > cached.transaction}
        versions = plan_versions(cached.schema, missing, through)
        adds = [file for planned in versions for file in planned.adds]
        if not versions or data_skipping.bounded_in_files(cached.skipping, adds) != cached.skipping:
            return None

        self._table = None  # The handle would have to catch up with every version written directly.
        for version, planned in enumerate(versions, cached.version + 1):
            crash_point("lake.apply.before_commit")
            content = encode_delta_commit(
                planned.adds,
                planned.removes,
                planned.moved,
                application=self._application,
                through=planned.through,
                at_ms=at_ms,
            )
            created = self._storage.create(self._log_path(version), content, "lake.version")
            crash_point("lake.apply.after_commit")
            if not created:
                return None
            self._synced = version
            remember_file(self._storage, self._folder, version, content)
        return _CachedVersion(self._synced, through, cached.schema, cached.skipping)

    def _has_no_extra_features(self, table: DeltaHandle) -> bool:
        """Return True if no Delta feature is enabled, so that a version needs only its file actions."""
        own_properties = {*self._configuration, data_skipping.PROPERTY}
        return table.has_base_protocol and set(table.configuration) <= own_properties

    def start_from(self, version: int) -> None:
        """Prepare for a commit, given that everything up to `version` (-1 for nothing) is published, and so durable.

        A power loss may have truncated or lost a later file of the Delta log. That file and all after it are deleted,
        newest first, and their commits are applied again. Raise RetryError if another process is doing this, or has
        advanced further.
        """
        self._published = version
        if self._synced >= 0 or self._table is not None:
            self._synced = max(self._synced, version)  # Other processes' files may have been deleted by now.
            return

        if find_broken_versions(self._storage, self._folder, version):
            with self._storage.lock_exclusively(f"{self._folder}/_delta_log"):
                # Check again under the lock: another process may have repaired the log, and others may have committed
                # since.
                for number in find_broken_versions(self._storage, self._folder, version):
                    self._storage.delete(self._log_path(number))
        self._synced = version

    def _log_path(self, version: int) -> str:
        return f"{self._folder}/_delta_log/{version:020d}.json"

    def _open_or_create(self, schema: tuple[Column, ...], changes: dict[int, TableChange]) -> DeltaHandle:
        """Return the table at its latest version. If it does not exist, create it with `schema` for the files of
        `changes`.
        """
        if self._table is not None:
            self._table.refresh()
            return self._table

        table = DeltaHandle.open_if_present(self._location, self._options)
        if table is None:
            adds = [file for change in changes.values() for file in change.adds]
            table = DeltaHandle.create(self._location, self._options, schema, self._build_configuration(schema, adds))
        self._table = table
        return table

    def _build_configuration(self, schema: tuple[Column, ...], files: Sequence[File]) -> dict[str, str | None]:
        """Return the properties of a new Delta log that begins with `files`."""
        skipping = data_skipping.bounded_in_files(data_skipping.eligible_columns(schema), files)
        return {**self._configuration, data_skipping.PROPERTY: ",".join(skipping)}

    @staticmethod
    def _update_skipping(
        table: DeltaHandle, schema: tuple[Column, ...], missing: dict[int, TableChange]
    ) -> tuple[str, ...]:
        """Limit the columns by which readers skip files to those that are safe after `missing` too, and return them.

        This is a commit of its own, which does no harm if nothing follows it."""
        listed = columns = data_skipping.parse_columns(table.configuration)
        if columns is None:  # a table from a release that wrote no list
            files = table.list_files()
            columns = data_skipping.bounded_in_file_list(data_skipping.eligible_columns(schema), files)

        if any(change.replaces_schema for change in missing.values()):
            columns = data_skipping.eligible_columns(schema)
        adds = [file for planned in plan_versions(schema, missing, through=0) for file in planned.adds]
        columns = data_skipping.bounded_in_files(columns, adds)

        if columns != listed:
            table.set_property(data_skipping.PROPERTY, ",".join(columns))
            table.refresh()
        return columns

    def _evolve_columns(self, table: DeltaHandle, schema: tuple[Column, ...], missing: dict[int, TableChange]) -> bool:
        """Add the columns of `schema` that the table lacks. Return True if the schema must be overwritten instead.

        Widening or replacing is left to the commit of `missing`, which must remove every file. Adding columns is a
        separate Delta commit, which is harmless if nothing follows it: the next leader finds the columns already there.
        """
        if any(change.replaces_schema for change in missing.values()):
            return True

        if changed := table.find_type_changes(schema):
            removes = merge_changes(missing.values(), through=0).removes
            widening = all(_widens(old_type, new_type) for old_type, new_type in changed.values())
            if not widening or {file.path for file in removes} != set(table.list_paths()):
                raise StopError(
                    f"{self._folder} has columns {', '.join(changed)} in another type than the lake's log says; "
                    "upgrade Edgewater wherever it uses this lake"
                )
            return True

        present = table.get_column_types()
        if absent := tuple(column for column in schema if column.name not in present):
            crash_point("lake.apply.before_columns")
            table.add_columns(absent)
            crash_point("lake.apply.after_columns")
            table.refresh()
        return False

    def _commit(
        self, table: DeltaHandle, planned: PlannedVersion, at_ms: int, widened: tuple[Column, ...] | None
    ) -> None:
        crash_point("lake.apply.before_commit")
        table.commit(planned, self._application, at_ms, widened)
        crash_point("lake.apply.after_commit")
        table.refresh()

    def _sync(self, version: int) -> None:
        """Make the Delta log's files up to `version` durable."""
        if version > self._synced:
            self._storage.sync_files([self._log_path(number) for number in range(self._synced + 1, version + 1)])
            # The first commit creates `_delta_log` and the table's folder, so their names must be synced too.
            if self._synced < 0:
                self._storage.sync(self._folder)
                self._storage.sync(TABLES)
            self._synced = version

    def checkpoint_if_due(self, *, keeps_versions: bool = False) -> bool:
        """Write a Delta checkpoint and delete old log files, if enough commits were made since the last.

        With `keeps_versions`, deleting is left to maintenance.
        Return True if it did. Raise RetryError if the storage fails.
        """
        interval = self._commits_between_checkpoints()
        if self._synced - self._checkpointed < interval:
            return False
        self._checkpointed = read_checkpoint_hint(self._storage, self._folder) or 0
        if self._synced - self._checkpointed < interval:
            return False

        try:
            write_checkpoint(self._storage, self._folder, self._synced)
            crash_point("lake.delta_checkpoint.before_sync")
            log = f"{self._folder}/_delta_log"
            self._storage.sync_files([f"{log}/{self._synced:020d}.checkpoint.parquet", f"{log}/_last_checkpoint"])
            self._checkpointed = self._synced
            crash_point("lake.delta_checkpoint.before_clean")
            if keeps_versions:
                return True

            old = find_expired_log_files(read_modification_times(self._storage, log), self._synced, self._log_kept_s)
            for name in old[: _DELETIONS_PER_COMMIT_MAX * interval]:
                self._storage.delete(f"{log}/{name}")
        except DELTA_ERRORS as error:
            raise RetryError(f"Delta checkpoint of {self._folder}: {summarize_store_error(error)}") from error
        finally:
            self._table = None
        return True

    def encode_start(
        self, schema: tuple[Column, ...], files: Sequence[File], version: int, through: int, at_ms: int
    ) -> dict[str, bytes]:
        """Return the files of a Delta log that begins at `version` with `files`, by name, in writing order."""
        configuration = self._build_configuration(schema, files)
        moved = {file.path for file in files}
        commit = encode_delta_commit(files, (), moved, application=self._application, through=through, at_ms=at_ms)

        return encode_first_version(schema, configuration, commit, version)

    def _commits_between_checkpoints(self) -> int:
        return COMMITS_BETWEEN_CHECKPOINTS if self._options is None else COMMITS_BETWEEN_CHECKPOINTS_REMOTE


def _widens(narrower: str, wider: str) -> bool:
    """Return True if the type `narrower` may be widened to `wider`."""
    old, new = Column("", narrower), Column("", wider)
    return merge_schemas((old,), (new,)) == (new,)
