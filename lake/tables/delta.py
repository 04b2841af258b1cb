"""Write committed changes to each table's Delta log, and read file lists. This is the only module that imports
deltalake.

These properties of deltalake 1.6.6 shape the module:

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

from __future__ import annotations

import json
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, Transaction
from deltalake import Schema as DeltaSchema
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError
from deltalake.transaction import AddAction, RemoveAction

from edgewater.errors import RejectError, RetryError, StopError
from edgewater.system.crash_points import crash_point
from lake.stores.object_store_errors import summarize_store_error
from lake.stores.paths import IDENTITY, TABLES, parse_record_numbers
from lake.stores.storage import Storage
from lake.tables import data_skipping
from lake.tables.delta_checkpoint import make_checkpoint
from lake.tables.delta_commit_file import encode_delta_commit
from lake.tables.delta_log_cache import (
    COMMITS_BETWEEN_CHECKPOINTS_REMOTE,
    HINT,
    checkpoint_name,
    copy_delta_log,
    read_checkpoint_hint,
    remember_file,
)
from lake.tables.delta_log_cleanup import (
    find_expired_log_files,
    find_log_files_before,
    parse_checkpoint_versions,
    read_modification_times,
)
from lake.tables.delta_versions import PlannedVersion, merge_changes, plan_versions
from lake.tables.schema import arrow_schema
from lake.transaction_log.log_state import merge_schemas
from lake.transaction_log.records import Column, File, TableChange

__all__ = [
    "COMMITS_BETWEEN_CHECKPOINTS",
    "COMMITS_BETWEEN_CHECKPOINTS_REMOTE",
    "DeltaLog",
    "PublishedTable",
    "delete_versions_before",
    "find_log_problem",
    "has_skipping_columns",
    "read_file_list",
    "read_version",
]

COMMITS_BETWEEN_CHECKPOINTS = 50
RETRIES_MAX = 20

_LOG_KEPT_BEYOND_SNAPSHOTS_S = 600
_DELETIONS_PER_COMMIT_MAX = 4
"""Deletions are limited because the publisher waits for them, and thousands of files may expire after a busy hour."""
_NO_HOOKS = PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)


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
        self._table: DeltaTable | None = None
        self._cached_version: _CachedVersion | None = None
        self._published = -1
        self._synced = -1
        self._checkpointed = 0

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

                version = int(table.version())
                self._sync(version)
                if self._has_no_extra_features(table):
                    self._cached_version = _CachedVersion(
                        version, table.transaction_version(self._application) or 0, schema, skipping
                    )
            except CommitFailedError:
                self._table = None  # Another process applied the changes or altered the table, so reload it.
            except (DeltaError, OSError) as error:
                self._table = None
                raise RetryError(f"Delta log of {self._folder}: {summarize_store_error(error)}") from error
            else:
                return version
        raise RetryError(f"Delta log of {self._folder}: too many concurrent commits ({RETRIES_MAX} tries)")

    def _describe_published_version(self, schema: tuple[Column, ...]) -> _CachedVersion | None:
        """Return the published version if the next one can be written directly, with the columns `schema`.

        Leaders take turns, and in an object store a commit through deltalake takes dozens of requests.
        """
        try:
            with copy_delta_log(self._storage, self._folder, self._published) as copy:
                if copy is None:
                    return None
                table = DeltaTable(copy, version=self._published)
                skipping = data_skipping.parse_columns(table.metadata().configuration)
                desired = DeltaSchema.from_arrow(arrow_schema(schema)).fields
                has_columns = [(field.name, field.type) for field in table.schema().fields] == [
                    (field.name, field.type) for field in desired
                ]
                if skipping is None or not has_columns or not self._has_no_extra_features(table):
                    return None
                transaction = table.transaction_version(self._application) or 0
        except (DeltaError, OSError) as error:
            raise RetryError(f"Delta log of {self._folder}: {summarize_store_error(error)}") from error
        return _CachedVersion(self._published, transaction, schema, skipping)

    def _missing(self, table: DeltaTable, changes: dict[int, TableChange]) -> dict[int, TableChange]:
        """Return the `changes` that the table lacks, according to the handle `table`."""
        present = table.transaction_version(self._application) or 0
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

    def _has_no_extra_features(self, table: DeltaTable) -> bool:
        """Return True if no Delta feature is enabled, so that a version needs only its file actions."""
        protocol = table.protocol()
        is_base_protocol = (protocol.min_reader_version, protocol.min_writer_version) == (1, 2)
        return is_base_protocol and set(table.metadata().configuration) <= {
            *self._configuration,
            data_skipping.PROPERTY,
        }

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
        if self._find_broken_versions(version):
            with self._storage.lock_exclusively(f"{self._folder}/_delta_log"):
                # Check again under the lock: another process may have repaired the log, and others may have committed
                # since.
                for number in self._find_broken_versions(version):
                    self._storage.delete(self._log_path(number))
        self._synced = version

    def _find_broken_versions(self, version: int) -> list[int]:
        """Return the versions after `version` from the first missing or truncated one on, newest first.

        Raise RetryError if the file is missing because of cleanup, which means that `version` is outdated.
        """
        log = f"{self._folder}/_delta_log"
        last = max(parse_record_numbers(self._storage.list(log)), default=version)
        for number in range(version + 1, last + 1):
            content = self._storage.read(self._log_path(number))
            # List the checkpoints after reading, because a checkpoint exists before the files that it replaces are
            # deleted. Its name is enough, since only published versions get a checkpoint.
            if content is None and number <= max(parse_checkpoint_versions(self._storage.list(log)), default=-1):
                raise RetryError(f"other processes advanced {self._folder} while this one was paused; try again")
            if content is None or not _is_complete_log_file(content):
                return list(range(last, number - 1, -1))
        return []

    def _log_path(self, version: int) -> str:
        return f"{self._folder}/_delta_log/{version:020d}.json"

    def _open_or_create(self, schema: tuple[Column, ...], changes: dict[int, TableChange]) -> DeltaTable:
        """Return the table at its latest version. If it does not exist, create it with `schema` for the files of
        `changes`.
        """
        table = self._table
        if table is not None:
            table.update_incremental()
        else:
            try:
                table = DeltaTable(self._location, storage_options=self._options)
            except TableNotFoundError:
                adds = [file for change in changes.values() for file in change.adds]
                skipping = data_skipping.bounded_in_files(data_skipping.eligible_columns(schema), adds)
                table = DeltaTable.create(
                    self._location,
                    arrow_schema(schema),
                    mode="ignore",
                    configuration={**self._configuration, data_skipping.PROPERTY: ",".join(skipping)},
                    storage_options=self._options,
                )
        self._table = table
        return table

    @staticmethod
    def _update_skipping(
        table: DeltaTable, schema: tuple[Column, ...], missing: dict[int, TableChange]
    ) -> tuple[str, ...]:
        """Limit the columns by which readers skip files to those that are safe after `missing` too, and return them.

        This is a commit of its own, which does no harm if nothing follows it."""
        listed = columns = data_skipping.parse_columns(table.metadata().configuration)
        if columns is None:  # a table from a release that wrote no list
            files = pa.table(table.get_add_actions(flatten=True))
            columns = data_skipping.bounded_in_file_list(data_skipping.eligible_columns(schema), files)
        if any(change.replaces_schema for change in missing.values()):
            columns = data_skipping.eligible_columns(schema)
        adds = [file for planned in plan_versions(schema, missing, through=0) for file in planned.adds]
        columns = data_skipping.bounded_in_files(columns, adds)
        if columns != listed:
            table.alter.set_table_properties(
                {data_skipping.PROPERTY: ",".join(columns)}, post_commithook_properties=_NO_HOOKS
            )
            table.update_incremental()
        return columns

    def _evolve_columns(self, table: DeltaTable, schema: tuple[Column, ...], missing: dict[int, TableChange]) -> bool:
        """Add the columns of `schema` that the table lacks. Return True if the schema must be overwritten instead.

        Widening or replacing is left to the commit of `missing`, which must remove every file. Adding columns is a
        separate Delta commit, which is harmless if nothing follows it: the next leader finds the columns already there.
        """
        if any(change.replaces_schema for change in missing.values()):
            return True
        desired = {field.name: field for field in DeltaSchema.from_arrow(arrow_schema(schema)).fields}
        present = {field.name: field for field in table.schema().fields}
        changed = [name for name in desired if name in present and desired[name].type != present[name].type]
        if changed:
            removes = merge_changes(missing.values(), through=0).removes
            live = pa.table(table.get_add_actions())["path"].to_pylist()
            widening = all(_widens(present[name].type, desired[name].type) for name in changed)
            if not widening or {file.path for file in removes} != set(live):
                raise StopError(
                    f"{self._folder} has columns {', '.join(changed)} in another type than the lake's log says; "
                    "upgrade Edgewater wherever it uses this lake"
                )
            return True
        if absent := [field for name, field in desired.items() if name not in present]:
            crash_point("lake.apply.before_columns")
            table.alter.add_columns(absent, post_commithook_properties=_NO_HOOKS)
            crash_point("lake.apply.after_columns")
            table.update_incremental()
        return False

    def _commit(
        self, table: DeltaTable, planned: PlannedVersion, at_ms: int, widened: tuple[Column, ...] | None
    ) -> None:
        """Commit through deltalake. If `widened` is given, the same version sets these columns and removes every old
        file.
        """
        moved = planned.moved
        actions: list[AddAction | RemoveAction] = [
            AddAction(file.path, file.size, {}, at_ms, file.path not in moved, json.dumps(file.stats))
            for file in planned.adds
        ]
        if widened is None:
            actions += [
                RemoveAction(file.path, file.path not in moved, at_ms, file.size, {}) for file in planned.removes
            ]

        crash_point("lake.apply.before_commit")
        table.create_write_transaction(
            actions,
            mode="append" if widened is None else "overwrite",
            schema=table.schema() if widened is None else DeltaSchema.from_arrow(arrow_schema(widened)),
            commit_properties=CommitProperties(app_transactions=[Transaction(self._application, planned.through)]),
            post_commithook_properties=_NO_HOOKS,
        )
        crash_point("lake.apply.after_commit")
        table.update_incremental()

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
            _write_checkpoint(self._storage, self._folder, self._synced)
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
        except (DeltaError, OSError) as error:
            raise RetryError(f"Delta checkpoint of {self._folder}: {summarize_store_error(error)}") from error
        finally:
            self._table = None
        return True

    def encode_start(
        self, schema: tuple[Column, ...], files: Sequence[File], version: int, through: int, at_ms: int
    ) -> dict[str, bytes]:
        """Return the files of a Delta log that begins at `version` with `files`, by name, in writing order."""
        skipping = data_skipping.bounded_in_files(data_skipping.eligible_columns(schema), files)
        configuration = {**self._configuration, data_skipping.PROPERTY: ",".join(skipping)}
        moved = {file.path for file in files}
        commit = encode_delta_commit(files, (), moved, application=self._application, through=through, at_ms=at_ms)

        # A checkpoint does not contain its version, so that of a new table can be given any.
        with tempfile.TemporaryDirectory(prefix="edgewater-delta-") as folder:
            DeltaTable.create(folder, arrow_schema(schema), configuration=configuration)
            first_version = Path(folder, "_delta_log", f"{0:020d}.json")
            definition = [
                line for line in first_version.read_bytes().splitlines() if "commitInfo" not in json.loads(line)
            ]
            commit = b"\n".join([commit, *definition])
            first_version.write_bytes(commit)
            DeltaTable(folder).create_checkpoint()
            checkpoint = first_version.with_name(checkpoint_name(0)).read_bytes()
            hint = json.loads(first_version.with_name(HINT).read_bytes()) | {"version": version}
        return {checkpoint_name(version): checkpoint, f"{version:020d}.json": commit, HINT: json.dumps(hint).encode()}

    def _commits_between_checkpoints(self) -> int:
        return COMMITS_BETWEEN_CHECKPOINTS if self._options is None else COMMITS_BETWEEN_CHECKPOINTS_REMOTE


def _write_checkpoint(storage: Storage, folder: str, version: int) -> None:
    def write(location: str) -> None:
        # Use a fresh handle: a cached one has become slow, and may be ahead of the version.
        options = storage.options() if location == storage.location(folder) else None
        DeltaTable(location, version=version, storage_options=options).create_checkpoint()

    if storage.options() is None:
        make_checkpoint(storage, folder, version, write)
        return
    with copy_delta_log(storage, folder, version) as copy:
        write(copy or storage.location(folder))
        for name in (checkpoint_name(version), HINT) if copy else ():
            with storage.open_output(f"{folder}/_delta_log/{name}") as output:
                output.write(Path(f"{copy}/_delta_log/{name}").read_bytes())


def delete_versions_before(storage: Storage, folder: str, version: int) -> None:
    """Make a Delta log begin at the published `version`, so that it has no statistics of files removed before.

    Raise RetryError if the log cannot be read or written.
    """
    log = f"{folder}/_delta_log"
    names = storage.list(log)
    old_names = find_log_files_before(names, version)
    if not old_names:
        return
    try:
        if checkpoint_name(version) not in names:
            _write_checkpoint(storage, folder, version)
        # The hint must neither name a checkpoint that is about to be deleted, nor hide a newer one.
        if read_checkpoint_hint(storage, folder) != max([version, *parse_checkpoint_versions(names)]):
            storage.delete(f"{log}/{HINT}")
        storage.sync(log)
        for name in old_names:
            storage.delete(f"{log}/{name}")
        storage.sync(log)
    except (DeltaError, OSError) as error:
        raise RetryError(f"Delta checkpoint of {folder}: {summarize_store_error(error)}") from error


def _widens(narrower: Any, wider: Any) -> bool:
    """Return True if the Delta type `narrower` may be widened to `wider`."""
    old, new = (Column("", _format_delta_type(kind)) for kind in (narrower, wider))
    return merge_schemas((old,), (new,)) == (new,)


def _format_delta_type(kind: Any) -> str:
    """Return the name that the transaction log has for a type of deltalake."""
    return f"array<{_format_delta_type(kind.element_type)}>" if kind.type == "array" else str(kind.type)


def _is_complete_log_file(content: bytes) -> bool:
    """Return True if a Delta log file is not truncated: it has lines of JSON, and no newline after the last."""
    try:
        lines = [json.loads(line) for line in content.splitlines()]
    except ValueError:
        return False
    return bool(lines) and not content.endswith(b"\n")


@contextmanager
def _translate_panics() -> Iterator[None]:
    """Raise DeltaError where deltalake panics, as on some damaged checkpoints. That class cannot be imported."""
    try:
        yield
    except BaseException as error:
        if type(error).__name__ != "PanicException":
            raise
        raise DeltaError(str(error)) from error


def read_file_list(storage: Storage, folder: str, version: int) -> pa.Table:
    """Return a row for each file in a table's version, with the table's properties in the schema's metadata.

    The columns include `path` (within the table), and `min.<column>` and `max.<column>` where they are known.

    Raises:
        RejectError: The version no longer exists.
        RetryError, StopError: The storage failed.
    """
    with _open_version(storage, folder, version) as table:
        actions: Any = table.get_add_actions(flatten=True)
    return pa.table(actions).replace_schema_metadata(table.metadata().configuration)


def read_version(storage: Storage, folder: str, lake_id: str, version: int) -> tuple[list[str], int]:
    """Return the names of a version's files, and its last transaction. The errors are those of `read_file_list()`."""
    with _open_version(storage, folder, version) as table:
        files = pa.table(table.get_add_actions(flatten=True))
        return files["path"].to_pylist(), table.transaction_version(f"edgewater/{lake_id}") or 0


