"""Open a table's Delta log with deltalake. This is the only module that imports that library.

It translates between deltalake's types and those of the transaction log. Nothing is synced or retried here: `delta.py`
does that. Every function may raise one of `DELTA_ERRORS`.
"""

import json
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pyarrow as pa
from deltalake import CommitProperties, DeltaTable, PostCommitHookProperties, Transaction
from deltalake import Schema as DeltaSchema
from deltalake.exceptions import CommitFailedError, DeltaError, TableNotFoundError
from deltalake.transaction import AddAction, RemoveAction

from lake.stores.storage import Storage
from lake.tables.delta_log_cache import (
    HINT,
    checkpoint_name,
    copy_delta_log,
)
from lake.tables.delta_versions import PlannedVersion
from lake.tables.schema import arrow_schema
from lake.transaction_log.records import Column

DELTA_ERRORS = (DeltaError, OSError)

_NO_HOOKS = PostCommitHookProperties(create_checkpoint=False, cleanup_expired_logs=False)


def is_commit_conflict(error: Exception) -> bool:
    """Return True if a commit failed because another process has applied the changes or altered the table."""
    return isinstance(error, CommitFailedError)


class DeltaHandle:
    """A table at one version. After a change, call `refresh()` to see the new version."""

    def __init__(self, table: DeltaTable) -> None:
        self._table = table

    @classmethod
    def open_latest(cls, location: str, options: dict[str, str] | None = None) -> DeltaHandle:
        return cls(DeltaTable(location, storage_options=options))

    @classmethod
    def open_version(cls, location: str, version: int, options: dict[str, str] | None = None) -> DeltaHandle:
        return cls(DeltaTable(location, version=version, storage_options=options))

    @classmethod
    def open_if_present(cls, location: str, options: dict[str, str] | None) -> DeltaHandle | None:
        try:
            return cls.open_latest(location, options)
        except TableNotFoundError:
            return None

    @classmethod
    def create(
        cls,
        location: str,
        options: dict[str, str] | None,
        schema: tuple[Column, ...],
        configuration: Mapping[str, str | None],
    ) -> DeltaHandle:
        """Create the table, or open it if another process has just created it."""
        table = DeltaTable.create(
            location, arrow_schema(schema), mode="ignore", configuration=configuration, storage_options=options
        )
        return cls(table)

    def refresh(self) -> None:
        self._table.update_incremental()

    @property
    def version(self) -> int:
        return int(self._table.version())

    @property
    def configuration(self) -> dict[str, str]:
        return self._table.metadata().configuration

    @property
    def has_base_protocol(self) -> bool:
        protocol = self._table.protocol()
        return (protocol.min_reader_version, protocol.min_writer_version) == (1, 2)

    def get_last_transaction(self, application: str) -> int:
        """Return the number that `application` committed last, or 0."""
        return self._table.transaction_version(application) or 0

    def list_files(self) -> pa.Table:
        """Return a row for each file, with its path and statistics."""
        return pa.table(self._table.get_add_actions(flatten=True))

    def list_paths(self) -> list[str]:
        paths: list[str] = self.list_files()["path"].to_pylist()
        return paths

    def get_column_types(self) -> dict[str, str]:
        """Return the type of each column, named as in the transaction log."""
        return {field.name: _format_delta_type(field.type) for field in self._table.schema().fields}

    def has_schema(self, schema: tuple[Column, ...]) -> bool:
        present = [(field.name, field.type) for field in self._table.schema().fields]
        desired = [(field.name, field.type) for field in _to_delta_schema(schema).fields]
        return present == desired

    def find_type_changes(self, schema: tuple[Column, ...]) -> dict[str, tuple[str, str]]:
        """Return the present and the desired type of each column that has another type in `schema`."""
        present = {field.name: field.type for field in self._table.schema().fields}
        changes = {}
        for field in _to_delta_schema(schema).fields:
            if field.name in present and field.type != present[field.name]:
                changes[field.name] = _format_delta_type(present[field.name]), _format_delta_type(field.type)
        return changes

    def add_columns(self, columns: tuple[Column, ...]) -> None:
        self._table.alter.add_columns(_to_delta_schema(columns).fields, post_commithook_properties=_NO_HOOKS)

    def set_property(self, name: str, value: str) -> None:
        self._table.alter.set_table_properties({name: value}, post_commithook_properties=_NO_HOOKS)

    def commit(self, planned: PlannedVersion, application: str, at_ms: int, widened: tuple[Column, ...] | None) -> None:
        """Commit one version. If `widened` is given, it sets these columns and removes every old file."""
        moved = planned.moved
        actions: list[AddAction | RemoveAction] = [
            AddAction(file.path, file.size, {}, at_ms, file.path not in moved, json.dumps(file.stats))
            for file in planned.adds
        ]
        if widened is None:
            actions += [
                RemoveAction(file.path, file.path not in moved, at_ms, file.size, {}) for file in planned.removes
            ]

        self._table.create_write_transaction(
            actions,
            mode="append" if widened is None else "overwrite",
            schema=self._table.schema() if widened is None else _to_delta_schema(widened),
            commit_properties=CommitProperties(app_transactions=[Transaction(application, planned.through)]),
            post_commithook_properties=_NO_HOOKS,
        )

    def create_checkpoint(self) -> None:
        self._table.create_checkpoint()


@contextmanager
def open_stored_version(storage: Storage, folder: str, version: int) -> Iterator[DeltaHandle]:
    """Open a version for reading, from a local copy of the Delta log where there is one."""
    with copy_delta_log(storage, folder, version) as copy, _translate_panics():
        options = None if copy else storage.options()
        yield DeltaHandle.open_version(copy or storage.location(folder), version, options)


def encode_first_version(
    schema: tuple[Column, ...], configuration: Mapping[str, str | None], commit: bytes, version: int
) -> dict[str, bytes]:
    """Return the files of a Delta log that begins at `version` with the actions in `commit`, in writing order."""
    # A checkpoint does not contain its version, so that of a new table can be given any.
    with tempfile.TemporaryDirectory(prefix="edgewater-delta-") as folder:
        DeltaTable.create(folder, arrow_schema(schema), configuration=configuration)
        first_version = Path(folder, "_delta_log", f"{0:020d}.json")
        definition = [line for line in first_version.read_bytes().splitlines() if "commitInfo" not in json.loads(line)]
        commit = b"\n".join([commit, *definition])
        first_version.write_bytes(commit)

        DeltaTable(folder).create_checkpoint()
        checkpoint = first_version.with_name(checkpoint_name(0)).read_bytes()
        hint = json.loads(first_version.with_name(HINT).read_bytes()) | {"version": version}

    return {checkpoint_name(version): checkpoint, f"{version:020d}.json": commit, HINT: json.dumps(hint).encode()}


def _to_delta_schema(schema: tuple[Column, ...]) -> DeltaSchema:
    return DeltaSchema.from_arrow(arrow_schema(schema))


def _format_delta_type(kind: Any) -> str:
    """Return the name that the transaction log has for a type of deltalake."""
    return f"array<{_format_delta_type(kind.element_type)}>" if kind.type == "array" else str(kind.type)


@contextmanager
def _translate_panics() -> Iterator[None]:
    """Raise DeltaError where deltalake panics, as on some damaged checkpoints. That class cannot be imported."""
    try:
        yield
    except BaseException as error:
        if type(error).__name__ != "PanicException":
            raise
        raise DeltaError(str(error)) from error
