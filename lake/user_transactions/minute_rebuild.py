"""Compute `readings_1m` from all files of `readings`, while other processes keep writing.

It works in rounds, like `table_migration.py`: each group of files of `readings` yields one file of partial rows. The
commit is rejected unless the groups have exactly the live files. The next round then drops the groups that lost a file,
and aggregates only what is missing. Maintenance first does most of the work in small steps, with `advance()`.

Limits: there are at most `ROUNDS_MAX` rounds. Memory holds the file lists and `ROW_GROUP_ROWS` readings with their
partial rows. Maintenance aborts a user's rebuild that takes longer than `snapshots_kept_s`. Any rebuild fails after
`staging_expires_after` records.
"""

import math
from collections.abc import Callable, Generator, Sequence
from contextlib import closing

import msgspec
import pyarrow as pa

from edgewater.errors import RetryError
from edgewater.limits import MIB
from edgewater.protocol.streams import READINGS
from lake.query.engine import QueryLimits, Relation, stream_query
from lake.query.raw_rows import rechunk_batches
from lake.snapshots.progress import ProgressStore
from lake.staging.row_deletion import ROWS_MAX
from lake.staging.table_migration import (
    ROUNDS_MAX,
    LiveTable,
    SourceFile,
    describe_files,
    get_live_tables,
    group_files,
    locate_verified_files,
)
from lake.stores import paths
from lake.stores.storage import Storage
from lake.tables.aggregate import partials_from
from lake.tables.minute_view import MINUTES
from lake.tables.parquet_writer import ROW_GROUP_ROWS, write_parts
from lake.tables.schema import READINGS_1M, add_builtin_columns, get_builtin_columns
from lake.tables.staging import PositionUpdate, PreparedTransaction, stage
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.log_state import LogState
from lake.transaction_log.records import Decision, File, RemovedFile, TableChange
from lake.transaction_log.regions import EVERYTHING

_BATCH_ROWS = 8192
_PART_BYTES = 32 * MIB
_PASS_SHARE_MAX = 0.75
_LIMITS = QueryLimits(None, 128 * MIB, 1)
_READINGS_SQL = f'SELECT ts, device, name, value, epoch, seq, "row", unset_clock FROM {READINGS}'  # noqa: S608 - constant
_ORDER = [(name, "ascending") for name in ("device", "minute", "name")]


