"""The only module that speaks to deltalake: decided changes into each table's Delta log, and back to file lists.

Facts about deltalake 1.6.6 that shape this module: it takes an application transaction of any number from a fresh
handle, so the number is compared first and committed on the same handle, where a concurrent commit of the same
application is refused; it takes files that are missing and schemas that differ, so both are checked before staging;
it syncs nothing, so the log's files are synced here; a handle that is kept gets slower with every commit, so it is
opened anew at each checkpoint; and a commit takes it 10 ms of CPU or more. So the version after one that is known here,
and that the last snapshot has, is created without it: created only if absent, it can follow no other. Where it exists
already, and whenever anything else is new, deltalake looks.

Tables are not partitioned (docs/adr/0005-lake-tables.md).

A wider type and the files that have it are one Delta commit, as Spark's `overwriteSchema` makes it.

**Delivery**: `commit` may be repeated and interrupted anywhere: each transaction enters a table's log once, since the
log itself keeps the last transaction number of the lake. What it returns is durable. Delta checkpoints are synced
before log files are removed. **Bounds**: one Delta commit per table and call, whatever the number of decisions;
`RETRIES_MAX` tries against others; a Delta checkpoint every `COMMITS_BETWEEN_CHECKPOINTS` commits, in an object store
every `COMMITS_BETWEEN_CHECKPOINTS_REMOTE`; with each, `_CLEANED_MAX` old files of the log a commit are removed."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, Transaction
from deltalake import Schema as DeltaSchema
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError
from deltalake.transaction import AddAction, RemoveAction

from edgewater.errors import RejectError, RetryError, StopError
from edgewater.system.crash_points import crash_point
from lake.stores.object_store_errors import reason
from lake.stores.paths import IDENTITY, TABLES, numbers_in
from lake.stores.storage import Storage
from lake.tables import data_skipping
from lake.tables.delta_checkpoint import make_checkpoint
from lake.tables.delta_commit_file import version_content
from lake.tables.delta_log_cleanup import checkpoints_in, expired, written_ns
from lake.tables.schema import arrow_schema
from lake.transaction_log.log_state import merged_schema
from lake.transaction_log.records import Change, Column, File, RemovedFile

__all__ = [
    "COMMITS_BETWEEN_CHECKPOINTS",
    "COMMITS_BETWEEN_CHECKPOINTS_REMOTE",
    "DeltaLog",
    "files_at",
    "has_skipping_columns",
    "net_changes",
]

COMMITS_BETWEEN_CHECKPOINTS = 50
COMMITS_BETWEEN_CHECKPOINTS_REMOTE = 10
"""In an object store, where a commit reads each file of the log since the last checkpoint anew, twice or thrice."""
RETRIES_MAX = 20

_LOG_KEPT_BEYOND_SNAPSHOTS_S = 600
_CLEANED_MAX = 4
"""Who publishes waits for it, and after a busy hour thousands may go at once."""
_NO_HOOKS = PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)


def net_changes(changes: Sequence[Change]) -> tuple[list[File], list[RemovedFile]]:
    """What remains to be done of `changes`, in order: a file added by one and removed by a later one is in neither."""
    adds: dict[str, File] = {}
    removes: dict[str, RemovedFile] = {}
    for change in changes:
        for removed in change.removes:
            if adds.pop(removed.path, None) is None:
                removes[removed.path] = removed
        adds.update((file.path, file) for file in change.adds)
    return list(adds.values()), list(removes.values())


@dataclass(frozen=True, slots=True)
class _Known:
    """A version of the table: the lake's transaction number in it, the columns that it has all of, and those by
    which readers skip its files."""

    version: int
    transaction: int
    schema: tuple[Column, ...]
    skipping: tuple[str, ...]


def _moved(changes: Sequence[Change]) -> set[str]:
    """The paths whose rows only change their place: whoever streams the table's changes must not see them as new."""
    moving = [change for change in changes if not change.data_change]
    added = {file.path for change in moving for file in change.adds}
    return added | {file.path for change in moving for file in change.removes}


