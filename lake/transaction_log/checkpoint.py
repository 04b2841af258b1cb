"""Encode and decode checkpoints: the transaction log's full state after one record, as checksummed JSON.

Opening a lake reads the highest checkpoint and the records after it. The state is deterministic, so checkpoints with
the same number are equal whichever process writes them, apart from the precision of the invalidation journal. Each is
created only if absent.

Guarantees: records are deleted only below a checkpoint whose content and name are durable.

Limits: a checkpoint's size grows with `LogState.entries`. `is_checkpoint_due()` spaces checkpoints so that they cost a
small, constant fraction of what the records cost.
"""

import msgspec

from edgewater.errors import StopError
from lake.transaction_log.clock_jumps import GAP_US_MAX, ClockHistory
from lake.transaction_log.invalidations import Journal
from lake.transaction_log.log_state import (
    LakeParameters,
    LeaseState,
    LogState,
    PositionState,
    PublishedSnapshot,
    TableState,
)
from lake.transaction_log.records import (
    CHECKPOINT_FORMAT,
    REPLACED_SCHEMA_VERSION,
    Column,
    Decision,
    JobState,
    Lease,
    Outbox,
    Record,
    choose_version,
    decode_checksummed,
    encode_checksummed,
)

RECORDS_BETWEEN_MIN = 100
_ENTRIES_PER_RECORD = 64


class _StoredPosition(msgspec.Struct, frozen=True, omit_defaults=True):
    job: str
    partition: int
    transaction: int
    staging: str
    offset: int
    topic_id: str
    state: JobState
    last_record_crc: int | None = None
    outbox: Outbox | None = None


class _StoredLease(msgspec.Struct, frozen=True):
    number: int
    lease: Lease
    sign_number: int
    sign_us: int


class _StoredTable(msgspec.Struct, frozen=True, omit_defaults=True):
    schema: tuple[Column, ...]
    created: int
    schema_number: int
    files: dict[str, int]
    former_schemas: dict[int, tuple[Column, ...]] = {}


class _StoredSnapshot(msgspec.Struct, frozen=True):
    number: int
    through: int
    versions: dict[str, int]
    at_us: int


class _Checkpoint(msgspec.Struct, frozen=True, omit_defaults=True):
    format: str
    version: int
    number: int
    clock_us: int
    lease: _StoredLease | None
    chains: list[_StoredPosition]
    tables: dict[str, _StoredTable]
    decided: dict[str, int]
    aborted: dict[str, int]
    removed: dict[str, dict[str, int]]
    pending: list[Record]
    publications: list[_StoredSnapshot]
    forgotten_through: int
    invalidations: Journal | None = None
    clock_history: ClockHistory | None = None
    deletions: Journal | None = None


def is_checkpoint_due(log_state: LogState, checkpoint: int) -> bool:
    """Return True if enough records have been added since the checkpoint with the number `checkpoint`."""
    return log_state.number - checkpoint >= max(RECORDS_BETWEEN_MIN, log_state.entries // _ENTRIES_PER_RECORD)


def _choose_checkpoint_version(log_state: LogState) -> int:
    if any(table.former_schemas for table in log_state.tables.values()):
        return REPLACED_SCHEMA_VERSION
    return choose_version(column for table in log_state.tables.values() for column in table.schema)


def _infer_clock_history(log_state: LogState) -> ClockHistory:
    """Return the history of a checkpoint that has none. `clock_us` may stem from a clock that was ahead long ago."""
    published = log_state.published
    if published is not None and published.at_us < log_state.clock_us - GAP_US_MAX:
        return ClockHistory(published.at_us)
    return ClockHistory(log_state.clock_us)


def encode_checkpoint(log_state: LogState) -> bytes:
    lease = None
    if (state := log_state.lease) is not None:
        lease = _StoredLease(state.number, state.lease, state.sign_number, state.sign_us)

    positions = [_to_stored_position(job, partition, chain) for (job, partition), chain in log_state.chains.items()]
    tables = {
        name: _StoredTable(table.schema, table.created, table.schema_number, table.files, table.former_schemas)
        for name, table in log_state.tables.items()
    }
    snapshots = [
        _StoredSnapshot(snapshot.number, snapshot.through, snapshot.versions, snapshot.at_us)
        for snapshot in log_state.publications
    ]
    can_infer_history = log_state.clock_history == _infer_clock_history(log_state)

    checkpoint = _Checkpoint(
        format=CHECKPOINT_FORMAT,
        version=_choose_checkpoint_version(log_state),
        number=log_state.number,
        clock_us=log_state.clock_us,
        lease=lease,
        chains=positions,
        tables=tables,
        decided=log_state.decided,
        aborted=log_state.aborted,
        removed=log_state.removed,
        pending=list(log_state.pending.values()),
        publications=snapshots,
        forgotten_through=log_state.forgotten_through,
        invalidations=log_state.journal.compact(),
        clock_history=None if can_infer_history else log_state.clock_history,
        deletions=log_state.deletions.compact(),
    )
    return encode_checksummed(checkpoint)


def _to_stored_position(job: str, partition: int, position: PositionState) -> _StoredPosition:
    return _StoredPosition(
        job=job,
        partition=partition,
        transaction=position.transaction,
        staging=position.staging,
        offset=position.offset,
        topic_id=position.topic_id,
        state=position.state,
        last_record_crc=position.last_record_crc,
        outbox=position.outbox,
    )


def _from_stored_position(stored: _StoredPosition) -> PositionState:
    return PositionState(
        transaction=stored.transaction,
        staging=stored.staging,
        offset=stored.offset,
        topic_id=stored.topic_id,
        last_record_crc=stored.last_record_crc,
        state=stored.state,
        outbox=stored.outbox,
    )


def decode_checkpoint(content: bytes, number: int, parameters: LakeParameters) -> LogState:
    """Return the state in a checkpoint. Raise StopError if it is damaged or in an unknown format."""
    stored = decode_checksummed(content, CHECKPOINT_FORMAT, _Checkpoint, f"checkpoint {number}")
    log_state = LogState(parameters)
    log_state.number = stored.number
    log_state.clock_us = stored.clock_us
    if (lease := stored.lease) is not None:
        log_state.lease = LeaseState(lease.number, lease.lease, lease.sign_number, lease.sign_us)

    log_state.chains = {(chain.job, chain.partition): _from_stored_position(chain) for chain in stored.chains}
    log_state.tables = {
        name: TableState(table.schema, table.created, table.schema_number, table.files, table.former_schemas)
        for name, table in stored.tables.items()
    }

    log_state.decided = stored.decided
    log_state.aborted = stored.aborted
    log_state.removed = stored.removed
    log_state.pending = {record.number: record for record in stored.pending}
    log_state.publications = [
        PublishedSnapshot(snapshot.number, snapshot.through, snapshot.versions, snapshot.at_us)
        for snapshot in stored.publications
    ]
    log_state.forgotten_through = stored.forgotten_through

    log_state.clock_history = stored.clock_history or _infer_clock_history(log_state)
    log_state.journal = stored.invalidations or Journal(since=log_state.published_through)
    # Older releases do not keep the deletions apart, so any of their changes may be one.
    log_state.deletions = stored.deletions or log_state.journal.copy()
    if stored.invalidations is None:  # An older release wrote the checkpoint.
        for record in stored.pending:
            if not isinstance(record.body, Decision) or record.body.changes.keys() - stored.tables.keys():
                raise StopError(f"checkpoint {number} is damaged: transaction {record.number} does not fit its tables")
            log_state.record_changes(record)
    return log_state