class MinuteRebuild(PreparedTransaction):
    """A transaction that replaces the files of `readings_1m`, as of the last `catch_up()`.

    It also makes the position updates in `switch`, and those that `build_updates` returns in each round.
    """

    def __init__(
        self,
        storage: Storage,
        coordinator: Coordinator,
        switch: Sequence[PositionUpdate],
        build_updates: Callable[[ProgressStore], Sequence[PositionUpdate]],
    ) -> None:
        staging = coordinator.read_state(lambda log_state: paths.new_staging(log_state.number))
        super().__init__(Decision(staging, {}), self._find_changed_files)
        self._storage = storage
        self._coordinator = coordinator
        self._switch = switch
        self._build_updates = build_updates
        self._decided_for: dict[str, frozenset[str]] | None = None
        """The live files, by table, for which `decision` is right."""
        self._known: dict[str, SourceFile] = {}
        self._groups: dict[frozenset[str], File] = {}
        self._written: list[str] = []
        self._rounds = 0
        self._pass: list[tuple[SourceFile, ...]] = []
        self._pass_rows = math.inf

    @property
    def rows_done(self) -> int:
        """The number of readings whose minutes have been written."""
        return sum(self._known[path].rows for group in self._groups for path in group)

    def paths(self) -> list[str]:
        """Return the paths of all files written so far, relative to the lake."""
        return [*self._written]

    def discard(self) -> None:
        """Delete its files. Call this only if no commit has been attempted, and none will be."""
        for path in self._written:
            self._storage.delete(path)

    def _find_changed_files(self, log_state: LogState) -> str | None:
        live = {name: frozenset(log_state.tables[name].files) for name in log_state.tables.keys() & {READINGS, MINUTES}}
        return None if live == self._decided_for else "files"

    def advance(self, rest: Callable[[], None]) -> bool:
        """Aggregate one group of files, and call `rest` between its parts. Return False if `catch_up()` should follow.

        A pass takes the largest of the missing files first, because compaction is least likely to replace them. Passes
        end once little is missing, or when writers and compaction add work almost as fast as it is done.
        """
        readings = self._read_tables()[0].get(READINGS)
        if readings is None:
            return False

        missing = self._list_missing_groups(readings)
        self._pass = [group for group in self._pass if all(source.path in readings.paths for source in group)]
        if not self._pass:
            rows = sum(source.rows for group in missing for source in group)
            if rows <= ROWS_MAX or rows > _PASS_SHARE_MAX * self._pass_rows:
                return False
            self._pass, self._pass_rows = missing, rows

        self._add_group(readings, self._pass.pop(), rest)
        return True

    def catch_up(self) -> bool:
        """Aggregate all files that are still missing. Return False if there have been too many rounds."""
        self._rounds += 1
        if self._rounds > ROUNDS_MAX:
            return False

        live, store = self._read_tables()
        if (readings := live.get(READINGS)) is not None:
            for group in self._list_missing_groups(readings):
                self._add_group(readings, group, rest=lambda: None)

        minutes = live.get(MINUTES)
        # These are from older releases, which keep writing the table.
        stale = [] if minutes is None else describe_files(self._storage, MINUTES, minutes, minutes.paths, {})
        change = TableChange(
            schema=get_builtin_columns(MINUTES) if minutes is None else None,
            adds=tuple(file for file in self._groups.values() if file.stats["numRecords"]),
            removes=tuple(RemovedFile(file.path, file.size) for file in stale),
            invalidates=EVERYTHING,
        )
        links = [*self._switch, *self._build_updates(store)]
        decision = stage(self._storage, self.decision.staging, {}, {}, links, {}).decision

        # These change together and last, because the commit may be attempted again after a round has failed.
        self.decision = msgspec.structs.replace(decision, changes={MINUTES: change})
        self._decided_for = {name: table.paths for name, table in live.items()}
        return True

    def _read_tables(self) -> tuple[dict[str, LiveTable], ProgressStore]:
        return self._coordinator.read_state(
            lambda log_state: (
                get_live_tables(log_state, log_state.tables.keys() & {READINGS, MINUTES}),
                ProgressStore(self._storage, dict(log_state.chains)),
            )
        )

    def _list_missing_groups(self, readings: LiveTable) -> list[tuple[SourceFile, ...]]:
        """Drop the groups that have lost a file, and return the files that no group has. The largest come last."""
        for group in [group for group in self._groups if not group <= readings.paths]:
            self._storage.delete(paths.table_file(MINUTES, self._groups.pop(group).path))

        missing = readings.paths.difference(*self._groups)
        return list(group_files(describe_files(self._storage, READINGS, readings, missing, self._known)))

    def _add_group(self, readings: LiveTable, group: Sequence[SourceFile], rest: Callable[[], None]) -> None:
        staging = self.decision.staging
        index = len(self._written)
        self._written.append(paths.data_path(MINUTES, staging, index))
        with closing(self._aggregate(readings, group, rest)) as parts:
            file = write_parts(self._storage, READINGS_1M, parts, MINUTES, staging, index)
        self._storage.sync_files(self._written[-1:])
        self._groups[frozenset(source.path for source in group)] = file

    def _aggregate(
        self, readings: LiveTable, group: Sequence[SourceFile], rest: Callable[[], None]
    ) -> Generator[pa.Table]:
        locations = locate_verified_files(self._storage, READINGS, group)
        columns = add_builtin_columns(readings.columns, READINGS)
        evolved = readings.evolved or columns != readings.columns
        relation = Relation(READINGS, columns, locations, evolved, self._storage.filesystem())
        row_count = 0
        expected_count = sum(source.rows for source in group)
        with stream_query([relation], _READINGS_SQL, None, _LIMITS, batch_rows=_BATCH_ROWS, is_checked=True) as result:
            for rows in rechunk_batches(result, result.schema, ROW_GROUP_ROWS, _PART_BYTES):
                row_count += rows.num_rows
                if (partials := partials_from(rows)).num_rows:
                    yield partials.sort_by(_ORDER)
                rest()
        if row_count != expected_count:
            raise RetryError(
                f"table {READINGS}: {row_count} rows were read of {len(group)} files, {expected_count} are there"
            )