@contextmanager
def _open_version(storage: Storage, folder: str, version: int) -> Iterator[DeltaTable]:
    try:
        with copy_delta_log(storage, folder, version) as copy, _translate_panics():
            options = None if copy else storage.options()
            yield DeltaTable(copy or storage.location(folder), version=version, storage_options=options)
    except (DeltaError, OSError) as error:
        storage.size(IDENTITY)  # If the store is unreachable, this raises the right error.
        raise RejectError(
            f"version {version} of {folder} cannot be read any more ({summarize_store_error(error)}); "
            "take a newer snapshot, or see `edgewater lake doctor`"
        ) from error


@dataclass(frozen=True, slots=True)
class PublishedTable:
    """A table's Delta version according to the transaction log. `columns` is None while a commit is being applied."""

    version: int
    through: int
    columns: tuple[Column, ...] | None
    files: Sequence[str]


def find_log_problem(storage: Storage, folder: str, lake_id: str, published: PublishedTable) -> str | None:
    """Return how a Delta log contradicts the transaction log, or None. Raise RetryError if the storage fails."""
    versions = parse_record_numbers(storage.list(f"{folder}/_delta_log"))
    if published.version not in versions:
        return f"lacks version {published.version}"

    try:
        with copy_delta_log(storage, folder, published.version) as copy, _translate_panics():
            location = copy or storage.location(folder)
            table = DeltaTable(location, version=published.version, storage_options=None if copy else storage.options())
            files = pa.table(table.get_add_actions(flatten=True))
            transaction = table.transaction_version(f"edgewater/{lake_id}") or 0
            columns = {field.name: _format_delta_type(field.type) for field in table.schema().fields}
        if storage.options() is None and versions[-1] == published.version:
            DeltaTable(location)  # Writers open the newest version, for which they follow `_last_checkpoint`.
    except (DeltaError, OSError) as error:
        storage.size(IDENTITY)  # If the store is unreachable, this raises the right error.
        return f"cannot be read ({summarize_store_error(error)})"

    if sorted(files["path"].to_pylist()) != sorted(published.files):
        return "lists other files than the transaction log"
    if transaction > published.through:
        return f"claims to have transaction {transaction}, which is not published"
    if published.columns is not None and columns != {column.name: column.type for column in published.columns}:
        return "has other columns than the transaction log"
    return None


def has_skipping_columns(files: pa.Table) -> bool:
    """Return True if the table of `files` (from `read_file_list()`) lists its columns for `data_skipping`."""
    return data_skipping.PROPERTY.encode() in (files.schema.metadata or {})