class DeltaLog:
    """The Delta log of one table of a lake, as its applier sees it. Not thread-safe."""

    def __init__(self, storage: Storage, folder: str, lake_id: str, snapshots_kept_s: int) -> None:
        self._folder = folder
        self._storage = storage
        self._location = storage.location(folder)
        self._options = storage.options()
        self._application = f"edgewater/{lake_id}"
        self._log_kept_s = snapshots_kept_s + _LOG_KEPT_BEYOND_SNAPSHOTS_S
        self._configuration: dict[str, str | None] = {
            "delta.logRetentionDuration": f"interval {self._log_kept_s} seconds",
            # How long checkpoints remember removed files; by default a week of them.
            "delta.deletedFileRetentionDuration": f"interval {self._log_kept_s} seconds",
            "delta.checkpointInterval": str(self._commits_between_checkpoints()),
            "delta.enableExpiredLogCleanup": "false",
        }
        self._table: DeltaTable | None = None
        self._known: _Known | None = None
        self._published = -1
        self._synced = -1
        self._checkpointed = 0

    def commit(self, schema: tuple[Column, ...], changes: dict[int, Change], through: int, at_ms: int) -> int:
        """Commit those of `changes` (transaction number -> change) that the table has not; the table's version then.

        `through` is the last transaction of the group, for all tables the same; `at_ms` the time of it. RetryError
        when it cannot be done now."""
        known, self._known = self._known if self.follows(schema) else None, None
        if known is not None and self._continue(known, changes, through, at_ms):
            return known.version + 1
        for _ in range(RETRIES_MAX):
            try:
                table = self._opened(schema, changes)
                skipping = self._update_skipping(table, schema, self._missing(table, changes))
                widened = self._with_columns(table, schema, self._missing(table, changes))
                # Asked again, since adding columns may have shown what another process has committed.
                missing = self._missing(table, changes)
                if widened or any(change.adds or change.removes for change in missing):
                    crash_point("lake.apply.before_commit")
                    self._commit(table, missing, through, at_ms, schema if widened else None)
                    crash_point("lake.apply.after_commit")
                    table.update_incremental()
                version = int(table.version())
                self._sync(version)
                if self._is_plain(table):
                    self._known = _Known(version, table.transaction_version(self._application) or 0, schema, skipping)
            except CommitFailedError:
                self._table = None  # somebody else applied, or changed the table: look again
            except (DeltaError, OSError) as error:
                self._table = None
                raise RetryError(f"Delta log of {self._folder}: {reason(error)}") from error
            else:
                return version
        raise RetryError(f"Delta log of {self._folder}: others commit all the time ({RETRIES_MAX} tries)")

    def _missing(self, table: DeltaTable, changes: dict[int, Change]) -> list[Change]:
        """Those of `changes` that the table, as this handle knows it, has not."""
        present = table.transaction_version(self._application) or 0
        return [change for number, change in sorted(changes.items()) if number > present]

    def follows(self, schema: tuple[Column, ...]) -> bool:
        """Whether `commit` will take a few milliseconds, unless somebody else was there.

        Only after a version that the last snapshot has: others would have published theirs before they cleaned the log
        behind them, and a name that is free since it was cleaned away is not the next one."""
        known = self._known
        return known is not None and known.version == self._published and known.schema == schema

    def _continue(self, known: _Known, changes: dict[int, Change], through: int, at_ms: int) -> bool:
        """Whether the version after `known` is there now, durable, with `changes`; if not, deltalake has to look."""
        missing = [change for number, change in sorted(changes.items()) if number > known.transaction]
        if not any(change.adds or change.removes for change in missing):
            return False
        adds, removes = net_changes(missing)
        if data_skipping.bounded_in_files(known.skipping, adds) != known.skipping:
            return False
        crash_point("lake.apply.before_commit")
        created = self._storage.create(
            self._log_path(known.version + 1),
            version_content(
                adds, removes, _moved(missing), application=self._application, through=through, at_ms=at_ms
            ),
            "lake.version",
        )
        crash_point("lake.apply.after_commit")
        self._table = None  # it would have to catch up with all that is written past it
        if created:
            self._known = _Known(known.version + 1, through, known.schema, known.skipping)
            self._synced = known.version + 1
        return created

    def _is_plain(self, table: DeltaTable) -> bool:
        """Whether a version needs nothing but its files: nobody has turned on a feature of Delta for the table."""
        protocol = table.protocol()
        is_first = (protocol.min_reader_version, protocol.min_writer_version) == (1, 2)
        return is_first and set(table.metadata().configuration) <= {*self._configuration, data_skipping.PROPERTY}

    def start_from(self, version: int) -> None:
        """Before each commit: everything up to `version` (-1: nothing) is published, so durable and whole.

        After it power loss may have left a file of the log cut short, or none before a whole one. From there on the
        log is removed, the last file first: its decisions are applied again. RetryError: another process does that, or
        has gone on.
        """
        self._published = version
        if self._synced >= 0 or self._table is not None:
            self._synced = max(self._synced, version)  # others' files may be cleaned away by now
            return
        if self._broken(version):
            with self._storage.alone(f"{self._folder}/_delta_log"):
                # Looked at again, since the one who was here before us may have removed it, and others committed.
                for number in self._broken(version):
                    self._storage.delete(self._log_path(number))
        self._synced = version

    def _broken(self, version: int) -> list[int]:
        """The versions after `version` from the first on that is missing or cut short, the last one first.

        RetryError: that is cleaned away, since `version` is not what is published any more."""
        log = f"{self._folder}/_delta_log"
        last = max(numbers_in(self._storage.list(log)), default=version)
        for number in range(version + 1, last + 1):
            content = self._storage.read(self._log_path(number))
            # Looked for after that, since a checkpoint is there before what it replaces goes. Its name is enough: only
            # what was published gets one.
            if content is None and number <= max(checkpoints_in(self._storage.list(log)), default=-1):
                raise RetryError(f"others have gone on with {self._folder} while this process stood still; try again")
            if content is None or not _is_whole(content):
                return list(range(last, number - 1, -1))
        return []

    def _log_path(self, version: int) -> str:
        return f"{self._folder}/_delta_log/{version:020d}.json"

    def _opened(self, schema: tuple[Column, ...], changes: dict[int, Change]) -> DeltaTable:
        """The table at its last version; made with `schema`, for the files of `changes`, if there is none."""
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
    def _update_skipping(table: DeltaTable, schema: tuple[Column, ...], missing: Sequence[Change]) -> tuple[str, ...]:
        """Limit the columns by which readers skip files to those that are safe after `missing` too, and return them.

        This is a commit of its own, which does no harm if nothing follows it."""
        listed = columns = data_skipping.parse_columns(table.metadata().configuration)
        if columns is None:  # a table from a release that wrote no list
            files = pa.table(table.get_add_actions(flatten=True))
            columns = data_skipping.bounded_in_file_list(data_skipping.eligible_columns(schema), files)
        columns = data_skipping.bounded_in_files(columns, net_changes(missing)[0])
        if columns != listed:
            table.alter.set_table_properties(
                {data_skipping.PROPERTY: ",".join(columns)}, post_commithook_properties=_NO_HOOKS
            )
            table.update_incremental()
        return columns

    def _with_columns(self, table: DeltaTable, schema: tuple[Column, ...], missing: Sequence[Change]) -> bool:
        """Add the columns of `schema` that the table has not; but when it also has some in a narrower type, leave that
        to the commit of `missing`, which then must remove every file: whether it is so.

        Adding is a commit of its own: if nothing follows it, the next to apply finds the columns there, and nobody
        misses them.
        """
        wanted = {field.name: field for field in DeltaSchema.from_arrow(arrow_schema(schema)).fields}
        present = {field.name: field for field in table.schema().fields}
        changed = [name for name in wanted if name in present and wanted[name].type != present[name].type]
        if changed:
            _, removes = net_changes(missing)
            live = pa.table(table.get_add_actions())["path"].to_pylist()
            widening = all(_widens(present[name].type, wanted[name].type) for name in changed)
            if not widening or {file.path for file in removes} != set(live):
                raise StopError(
                    f"{self._folder} has columns {', '.join(changed)} in another type than the lake's log says; "
                    "upgrade Edgewater wherever it uses this lake"
                )
            return True
        if absent := [field for name, field in wanted.items() if name not in present]:
            crash_point("lake.apply.before_columns")
            table.alter.add_columns(absent, post_commithook_properties=_NO_HOOKS)
            crash_point("lake.apply.after_columns")
            table.update_incremental()
        return False

    def _commit(
        self,
        table: DeltaTable,
        changes: list[Change],
        through: int,
        at_ms: int,
        widened: tuple[Column, ...] | None,
    ) -> None:
        """`widened`: the columns that the table gets in the same version, for which deltalake removes every file."""
        adds, removes = net_changes(changes)
        moved = _moved(changes)
        actions: list[AddAction | RemoveAction] = [
            *(
                AddAction(file.path, file.size, {}, at_ms, file.path not in moved, json.dumps(file.stats))
                for file in adds
            ),
        ]
        if widened is None:
            actions += [RemoveAction(file.path, file.path not in moved, at_ms, file.size, {}) for file in removes]
        table.create_write_transaction(
            actions,
            mode="append" if widened is None else "overwrite",
            schema=table.schema() if widened is None else DeltaSchema.from_arrow(arrow_schema(widened)),
            commit_properties=CommitProperties(app_transactions=[Transaction(self._application, through)]),
            post_commithook_properties=_NO_HOOKS,
        )

    def _sync(self, version: int) -> None:
        """Make the log's files up to `version` durable."""
        if version > self._synced:
            self._storage.sync_files([self._log_path(number) for number in range(self._synced + 1, version + 1)])
            # The folder _delta_log itself, and the table's: both are new with the first commit.
            if self._synced < 0:
                self._storage.sync(self._folder)
                self._storage.sync(TABLES)
            self._synced = version

    def checkpoint_if_due(self) -> bool:
        """Write a Delta checkpoint and remove old log files, if enough commits came since the last; whether it did.

        RetryError: storage.
        """
        between = self._commits_between_checkpoints()
        if self._synced - self._checkpointed < between:
            return False
        self._checkpointed = self._last_checkpoint()
        if self._synced - self._checkpointed < between:
            return False
        try:
            if self._options is None:
                make_checkpoint(self._storage, self._folder, self._synced, self._write_checkpoint)
            else:
                self._write_checkpoint(self._location)
            crash_point("lake.delta_checkpoint.before_sync")
            log = f"{self._folder}/_delta_log"
            self._storage.sync_files([f"{log}/{self._synced:020d}.checkpoint.parquet", f"{log}/_last_checkpoint"])
            self._checkpointed = self._synced
            crash_point("lake.delta_checkpoint.before_clean")
            old = expired(written_ns(self._storage, log), self._synced, self._log_kept_s)
            for name in old[: _CLEANED_MAX * between]:
                self._storage.delete(f"{log}/{name}")
        except (DeltaError, OSError) as error:
            raise RetryError(f"Delta checkpoint of {self._folder}: {reason(error)}") from error
        finally:
            self._table = None
        return True

    def _write_checkpoint(self, location: str) -> None:
        # A fresh handle: the kept one has become slow, and may hold more than the synced version.
        DeltaTable(location, version=self._synced, storage_options=self._options).create_checkpoint()

    def _commits_between_checkpoints(self) -> int:
        return COMMITS_BETWEEN_CHECKPOINTS if self._options is None else COMMITS_BETWEEN_CHECKPOINTS_REMOTE

    def _last_checkpoint(self) -> int:
        content = self._storage.read(f"{self._folder}/_delta_log/_last_checkpoint")
        try:
            return int(json.loads(content)["version"]) if content else 0
        except (ValueError, KeyError, TypeError):
            return 0  # cut short by power loss: Delta readers ignore it, and the next checkpoint replaces it


