"""Keep users and workers from changing the tables that the engine writes, and streams from entering those of others.

Users may still delete frozen and final rows.
"""

from typing import TYPE_CHECKING, NamedTuple

from edgewater.errors import RejectError
from edgewater.settings.unmatched_names import WARNINGS_MAX
from lake.derived.catalog_listing import list_entries
from lake.derived.hours_definition import find_expired_hours_end
from lake.derived.merging import plan_stored_table
from lake.snapshots.catalog import KIND_NAMES, CatalogEntry, find_owners
from lake.snapshots.progress import SLOTS
from lake.tables.own_tables import CONTROL_TABLES, CUSTOMER_MARKS, has_provenance
from lake.tables.row_regions import format_time, span_condition
from lake.tables.schema import BUILTIN_TABLES, HOURS, JOB_CATALOG, STORED_HOURS
from lake.tables.sql_quoting import quote_identifier
from lake.transaction_log.log_state import get_columns_by_table
from lake.transaction_log.regions import BEFORE_ALL, Span

if TYPE_CHECKING:
    import pyarrow as pa

    from edgewater.status.notices import Notice
    from edgewater.system.clock import Clock
    from lake.commits import Commits
    from lake.snapshots.internal_snapshot import InternalSnapshot
    from lake.staging.predicates import RowPredicate

_CATALOG_INTERVAL_S = 5.0
SHARED_WARNING_S = 3600.0
"""How long the warning lasts after a stream has last added rows to the table of a step."""
_STEP_TIME = "row_ts"
"""The column of a step's results that has the time of their input row."""


class _SharedTable(NamedTuple):
    """The table of a stateless step, and the device whose stream last added rows to it."""

    entry: CatalogEntry
    device: str
    written_s: float


class AppendGuard:
    """Checks a worker's rows against the owners of the tables."""

    def __init__(self, lake: Commits, clock: Clock) -> None:
        self._lake = lake
        self._clock = clock
        self._owners: dict[str, CatalogEntry] = {}
        self._entries: dict[str, CatalogEntry] = {}
        self._tables: tuple[str, ...] = ()
        self._due_s = float("-inf")
        self._shared: dict[str, _SharedTable] = {}

    def check(self, table: str, rows: pa.Table) -> pa.Table:
        """Like `Commits.check()`, but also raise RejectError if only the engine may write `table`."""
        self._refresh_catalog(table)
        if (owner := self._owners.get(table)) is not None:
            raise RejectError(f"{_describe(owner)}, which alone writes it; rename the stream or that table")
        return self._lake.check(table, rows)

    def check_stream(self, table: str, rows: pa.Table) -> pa.Table:
        """Like `check()`, for the built-in job, which writes each stream to the table of its name.

        A stream may create a table under a free name, and append to one that has the provenance columns of streams. It
        may also share the table of a stateless step. The job itself keeps streams out of Edgewater's own tables.
        """
        if table in BUILTIN_TABLES:
            return self._lake.check(table, rows)

        exists = self._check_stream_owner(table)
        conformed = self._lake.check(table, rows)
        if not exists:
            # A handle that polls may not know yet that another machine has taken the name.
            self._lake.catch_up()
            self._due_s = float("-inf")
            self._check_stream_owner(table)

        entry = self._entries.get(table)
        if entry is not None and rows.num_rows and "device" in rows.column_names:
            self._shared[table] = _SharedTable(entry, rows["device"][-1].as_py(), self._clock.monotonic_s())
        return conformed

    def list_notices(self) -> list[Notice]:
        """Return a warning for each table of a step that a stream has lately added rows to. Any thread may call it."""
        since_s = self._clock.monotonic_s() - SHARED_WARNING_S
        notices: list[Notice] = [
            {
                "level": "warning",
                "kind": "stream",
                "name": table,
                "text": f"device {shared.device} sends a stream {table}, whose rows are mixed with the results of a "
                f"step of job {shared.entry.job_name}; rename the stream or the step's table",
            }
            for table, shared in sorted(self._shared.copy().items())
            if shared.written_s > since_s
        ]
        return notices[:WARNINGS_MAX]

    def _check_stream_owner(self, table: str) -> bool:
        """Raise RejectError if `table` is closed to streams. Otherwise return whether it exists."""
        self._refresh_catalog(table)
        entry = self._entries.get(table)
        if entry is not None and entry.kind != "batch":
            raise RejectError(f"{_describe(entry)}, which alone writes it; rename the stream or that table")

        # The columns are never cached, because a user may drop a stream's table and load another in its place.
        columns = self._lake.coordinator.poll_state(get_columns_by_table).get(table)
        if columns is not None and entry is None and not has_provenance(columns):
            raise RejectError(
                f"table {table} belongs to a user, who created it with `edgewater lake load`, a program or a former "
                "job, and a stream cannot add rows to it; rename the stream, or drop that table"
            )
        return columns is not None

    def _refresh_catalog(self, table: str) -> None:
        # A job can claim only a name that has no table, so the others need not be looked up for every batch.
        if table not in self._tables or self._clock.monotonic_s() >= self._due_s:
            snapshot = self._lake.snapshot(held=False)
            self._owners = find_owners(snapshot.catalog)
            self._entries = {entry.name: entry for entry in list_entries(snapshot) if entry.kind != "paused"}
            self._tables = snapshot.tables
            self._due_s = self._clock.monotonic_s() + _CATALOG_INTERVAL_S


