"""A checkpoint of the transaction log: its whole state after the record of its number, as one sealed JSON document.

Who opens a lake reads the highest checkpoint and the records after it. Checkpoints of one number are equal whoever
makes them, since the state is; they are created if absent, and the highest counts.

**Delivery**: records are unlinked only below a checkpoint that is durable with its name. **Bounds**: the size is that
of the state (`LogState.entries`); `due` spaces checkpoints so that writing them costs a small, constant part of what
the records cost."""

from __future__ import annotations

import msgspec

from lake.transaction_log.log_state import ChainState, LeaseState, LogState, Parameters, Published, TableState
from lake.transaction_log.records import CHECKPOINT_FORMAT, VERSION, Column, Lease, Outbox, Record, State, seal, unseal

__all__ = ["RECORDS_BETWEEN_MIN", "decode_checkpoint", "due", "encode_checkpoint"]

RECORDS_BETWEEN_MIN = 100
_ENTRIES_A_RECORD = 64


class _Chain(msgspec.Struct, frozen=True, omit_defaults=True):
    job: str
    partition: int
    transaction: int
    staging: str
    offset: int
    topic_id: str
    state: State
    last_record_crc: int | None = None
    outbox: Outbox | None = None


class _Lease(msgspec.Struct, frozen=True):
    number: int
    lease: Lease
    sign_number: int
    sign_us: int


class _Table(msgspec.Struct, frozen=True):
    schema: tuple[Column, ...]
    created: int
    schema_number: int
    files: dict[str, int]


class _Published(msgspec.Struct, frozen=True):
    number: int
    through: int
    versions: dict[str, int]
    at_us: int


class _Checkpoint(msgspec.Struct, frozen=True):
    format: str
    version: int
    number: int
    clock_us: int
    lease: _Lease | None
    chains: list[_Chain]
    tables: dict[str, _Table]
    decided: dict[str, int]
    aborted: dict[str, int]
    removed: dict[str, dict[str, int]]
    pending: list[Record]
    publications: list[_Published]
    forgotten_through: int


def due(log_state: LogState, checkpoint: int) -> bool:
    """Whether it is time for a new checkpoint when the last one is of number `checkpoint`."""
    return log_state.number - checkpoint >= max(RECORDS_BETWEEN_MIN, log_state.entries // _ENTRIES_A_RECORD)


def encode_checkpoint(log_state: LogState) -> bytes:
    """The bytes of a checkpoint of `log_state`."""
    held = log_state.lease
    return seal(
        _Checkpoint(
            format=CHECKPOINT_FORMAT,
            version=VERSION,
            number=log_state.number,
            clock_us=log_state.clock_us,
            lease=_Lease(held.number, held.lease, held.sign_number, held.sign_us) if held else None,
            chains=[
                _Chain(
                    job=job,
                    partition=partition,
                    transaction=chain.transaction,
                    staging=chain.staging,
                    offset=chain.offset,
                    topic_id=chain.topic_id,
                    state=chain.state,
                    last_record_crc=chain.last_record_crc,
                    outbox=chain.outbox,
                )
                for (job, partition), chain in log_state.chains.items()
            ],
            tables={
                name: _Table(table.schema, table.created, table.schema_number, table.files)
                for name, table in log_state.tables.items()
            },
            decided=log_state.decided,
            aborted=log_state.aborted,
            removed=log_state.removed,
            pending=list(log_state.pending.values()),
            publications=[_Published(p.number, p.through, p.versions, p.at_us) for p in log_state.publications],
            forgotten_through=log_state.forgotten_through,
        )
    )


def decode_checkpoint(content: bytes, number: int, parameters: Parameters) -> LogState:
    """The state in a checkpoint. StopError as in `records.unseal`."""
    found = unseal(content, CHECKPOINT_FORMAT, _Checkpoint, f"checkpoint {number}")
    log_state = LogState(parameters)
    log_state.number = found.number
    log_state.clock_us = found.clock_us
    if found.lease is not None:
        log_state.lease = LeaseState(
            found.lease.number, found.lease.lease, found.lease.sign_number, found.lease.sign_us
        )
    log_state.chains = {
        (chain.job, chain.partition): ChainState(
            chain.transaction,
            chain.staging,
            chain.offset,
            chain.topic_id,
            chain.last_record_crc,
            chain.state,
            chain.outbox,
        )
        for chain in found.chains
    }
    log_state.tables = {
        name: TableState(table.schema, table.created, table.schema_number, table.files)
        for name, table in found.tables.items()
    }
    log_state.decided = found.decided
    log_state.aborted = found.aborted
    log_state.removed = found.removed
    log_state.pending = {record.number: record for record in found.pending}
    log_state.publications = [Published(p.number, p.through, p.versions, p.at_us) for p in found.publications]
    log_state.forgotten_through = found.forgotten_through
    return log_state
