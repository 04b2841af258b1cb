"""The state machine of the transaction log: which records are accepted, and the state that results from them.

Records are applied in order. An accepted record changes the state. A rejected record has no effect and is not
remembered, so a writer learns the outcome of its record by applying it.

In the stored format, a commit is called a decision, a consumer position a chain, and an update of a position a link. A
record is rejected for one of these reasons:

    expired   the staging id's base is over `staging_expires_after` records old, or is not before this record
    decided   the staging id is committed already
    aborted   the staging id is aborted already
    chain     a position update does not continue from the position's last transaction, or a position is updated twice
    files     a removed file is not live, or an added file is or was in the table
    schema    the schema is incompatible with the table's, or replaces that of a table with files, or files are
              added to a table that has no schema
    lease     a lease does not replace the current one, or a publication is not under the current lease
    order     a publication covers nothing new, or covers a transaction that is not committed

Guarantees: the state depends only on the records, so it is the same in every process. All times come from the records.

Limits: staging ids are remembered until they expire. A removed file is remembered for `snapshots_kept_s` after its
removal is published, and a snapshot for as long after the next one is published. At most `PUBLICATIONS_MAX` snapshots
are remembered.
"""

from dataclasses import dataclass, field, replace
from itertools import takewhile

from lake.stores.paths import staging_base
from lake.transaction_log.clock_jumps import CONFIRMATION_NOTE, GAP_US_MAX, ClockHistory
from lake.transaction_log.invalidations import RECOVERY_NOTE, Journal
from lake.transaction_log.records import (
    Abort,
    Column,
    Decision,
    JobState,
    Lease,
    Outbox,
    Publication,
    Record,
    StoredPositionUpdate,
    TableChange,
)

REPLACED_STATES = "/states"
"""The key of `LogState.removed` for state files. No table can have this name."""
_SNAPSHOT_POSITIONS = ("/refresh", "/carry", "/released", "wide/columns")
"""How the names of the positions end whose large states a snapshot reads on demand (see `snapshots/progress.py`)."""
PUBLICATIONS_MAX = 16_384
DROPPED = "/dropped"
"""The suffix of the consumer position that marks a table as dropped (see `snapshots/progress.py`)."""

_WIDER_TYPES = {
    "byte": ("short", "integer", "long", "double"),
    "short": ("integer", "long", "double"),
    "integer": ("long", "double"),
    "long": ("double",),
    "float": ("double",),
    "array<float>": ("array<double>",),
}


@dataclass(frozen=True, slots=True)
class LakeParameters:
    """Settings that are fixed for the life of a lake, because the log's state depends on them."""

    staging_expires_after: int = 65_536
    snapshots_kept_s: int = 3600


@dataclass(slots=True)
class PositionState:
    """The consumer position of one (job, partition), as its last transaction left it."""

    transaction: int
    staging: str
    offset: int
    topic_id: str
    last_record_crc: int | None
    state: JobState
    outbox: Outbox | None


@dataclass(slots=True)
class LeaseState:
    """The current lease and its record number. `sign_number` and `sign_us` identify the holder's last activity."""

    number: int
    lease: Lease
    sign_number: int
    sign_us: int


