"""Invariants of every state: no committed transaction is lost, repeated, partial or early, and no other is visible.

Every row has a unique name. A table's contents are the rows in its live files, and its expected contents follow from
the commits up to the published transaction. The checks therefore need not repeat the transaction log's logic: no row
may appear twice, and every referenced file must exist.
"""

import functools
import json
from collections import Counter
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NoReturn

from lake.stores import paths as layout
from lake.transaction_log.log_state import LakeParameters, LogState
from lake.transaction_log.records import Decision, Publication, Record, decode_record

from .delta_table import added_by, state_of

if TYPE_CHECKING:
    from .world import World


class ViolationError(BaseException):
    """Something that must always hold does not; nothing in the product may catch this."""


def violation(text: str) -> NoReturn:
    """Stop: `text` says what is wrong."""
    raise ViolationError(text)


@dataclass(frozen=True)
class Reference:
    """A log applied from its beginning by somebody who misses nothing: the state and the decisions that count."""

    state: LogState
    counted: tuple[Record, ...]
    last: Record | None
    last_counts: bool


@functools.lru_cache(100_000)
def _decoded(content: bytes, number: int) -> Record:
    return decode_record(content, number)


_references: dict[tuple[tuple[bytes, ...], LakeParameters], Reference] = {}


def reference(history: tuple[bytes, ...], parameters: LakeParameters) -> Reference:
    """What a log says."""
    key = (history, parameters)
    if key not in _references:
        if len(_references) > 200_000:
            _references.clear()
        log_state = LogState(parameters)
        counted, record, reason = [], None, None
        for number, content in enumerate(history, start=1):
            record = _decoded(content, number)
            reason = log_state.apply(record)
            if reason is None and isinstance(record.body, Decision):
                counted.append(record)
        _references[key] = Reference(log_state, tuple(counted), record, reason is None)
    return _references[key]


def digest(log_state: LogState) -> tuple[object, ...]:
    """What two that folded the same records must agree in."""
    lease = log_state.lease.number if log_state.lease else 0
    chains = tuple((chain, state.transaction) for chain, state in log_state.chains.items())
    return (
        tuple(log_state.decided.items()),
        tuple(log_state.aborted),
        tuple(log_state.pending),
        log_state.published_through,
        lease,
        chains,
    )


def forget_references() -> None:
    """The rules are about to change."""
    _references.clear()


def rows_of(world: World, table: str, paths: tuple[str, ...]) -> Counter[str]:
    """The rows in files of a table."""
    rows: Counter[str] = Counter()
    for path in paths:
        content = world.objects.get(f"{table}/{path}")
        if content is None:
            violation(f"{table}/{path} belongs to a table, and it is deleted")
        rows.update(_row_names(content))
    return rows


@functools.cache
def _row_names(content: bytes) -> tuple[str, ...]:
    return tuple(json.loads(content))


def expected(world: World, counted: tuple[Record, ...], table: str, through: int) -> Counter[str]:
    """The rows that a table has when exactly the decisions up to `through` are in it."""
    rows: Counter[str] = Counter()
    for record in counted:
        assert isinstance(record.body, Decision)
        change = record.body.changes.get(table.rpartition("/")[2])
        if record.number <= through and change is not None and change.data_change:
            for file in change.adds:
                rows.update(_row_names(world.written[f"{table}/{file.path}"]))
    return rows


def shows(world: World, table: str, version: int, through: int, counted: tuple[Record, ...], what: str) -> None:
    """Hold a table at a version against the decisions up to `through`."""
    if version >= world.versions.get(table, 0):
        violation(f"{what} has {table} at version {version}, which does not exist")
    found = rows_of(world, table, state_of(world.commits(table, version + 1)).files)
    twice = [row for row, count in found.items() if count > 1]
    if twice:
        violation(f"{what} shows {twice} twice in {table}")
    wanted = expected(world, counted, table, through)
    if wanted - found:
        violation(f"{what} through {through} lacks {sorted(wanted - found)} in {table}: lost or torn")
    if found - wanted:
        violation(
            f"{what} through {through} shows {sorted(found - wanted)} in {table}: undecided, aborted or of a later one"
        )


