"""How far each derived table has been refreshed, and how far retention has deleted each table's rows.

Both are the state of consumer positions in the transaction log. So they are committed with the rows that they describe,
they cost no data file, and a process that no longer owns a table is fenced when it commits.

    (<table>/refresh, slot)     a `Progress`; SQL tables use slot 0, stateful steps all `SLOTS`
    (<table>/carry, 0)          input rows from before the horizon that `lag` and ASOF joins still need
    (<table>/retention, 0)      a `Retention`
    (<table>/waits, 0)          a `Wait` for each input whose retention the table holds up
    (<table>/refused, 0)        why the definition in the job's file is not in use
    (<table>/released, 0)       the last owner of a table that no job defines any more, and its progress
    (<table>/dropped, 0)        the columns that a table had when it was dropped
    (wide/columns, 0)           the column that each reading has in the view `wide`

An empty state means that there is none: positions cannot be removed.
"""

import zlib
from collections.abc import Collection, Iterable, Mapping

import msgspec
import pyarrow as pa

from edgewater.protocol.decoding_types import prepare_type
from lake.snapshots.catalog import CatalogEntry
from lake.snapshots.wide_view import WideColumn
from lake.stores.storage import Storage
from lake.tables.minute_view import is_view
from lake.tables.staging import PositionUpdate, read_blob
from lake.transaction_log.log_state import PositionState
from lake.transaction_log.regions import BEFORE_ALL, Region
from lake.uncommitted.uncommitted_rows import encode_arrow_stream

SLOTS = 16
REFRESH = "/refresh"
CARRY = "/carry"
RETENTION = "/retention"
RELEASED = "/released"
WAITS = "/waits"
REFUSED = "/refused"
_WIDE_COLUMNS = "wide/columns"
DEFINITION = "its definition"
"""The key of `Progress.applied_from` for an edited query. No table can have this name."""


class KeyBacklog(msgspec.Struct, frozen=True):
    """A key of a step, as in "device = 'pump'", and a lower bound of the number of its unread rows."""

    label: str
    rows: int


class Backfill(msgspec.Struct, frozen=True):
    """How many input rows of its backlog a step has processed, and an estimate of the time that the rest takes."""

    done: int
    total: int
    left_s: int | None = None
    largest: KeyBacklog | None = None