def check_user_append(snapshot: InternalSnapshot, table: str) -> None:
    """Raise RejectError if users may not add rows to `table`."""
    if table == STORED_HOURS:
        raise RejectError(f"table {table} is Edgewater's own; change readings instead, and {HOURS} follows")
    if (owner := _find_owner(snapshot, table)) is not None:
        raise RejectError(f"{_describe(owner)}, which alone writes it; change the rows that it reads instead")


def check_user_deletion(snapshot: InternalSnapshot, predicate: RowPredicate) -> None:
    """Raise RejectError if `predicate` matches a row that the engine would compute again."""
    table = predicate.table
    owner = _find_owner(snapshot, table)
    time: str | None
    if table == STORED_HOURS:
        description = f"table {table} is Edgewater's own"
        time = "hour"
        horizon = find_expired_hours_end(snapshot)
    elif owner is None or owner.kind == "final":
        return
    else:
        description = _describe(owner)
        time, horizon = _find_horizon(snapshot, owner)

    is_frozen = "false"
    if time and horizon > BEFORE_ALL:
        is_date = any(column.name == time and column.type == "date" for column in snapshot.columns(table))
        is_frozen = span_condition(Span(BEFORE_ALL, horizon), time, None, is_date=is_date)
    sql = f"FROM {quote_identifier(table)} WHERE (\n{predicate.sql}\n) AND ({is_frozen}) IS NOT TRUE LIMIT 1"
    if snapshot.query(sql, predicate.parameters, timezone=predicate.timezone).arrow().num_rows:
        frozen = f"those with {time} before {format_time(horizon)}" if horizon > BEFORE_ALL else "it has none"
        raise RejectError(
            f"{description}, so only results that retention has frozen can be deleted ({frozen}); delete the rows "
            "that it reads instead"
        )


def _find_owner(snapshot: InternalSnapshot, table: str) -> CatalogEntry | None:
    if table == JOB_CATALOG:
        raise RejectError(f"table {JOB_CATALOG} is Edgewater's own; change it with the `edgewater jobs` commands")
    if table in CONTROL_TABLES:
        raise RejectError(f"table {table} is Edgewater's own; use `edgewater controls set` or the console instead")
    if table == CUSTOMER_MARKS:
        raise RejectError(f"table {table} is Edgewater's own; only `edgewater devices erase` removes a device's mark")
    return find_owners(snapshot.catalog).get(table)


def _describe(owner: CatalogEntry) -> str:
    return f"table {owner.name} is {KIND_NAMES[owner.kind]} of job {owner.job_name}"


def _find_horizon(snapshot: InternalSnapshot, owner: CatalogEntry) -> tuple[str | None, int]:
    """Return the table's time column, and the time before which all its results are frozen."""
    name = owner.options.get("step", owner.name)
    slots = [progress for slot in range(SLOTS) if (progress := snapshot.progress.read_progress(name, slot))]
    horizon = min((progress.horizon for progress in slots), default=BEFORE_ALL)
    if horizon == BEFORE_ALL or owner.kind == "keyed":
        return _STEP_TIME, horizon
    return plan_stored_table(snapshot, owner, slots[0]).time, horizon
