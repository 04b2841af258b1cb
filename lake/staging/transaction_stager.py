"""The first phase of a transaction: check its rows, write its files, and rewrite the tables whose columns widen."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import msgspec
import pyarrow as pa

from edgewater.errors import RejectError, RetryError
from edgewater.protocol.streams import READINGS
from lake.planner.snapshot_reader import SnapshotReader
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.aggregate import add_minutes
from lake.tables.minute_view import MINUTES, forbid_switch_after, is_view
from lake.tables.schema import conform_rows, extend_columns, find_wider_types
from lake.transaction_log.coordinator import PENDING_MAX, Coordinator
from lake.transaction_log.log_state import LogState, get_columns_by_table
from lake.transaction_log.records import Column, JobState

if TYPE_CHECKING:
    from lake.tables.staging import PositionUpdate, PreparedTransaction, Removal

_CACHED_REJECTIONS_MAX = 64


class TransactionStager:
    """Stages the transactions of one handle. `Commits` commits them."""

    def __init__(self, storage: Storage, coordinator: Coordinator, snapshots: SnapshotReader) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._snapshots = snapshots
        self._widening_rejections: dict[tuple[str, int | None, tuple[tuple[str, str], ...]], str] = {}

    def check(self, table: str, rows: pa.Table) -> pa.Table:
        """See `Commits.check()`."""
        from lake.tables.staging import validate_rows

        schemas = self._coordinator.poll_state(get_columns_by_table)
        wider = find_wider_types(schemas.get(table, ()), rows.schema, table)
        conformed = validate_rows(table, rows, schemas)
        if wider:
            self._check_widening(table, wider)
        return conformed

    def _check_widening(self, table: str, wider: Mapping[str, str]) -> None:
        """Raise RejectError if the columns cannot be widened (see `staging/schema_evolution.py`).

        A rejected type comes again with every batch, so the rejection is cached until the table changes.
        """
        from lake.staging.schema_evolution import check_widening

        snapshot = self._snapshots.snapshot(held=False)
        cache_key = table, snapshot.versions.get(table), tuple(wider.items())
        if cache_key not in self._widening_rejections:
            try:
                check_widening(snapshot, table, wider)
            except RejectError as error:
                if len(self._widening_rejections) >= _CACHED_REJECTIONS_MAX:
                    self._widening_rejections.clear()
                self._widening_rejections[cache_key] = str(error)
            else:
                return
        raise RejectError(self._widening_rejections[cache_key])

    def prepare(
        self,
        appends: Mapping[str, pa.Table],
        links: Sequence[PositionUpdate] = (),
        *,
        removals: Mapping[str, Removal] | None = None,
        with_minutes: bool = False,
    ) -> PreparedTransaction:
        """See `Commits.prepare()`."""
        if {READINGS, MINUTES}.isdisjoint({*appends, *(removals or ())}):
            return self._stage(appends, links, removals)
        number, has_view = self._coordinator.poll_state(lambda log_state: (log_state.number, is_view(log_state.chains)))
        if has_view:
            appends = {table: appends[table] for table in appends if table != MINUTES}
        elif with_minutes:
            appends = add_minutes(appends)
        prepared = self._stage(appends, links, removals)
        prepared.find_conflict = forbid_switch_after(number)
        return prepared

    def _stage(
        self, appends: Mapping[str, pa.Table], links: Sequence[PositionUpdate], removals: Mapping[str, Removal] | None
    ) -> PreparedTransaction:
        from lake.tables.staging import stage

        def read_state(
            log_state: LogState,
        ) -> tuple[str, dict[str, tuple[Column, ...]], dict[tuple[str, int], JobState]]:
            if len(log_state.pending) >= PENDING_MAX:
                raise RetryError(
                    f"{len(log_state.pending)} committed transactions are waiting to be applied (limit {PENDING_MAX}); "
                    "is a process applying them?"
                )
            changed = [(link.job, link.partition) for link in links if link.is_change]
            states = {key: log_state.chains[key].state for key in changed}
            return paths.new_staging(log_state.number), get_columns_by_table(log_state), states

        staging, schemas, states = self._coordinator.poll_state(read_state)
        removed = dict(removals or {})
        wider = _find_widened_columns(schemas, appends)
        if not wider:
            return self._mark_replaced_schemas(stage(self._storage, staging, schemas, appends, links, removed, states))
        from lake.staging.schema_evolution import check_widening
        from lake.staging.table_migration import WideningTransaction, get_live_tables

        # The widening must see every committed row, so read the transaction log to its end and publish it.
        self._coordinator.read_state(lambda _: None)
        self._coordinator.apply()
        snapshot = self._snapshots.snapshot(held=False)
        for table, types in wider.items():
            check_widening(snapshot, table, types, _get_removed_paths(removed.get(table)))
            if table in removed:
                columns = extend_columns(schemas[table], appends[table].schema, table)
                removed[table] = replace(removed[table], rest=_conform_parts(removed[table].rest, columns, table))
        staged = self._mark_replaced_schemas(stage(self._storage, staging, schemas, appends, links, removed, states))
        old_schemas = {table: schemas[table] for table in wider}
        prepared = WideningTransaction(
            self._storage,
            staged,
            old_schemas,
            lambda: self._coordinator.read_state(lambda log_state: get_live_tables(log_state, wider)),
        )
        try:
            prepared.catch_up()
        except BaseException:
            # Only this call knows the staging id, so it can never be committed.
            self.delete_staged_files(prepared)
            raise
        return prepared

    def _mark_replaced_schemas(self, prepared: PreparedTransaction) -> PreparedTransaction:
        """Let the first write to a dropped table replace the columns that the transaction log still has for it."""
        changes = prepared.decision.changes
        if not any(change.schema for change in changes.values()):
            return prepared

        def read_dropped(log_state: LogState) -> dict[str, tuple[Column, ...]]:
            live = get_columns_by_table(log_state)
            return {name: table.schema for name, table in log_state.tables.items() if name not in live}

        for name, former in self._coordinator.poll_state(read_dropped).items():
            if name in changes and changes[name].schema not in (None, former):
                changes[name] = msgspec.structs.replace(changes[name], replaces_schema=True)
        return prepared

    def delete_staged_files(self, prepared: PreparedTransaction) -> None:
        for path in prepared.paths():
            self._storage.delete(path)


def _find_widened_columns(
    schemas: Mapping[str, tuple[Column, ...]], appends: Mapping[str, pa.Table]
) -> dict[str, dict[str, str]]:
    """Return table -> column -> type for the columns where `appends` has a wider type than the table."""
    types_by_table = {
        table: find_wider_types(schemas.get(table, ()), rows.schema, table) for table, rows in appends.items()
    }
    return {table: types for table, types in types_by_table.items() if types}


def _get_removed_paths(removal: Removal | None) -> set[str]:
    return {file.path for file in removal.files} if removal is not None else set()


def _conform_parts(parts: Iterable[pa.Table], columns: tuple[Column, ...], table: str) -> Iterator[pa.Table]:
    for rows in parts:
        yield conform_rows(rows, columns, table)