class Progress(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of one derived table in one slot. Regions and `horizon` refer to the times of its results.

    Attributes:
        definition: The fingerprint of the plan that produced the rows. With another plan, all rows are invalid.
        shape: The value of `Plan.shape`. Once results are frozen, either it or `windows` must stay the same.
        windows: The value of `Plan.windows`. Earlier releases did not store it, nor `carry`.
        carry: The value of `Plan.carry` for which the carried rows were chosen.
        searched: The input times in which an edit found its carried rows, if retention had deleted earlier ones.
        columns: The columns of the result. The table may have more, from earlier definitions.
        readings: The columns of `wide` that the definition uses. It keeps them when their last rows are deleted.
        processed: The last transaction whose changes are either applied or included in `invalid` or `failed`.
        refreshed_us: When the table was last up to date.
        invalid: Results that still have to be recomputed.
        provisional: Results that include uncommitted rows, which a power loss could take back.
        failed: Results whose refresh raised `error`.
        horizon: Results before this time are frozen. For a final table, they are written.
        first_freeze_us: When results may first be frozen (see `derived/first_freeze.py`). It is None while no input
            row is about to expire, and for a horizon of an earlier release.
        freed_before: A step has freed keys that rows before this time would need, so its horizon cannot be lower.
        written_ahead: The windows after a final table's horizon that it wrote while the clock was ahead.
        keep_from: For every table that is read, the time from which retention must keep its rows.
        incomplete: Frozen results that may lack rows, because retention deleted them before they were applied.
        ignored: The times of input rows that changed when their results were already frozen.
        excluded_before: Where the results start, while rows that retention has left before that are in no result.
        applied_from: The horizon at the last change that frozen results did not get, by input table or DEFINITION.
        check_failure: What the self-check found wrong with the plan whose fingerprint is `distrusted`. That plan is
            replaced by a full refresh.
        order_dependent: The fingerprint of a plan whose results the self-check found to depend on the order of rows.
        backfill: How far a step is in a long backlog. It is only displayed.
        batch_id: Identifies a step's uncommitted results, so that it recognizes their commit by another process.
        earlier: The entry and the views with which a step made its results, until it has dealt with their edit.
    """

    definition: str = ""
    shape: str = ""
    windows: str = ""
    carry: str = ""
    searched: Region = ()
    columns: tuple[str, ...] = ()
    readings: tuple[WideColumn, ...] = ()
    processed: int = 0
    refreshed_us: int = 0
    invalid: Region = ()
    provisional: Region = ()
    failed: Region = ()
    error: str = ""
    horizon: int = BEFORE_ALL
    first_freeze_us: int | None = None
    freed_before: int = BEFORE_ALL
    written_ahead: Region = ()
    keep_from: dict[str, int] = {}
    incomplete: Region = ()
    ignored: Region = ()
    excluded_before: int = BEFORE_ALL
    applied_from: dict[str, int] = {}
    check_failure: str = ""
    distrusted: str = ""
    order_dependent: str = ""
    backfill: Backfill | None = None
    batch_id: str = ""
    earlier: tuple[CatalogEntry, ...] = ()


class Retention(msgspec.Struct, frozen=True, omit_defaults=True):
    """A table's maximum age (None if rows are kept), and the time before which rows may have been deleted.

    `transaction` is the one that recorded them. It is not part of the stored state.
    `is_clock_checked` says that the cutoff left out jumps of the clock, which those of earlier releases did not.
    """

    age_s: int | None = None
    cutoff: int = BEFORE_ALL
    transaction: int = 0
    is_clock_checked: bool = False


class Wait(msgspec.Struct, frozen=True, omit_defaults=True):
    """Retention waits until `deadline_us` for a derived table that needs rows from before `cutoff`.

    `backlog_s` is how far behind the table was at the last check (see `readers.measure_backlog_s()`).
    `is_ending` says that a check has seen the deadline come near.
    """

    cutoff: int
    deadline_us: int
    backlog_s: int
    is_ending: bool = False
    is_over: bool = False


def find_slot(name: str) -> int:
    """Return the slot of a table, a device or a key."""
    return zlib.crc32(name.encode(errors="surrogatepass")) % SLOTS


def list_step_positions(steps: Iterable[str], slots: Collection[int] = range(SLOTS)) -> set[tuple[str, int]]:
    """Return the consumer positions that have the progress of the steps with these ids."""
    return {(step + REFRESH, slot) for step in steps for slot in slots}


class ProgressStore:
    """Reads these states as of one moment, and builds the position updates that replace them.

    The positions include commits that are not published yet, so they may be ahead of a snapshot's tables. An update is
    accepted only if its position has not changed since.
    """

    def __init__(
        self, storage: Storage, positions: Mapping[tuple[str, int], PositionState], transaction: int | None = None
    ) -> None:
        """`transaction` is the last one of the snapshot that the positions were read with, if there is one."""
        self._storage = storage
        self._positions = positions
        self._transaction = transaction

    @property
    def minutes_are_view(self) -> bool:
        """Whether `readings_1m` is a view in the snapshot, even if the positions have a later switch."""
        return is_view(self._positions, self._transaction)

    def get_transaction(self, name: str, slot: int = 0) -> int:
        """Return the transaction that last advanced the position `name`, or 0."""
        position = self._positions.get((name, slot))
        return 0 if position is None else position.transaction

    def list_slots(self, name: str) -> list[int]:
        """Return the slots, or partitions, in which the position `name` exists."""
        return sorted(slot for position, slot in self._positions if position == name)

    def list_log_consumers(self) -> set[str]:
        """Return the ids of the jobs that have a position in the message log."""
        return {name for (name, _), position in self._positions.items() if position.topic_id}

    def read_progress(self, table: str, slot: int = 0) -> Progress | None:
        return self._decode(table + REFRESH, slot, Progress)

    def list_progress(self) -> dict[tuple[str, int], Progress]:
        """Return the progress of all derived tables, by (table, slot)."""
        keys = [(name.removesuffix(REFRESH), slot) for name, slot in self._positions if name.endswith(REFRESH)]
        return {key: progress for key in keys if (progress := self.read_progress(*key)) is not None}

    def list_tables(self) -> set[str]:
        """Return the derived tables that have progress."""
        names = {name for (name, _), position in self._positions.items() if position.state.base is not None}
        return {name.removesuffix(REFRESH) for name in names if name.endswith(REFRESH)}

    def read_retention(self, table: str) -> Retention:
        return self._decode(table + RETENTION, 0, Retention) or Retention()

    def read_waits(self, reader: str) -> dict[str, Wait]:
        """Return the waits of retention for the derived table `reader`, by its input."""
        return self._decode(reader + WAITS, 0, dict[str, Wait]) or {}

    def list_awaited(self, table: str) -> list[str]:
        """Return the derived tables for which the retention of `table` has a wait."""
        readers = [name.removesuffix(WAITS) for name, _ in self._positions if name.endswith(WAITS)]
        return [reader for reader in readers if table in self.read_waits(reader)]

    def is_overtaken(self, reader: str) -> bool:
        """Return True if retention has stopped waiting for the derived table `reader`."""
        return any(wait.is_over for wait in self.read_waits(reader).values())

    def read_carry(self, table: str) -> dict[str, pa.Table]:
        """Return the rows that `table` carries over its horizon, by the name of their source."""
        content = self.read_state(table + CARRY, 0)
        streams = msgspec.msgpack.decode(content, type=dict[str, bytes]) if content else {}
        return {source: pa.ipc.open_stream(stream).read_all() for source, stream in streams.items()}

    def read_wide_columns(self) -> list[WideColumn]:
        """Return the columns of `wide` that maintenance has recorded."""
        return self._decode(_WIDE_COLUMNS, 0, list[WideColumn]) or []

    def update_wide_columns(self, columns: list[WideColumn]) -> PositionUpdate:
        return self.update_state(_WIDE_COLUMNS, 0, msgspec.json.encode(columns))

    def update_progress(self, table: str, progress: Progress | None, slot: int = 0) -> PositionUpdate:
        return self.update_state(table + REFRESH, slot, b"" if progress is None else msgspec.json.encode(progress))

    def update_retention(self, table: str, retention: Retention) -> PositionUpdate:
        return self.update_state(table + RETENTION, 0, msgspec.json.encode(retention))

    def update_wait(self, reader: str, table: str, wait: Wait | None) -> PositionUpdate:
        waits = self.read_waits(reader)
        if wait is None:
            del waits[table]
        else:
            waits[table] = wait
        return self.update_state(reader + WAITS, 0, msgspec.json.encode(waits) if waits else b"")

    def update_carry(self, table: str, carry: Mapping[str, pa.Table]) -> PositionUpdate:
        streams = {source: encode_arrow_stream(rows) for source, rows in carry.items()}
        return self.update_state(table + CARRY, 0, msgspec.msgpack.encode(streams) if streams else b"")

    def read_state(self, name: str, slot: int = 0) -> bytes:
        position = self._positions.get((name, slot))
        return b"" if position is None else read_blob(self._storage, position.state.base)

    def _decode[T](self, name: str, slot: int, kind: type[T]) -> T | None:
        content = self.read_state(name, slot)
        return msgspec.json.decode(content, type=prepare_type(kind)) if content else None

    def update_state(self, name: str, slot: int, state: bytes) -> PositionUpdate:
        return PositionUpdate(
            job=name,
            partition=slot,
            origin_transaction=self.get_transaction(name, slot),
            offset=0,
            topic_id="",
            last_record_crc=None,
            state=state,
        )