def _widens(narrower: Any, wider: Any) -> bool:
    """Whether one Delta type becomes another without leaving values behind."""
    names = str(getattr(narrower, "type", "")), str(getattr(wider, "type", ""))
    one, other = (Column("", name) for name in names)
    return merged_schema((one,), (other,)) == (other,)


def _is_whole(content: bytes) -> bool:
    """Whether a file of a Delta log is what it was when it was written: lines of JSON, without a newline after the
    last.
    """
    try:
        lines = [json.loads(line) for line in content.splitlines()]
    except ValueError:
        return False
    return bool(lines) and not content.endswith(b"\n")


def files_at(storage: Storage, folder: str, version: int) -> pa.Table:
    """The files of a table's version: column `path` (within the table), and `min.<column>`, `max.<column>` where known.

    The schema's metadata holds the table's properties.

    RejectError when the version is not there any more. RetryError, StopError from storage.
    """
    try:
        table = DeltaTable(storage.location(folder), version=version, storage_options=storage.options())
        actions: Any = table.get_add_actions(flatten=True)
    except (DeltaError, OSError) as error:
        storage.size(IDENTITY)  # a store that does not answer at all says so here
        raise RejectError(
            f"version {version} of {folder} cannot be read any more ({reason(error)}); take a newer snapshot"
        ) from error
    return pa.table(actions).replace_schema_metadata(table.metadata().configuration)


def has_skipping_columns(files: pa.Table) -> bool:
    """Return True if the table that `files_at` returned `files` for lists its columns for `data_skipping`."""
    return data_skipping.PROPERTY.encode() in (files.schema.metadata or {})