def recorded(world: World) -> None:
    """A record was added to the log."""
    known = reference(world.history, world.parameters)
    record = known.last
    assert record is not None
    if not known.last_counts:
        return
    if isinstance(record.body, Decision):
        for name in record.body.changes:
            twice = [
                row
                for row, count in expected(world, known.counted, layout.table_folder(name), record.number).items()
                if count > 1
            ]
            if twice:
                violation(f"transaction {record.number} counts, and brings {twice} into {name} a second time")
    if isinstance(record.body, Publication):
        before = reference(world.history[:-1], world.parameters).state.published
        what = f"publication {record.number}"
        if before is not None:
            if before.through >= record.body.through:
                violation(f"{what} goes back from {before.through} to {record.body.through}")
            older = [name for name, version in before.versions.items() if record.body.versions.get(name, -1) < version]
            if older:
                violation(f"{what} has an older version of {older} than the snapshot before")
        for name, version in record.body.versions.items():
            shows(world, layout.table_folder(name), version, record.body.through, known.counted, what)


def committed(world: World, table: str, content: bytes) -> None:
    """A version was added to a table."""
    known = reference(world.history, world.parameters)
    state = state_of(world.commits(table, world.versions[table]))
    decided = {record.body.staging for record in known.counted if isinstance(record.body, Decision)}
    *earlier, _ = world.commits(table, world.versions[table])
    for path in added_by(content):
        if any(path in added_by(before) for before in earlier):
            violation(f"{table} gets {path} a second time: its transaction is applied twice")
        staging = layout.parse_staging_id(f"{table}/{path}")
        if staging not in decided:
            aborted = staging in known.state.aborted
            violation(f"{table} gets {path}, whose transaction is {'aborted' if aborted else 'not decided'}")
    twice = [row for row, count in rows_of(world, table, state.files).items() if count > 1]
    if twice:
        violation(f"{table} has {twice} twice: a transaction was applied twice, or two with the same rows")


def deleted(world: World, path: str) -> None:
    """A data file was deleted."""
    log_state = reference(world.history, world.parameters).state
    staging = layout.parse_staging_id(path)
    assert staging is not None
    table, _, name = path.rpartition("/")
    state = log_state.tables.get(table.rpartition("/")[2])
    if state is not None and name in state.files:
        violation(f"{path} is deleted, and transaction {state.files[name]}, which counts, has it")
    base = layout.staging_base(staging)
    assert base is not None
    if staging not in log_state.aborted and log_state.number - base < log_state.parameters.staging_expires_after:
        violation(f"{path} is deleted, and the log has no abort of it")


def learned(world: World, name: str, event: tuple[Any, ...]) -> None:
    """A process has been told something."""
    kind, *arguments = event
    known = reference(world.history, world.parameters)
    if kind == "folded":
        number, found = arguments
        if number > len(world.history):
            violation(f"{name} has folded {number} records, and the log has {len(world.history)}")
        if found != digest(reference(world.history[:number], world.parameters).state):
            violation(f"{name} has folded something else than the log's records up to {number}")
    elif kind == "acknowledged":
        staging, number = arguments
        world.acknowledged |= {(staging, number)}
        _is_decided(known, staging, number)
    elif kind == "fenced":
        (staging,) = arguments
        world.fenced |= {staging}
        if any(isinstance(record.body, Decision) and record.body.staging == staging for record in known.counted):
            violation(f"{name} is told that {staging} does not count, and it does")
    elif kind == "snapshot":
        through, versions = arguments
        newest = dict(world.seen)
        if newest.get(name, 0) > through:
            violation(f"{name} saw transaction {newest[name]}, and now it sees {through}")
        newest[name] = through
        world.seen = frozenset(newest.items())
        for table, version in versions:
            shows(world, layout.table_folder(table), version, through, known.counted, f"what {name} reads")
    elif kind == "recovered":
        (through,) = arguments
        last = known.counted[-1].number if known.counted else 0
        if through != last:
            violation(f"transaction {last} is decided, and what is published ends with {through}")
    else:
        raise AssertionError(kind)


def _is_decided(known: Reference, staging: str, number: int) -> None:
    for record in known.counted:
        if record.number == number and isinstance(record.body, Decision) and record.body.staging == staging:
            return
    violation(f"transaction {number} was acknowledged, and the log does not have it")


def power_lost(world: World) -> None:
    """Everything stopped, and some names are gone: the log is what is left without a gap."""
    present = layout.parse_record_numbers(list(world._list("", layout.TRANSACTIONS)))
    checkpoints = layout.parse_record_numbers(list(world._list("", layout.CHECKPOINTS)))
    last = checkpoints[-1] if checkpoints else 0
    while last + 1 in present:
        last += 1
    if last > len(world.history):
        violation(f"a checkpoint says {last} records, and there were {len(world.history)}")
    if present and present[-1] > last:
        violation(f"record {present[-1]} survives a power loss, and {last + 1} does not: the numbers have a gap")
    world.history = world.history[:last]
    known = reference(world.history, world.parameters)
    for staging, number in world.acknowledged:
        _is_decided(known, staging, number)
    world.seen = frozenset()