@dataclass(slots=True)
class TableState:
    """A table's columns, the transactions that created it and last changed its columns, and its live files.

    `files` maps each path to the transaction that added it. `former_schemas` has the columns that a transaction
    replaced, by its number, for as long as snapshots from before it are kept.
    """

    schema: tuple[Column, ...]
    created: int
    schema_number: int
    files: dict[str, int] = field(default_factory=dict)
    former_schemas: dict[int, tuple[Column, ...]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PublishedSnapshot:
    """A snapshot: its publication's record number, its last transaction, each table's Delta version, and its time."""

    number: int
    through: int
    versions: dict[str, int]
    at_us: int


def merge_schemas(present: tuple[Column, ...], proposed: tuple[Column, ...]) -> tuple[Column, ...] | None:
    """Return the columns of `present` followed by the new ones of `proposed`, or None if they are incompatible.

    A column in both must have the same merge rule. Its types must be equal, or one must widen to the other, which is
    then used.
    """
    columns = {column.name: column for column in present}
    for column in proposed:
        existing = columns.setdefault(column.name, column)
        if existing.fold != column.fold:
            return None
        if existing.type == column.type or existing.type in _WIDER_TYPES.get(column.type, ()):
            continue
        if column.type not in _WIDER_TYPES.get(existing.type, ()):
            return None
        columns[column.name] = column
    return tuple(columns.values())


def _apply_schema_change(table: TableState, change: TableChange, number: int) -> None:
    """Give the table the columns that it has after the accepted transaction `number`."""
    if not change.schema:
        return

    if change.replaces_schema:
        table.former_schemas[number] = table.schema
        table.schema = change.schema
        table.created = table.schema_number = number
        return

    schema = merge_schemas(table.schema, change.schema)
    assert schema is not None, "checked by _schema_conflict"
    # If two writers created the table concurrently, the files of one may lack columns.
    if schema != table.schema or len(change.schema) < len(schema):
        table.schema = schema
        table.schema_number = number


class LogState:
    """The state of the transaction log after the records up to `number`.

    `decided` and `aborted` map staging ids to record numbers. `removed` maps each table to its removed files and their
    removal times. `pending` holds the commits that are not published yet. Snapshots up to the transaction
    `forgotten_through` have expired. `journal` has the regions of all changes, and `deletions` of those that delete
    rows. They decide nothing here, and may differ in precision between processes.
    """

    def __init__(self, parameters: LakeParameters) -> None:
        self.parameters = parameters
        self.number = 0
        self.clock_us = 0
        self.clock_history = ClockHistory()
        self.lease: LeaseState | None = None
        self.chains: dict[tuple[str, int], PositionState] = {}
        self.tables: dict[str, TableState] = {}
        self.decided: dict[str, int] = {}
        self.aborted: dict[str, int] = {}
        self.removed: dict[str, dict[str, int]] = {}
        self.pending: dict[int, Record] = {}
        self.publications: list[PublishedSnapshot] = []
        self.forgotten_through = 0
        self.journal = Journal()
        self.deletions = Journal()

    @property
    def published(self) -> PublishedSnapshot | None:
        """The latest snapshot, or None before the first."""
        return self.publications[-1] if self.publications else None

    @property
    def published_through(self) -> int:
        """The last transaction in the latest snapshot, or 0 before the first."""
        return self.publications[-1].through if self.publications else 0

    def published_files(self) -> dict[str, list[str]]:
        """Return each table's files in the latest snapshot, newest first, by undoing the pending commits."""
        files = {name: dict.fromkeys(table.files) for name, table in self.tables.items()}
        for record in reversed(self.pending.values()):
            assert isinstance(record.body, Decision), "only decisions are pending"
            for name, change in record.body.changes.items():
                for file in change.adds:
                    del files[name][file.path]
                files[name].update(dict.fromkeys(file.path for file in change.removes))
        return {name: [*reversed(paths)] for name, paths in files.items()}

    @property
    def entries(self) -> int:
        """The approximate number of items in the state, which determines the size of a checkpoint."""
        files = sum(len(table.files) for table in self.tables.values()) + sum(map(len, self.removed.values()))
        ids = len(self.decided) + len(self.aborted)
        return files + ids + len(self.chains) + len(self.pending) + len(self.publications)

    def apply(self, record: Record) -> str | None:
        """Apply the next record. Return None if it is accepted, otherwise the reason why it is rejected."""
        assert record.number == self.number + 1, (record.number, self.number)
        self.number = record.number
        self._follow_clock(record)
        body = record.body
        if isinstance(body, Decision):
            return self._decision(record, body)
        if isinstance(body, Publication):
            return self._publication(record, body)
        if isinstance(body, Lease):
            return self._apply_lease(record, body)
        return self._abort(record, body)

    def _follow_clock(self, record: Record) -> None:
        self.clock_us = max(self.clock_us, record.at_us)
        if isinstance(record.body, Lease):
            return  # It may have the log's time instead of its writer's.

        if isinstance(record.body, Decision) and record.body.note == CONFIRMATION_NOTE:
            self.clock_history = ClockHistory(record.at_us)
        else:
            self.clock_history = self.clock_history.observe(record.at_us, is_witnessed=record.witnessed)

        if self.clock_us > record.at_us + GAP_US_MAX and not self.clock_history.may_be_behind:
            self._set_clock_back(record.at_us)

    def _set_clock_back(self, now_us: int) -> None:
        """Forget the times of a clock that was ahead. Otherwise every new snapshot would count as expired."""
        self.clock_us = now_us
        self.publications = [replace(snapshot, at_us=min(snapshot.at_us, now_us)) for snapshot in self.publications]
        for table, removed_at in self.removed.items():
            self.removed[table] = {path: min(at_us, now_us) for path, at_us in removed_at.items()}

    def why_aborted(self, decision: Decision, number: int) -> str | None:
        """Return the reason why `decision` would be rejected as record `number`, or None if it would be accepted."""
        return (
            self._staging_conflict(decision.staging, number)
            or self._chain_conflict(decision.links)
            or self._schema_conflict(decision)
            or self._files_conflict(decision)
        )

    def _staging_conflict(self, staging: str, number: int) -> str | None:
        base = staging_base(staging)
        if base is None or base >= number or number - base > self.parameters.staging_expires_after:
            return "expired"
        if staging in self.decided:
            return "decided"
        return "aborted" if staging in self.aborted else None

    def _chain_conflict(self, links: tuple[StoredPositionUpdate, ...]) -> str | None:
        chains = {(link.job, link.partition) for link in links}
        if len(chains) != len(links):
            return "chain"
        for link in links:
            head = self.chains.get((link.job, link.partition))
            last_transaction = head.transaction if head else 0
            if link.origin != last_transaction:
                return "chain"
        return None

    def _schema_conflict(self, decision: Decision) -> str | None:
        for name, change in decision.changes.items():
            table = self.tables.get(name)
            if change.replaces_schema:
                if table is None or table.files or not change.schema:
                    return "schema"
            elif change.schema is None:
                if table is None:
                    return "schema"
            elif merge_schemas(table.schema if table else (), change.schema) is None:
                return "schema"
        return None

    def _files_conflict(self, decision: Decision) -> str | None:
        for name, change in decision.changes.items():
            table = self.tables.get(name)
            live = (table.files if table else {}).keys()
            previously_removed = self.removed.get(name, {}).keys()
            added = {file.path for file in change.adds}
            removed = {file.path for file in change.removes}

            if len(added) != len(change.adds) or len(removed) != len(change.removes):
                return "files"
            # Every process applies every record, so use set operations on the key views instead of a Python loop.
            are_new = live.isdisjoint(added) and previously_removed.isdisjoint(added)
            if not are_new or not live >= removed:
                return "files"
        return None

    def _decision(self, record: Record, body: Decision) -> str | None:
        reason = self.why_aborted(body, record.number)
        if reason is not None:
            return reason

        self._drop_expired_ids()
        self.decided[body.staging] = record.number
        for link in body.links:
            self._keep_replaced_state(link)
            self.chains[link.job, link.partition] = PositionState(
                record.number, body.staging, link.offset, link.topic_id, link.last_record_crc, link.state, link.outbox
            )

        for name, change in body.changes.items():
            table = self.tables.setdefault(name, TableState((), record.number, record.number))
            _apply_schema_change(table, change, record.number)

            for removed in change.removes:
                del table.files[removed.path]
                self.removed.setdefault(name, {})[removed.path] = self.clock_us
            for file in change.adds:
                table.files[file.path] = record.number

        self.pending[record.number] = record
        self.record_changes(record)
        return None

    def record_changes(self, record: Record) -> None:
        """Add an accepted commit to the journals."""
        assert isinstance(record.body, Decision), "only decisions change tables"
        for name, change in record.body.changes.items():
            self.journal.record(record.number, name, change, self.tables[name].schema, record.body.note)
            if change.removes and record.body.note != RECOVERY_NOTE:
                self.deletions.record(record.number, name, change, self.tables[name].schema, record.body.note)

    def _abort(self, record: Record, body: Abort) -> str | None:
        reason = self._staging_conflict(body.staging, record.number)
        if reason is None:
            self._drop_expired_ids()
            self.aborted[body.staging] = record.number
        return reason

    def _apply_lease(self, record: Record, body: Lease) -> str | None:
        current_lease = self.lease.number if self.lease else 0
        if body.replaces != current_lease:
            return "lease"
        self.lease = LeaseState(record.number, body, record.number, record.at_us)
        return None

    def _publication(self, record: Record, body: Publication) -> str | None:
        if self.lease is None or body.lease != self.lease.number or self.lease.lease.duration_ms == 0:
            return "lease"
        if body.through not in self.pending:
            return "order"

        self.lease.sign_number = record.number
        self.lease.sign_us = record.at_us

        published = [number for number in self.pending if number <= body.through]
        for number in published:
            self._start_removal_grace_period(self.pending.pop(number))
        self.publications.append(PublishedSnapshot(record.number, body.through, body.versions, record.at_us))

        kept_us = self.parameters.snapshots_kept_s * 1_000_000
        oldest_us = self.clock_us - self.clock_history.sum_forward_jumps(kept_us) - kept_us
        self._drop_expired_snapshots(oldest_us)
        self._drop_expired_removals(oldest_us)
        return None

    def _start_removal_grace_period(self, published: Record) -> None:
        """Start the retention time of the files that a commit removes, for readers that still use the previous
        snapshot.
        """
        assert isinstance(published.body, Decision), "only decisions are pending"
        for name, change in published.body.changes.items():
            for file in change.removes:
                removed_at = self.removed.setdefault(name, {})
                removed_at.pop(file.path, None)  # Reinsert it at the end, to keep the oldest entries first.
                removed_at[file.path] = self.clock_us

    def _keep_replaced_state(self, link: StoredPositionUpdate) -> None:
        """Treat the state file that `link` replaces like a removed data file, if open snapshots may read it."""
        position = self.chains.get((link.job, link.partition))
        if position is None or not link.job.endswith(_SNAPSHOT_POSITIONS):
            return
        if (blob := position.state.base) is not None and blob.path is not None and blob != link.state.base:
            self.removed.setdefault(REPLACED_STATES, {})[blob.path] = self.clock_us

    def _drop_expired_ids(self) -> None:
        """Drop expired staging ids, which are rejected as expired anyway. The ids are roughly in the order of their
        base.
        """
        for ids in (self.decided, self.aborted):
            for staging in tuple(takewhile(self._is_expired, ids)):
                del ids[staging]

    def _is_expired(self, staging: str) -> bool:
        base = staging_base(staging)
        assert base is not None, "checked by _staging_conflict"
        return self.number - base > self.parameters.staging_expires_after

    def _drop_expired_snapshots(self, oldest_us: int) -> None:

        expired_count = max(0, len(self.publications) - PUBLICATIONS_MAX)
        # A snapshot's retention time starts when the next one is published.
        while expired_count < len(self.publications) - 1 and self.publications[expired_count + 1].at_us < oldest_us:
            expired_count += 1

        if not expired_count:
            return
        self.forgotten_through = self.publications[expired_count - 1].through
        del self.publications[:expired_count]

        oldest_snapshot = self.publications[0]
        for table in self.tables.values():
            unneeded = [number for number in table.former_schemas if number <= oldest_snapshot.through]
            for number in unneeded:
                del table.former_schemas[number]

    def _drop_expired_removals(self, oldest_us: int) -> None:
        for name, paths in list(self.removed.items()):
            # Collect the paths first: finding the first entry of a dict gets slower with each entry deleted from its
            # front.
            expired = []
            for path, removed_at_us in paths.items():
                if removed_at_us >= oldest_us:
                    break
                expired.append(path)

            for path in expired:
                del paths[path]
            if not paths:
                del self.removed[name]


def get_columns_by_table(log_state: LogState) -> dict[str, tuple[Column, ...]]:
    """Return the columns that new rows must fit. A dropped table has none, until it is written again."""
    return {name: table.schema for name, table in log_state.tables.items() if not _is_vacant(log_state, name, table)}


def _is_vacant(log_state: LogState, name: str, table: TableState) -> bool:
    """Return True if nothing has been written since the table was dropped, or since a job then took its name."""
    if table.files or (mark := log_state.chains.get((name + DROPPED, 0))) is None:
        return False
    changes = [number for number, _ in log_state.journal.tables.get(name, ())]
    return max([table.schema_number, *changes]) <= mark.transaction
