"""The model's processes. Each is a function that calls the lake's code as the real callers do.

`writer` acts like a worker with one partition (`stream_jobs.worker`). `user` calls `Lake.commit` without a commit
chain. `applier` follows `Lake.apply`, and `reader` follows `Lake.snapshot` and `Snapshot.files`. `cleaner` and
`compactor` follow sections 6 and 7 of docs/internals/transaction-log.md.
"""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from typing import Self
from unittest.mock import patch

from deltalake.exceptions import DeltaError

from edgewater.errors import EdgewaterError, FencedError, RetryError
from edgewater.system.clock import ManualClock
from lake.snapshots.time_travel import resolve_snapshot
from lake.stores import paths
from lake.tables.delta import DeltaLog
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.file_liveness import FileClassifier
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import LakeParameters, LeaseState, LogState
from lake.transaction_log.records import (
    Column,
    Decision,
    File,
    JobState,
    RemovedFile,
    StoredPositionUpdate,
    TableChange,
)

from . import checks
from .delta_table import SimulatedDeltaTable
from .operations import Channel, PausedError
from .storage import Location, SimulatedStorage

AT_US = 1_790_000_000_000_000
COLUMNS = (Column("row", "string"),)
MORE_COLUMNS = (*COLUMNS, Column("unit", "string"))
TABLES = ("a", "b")
_TRIES = 4
_LAKE = "1" * 32


class _Running(threading.local):
    """The process that runs in this thread, which new ids are for."""

    channel: Channel


_running = _Running()


class Process:
    """A handle on the simulated lake, put together as `lake.commits.Commits` puts it together."""

    def __init__(self, channel: Channel, parameters: LakeParameters) -> None:
        self.channel = channel
        self.storage = SimulatedStorage(channel)
        clock = ManualClock(AT_US)
        self.log = TransactionLog(self.storage, parameters, clock, channel.name)

        def table(name: str) -> DeltaLog:
            return DeltaLog(self.storage, paths.table_folder(name), _LAKE, parameters.snapshots_kept_s)

        self.coordinator = Coordinator(self.log, table, clock, channel.name)
        self.coordinator._lease_monitor = _Watch(channel)  # type: ignore[assignment]  # when is the world's choice

    def has_folded(self) -> None:
        """Let the checks compare this process's state with the log."""
        self.channel.emit("folded", self.log.state.number, checks.digest(self.log.state))


Program = Callable[[Process], None]


class _Watch:
    """When the lease may be taken: at any time, since `lake.transaction_log.lease` promises only that it is safe."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def is_free(self, state: LeaseState | None) -> bool:
        """Whether the lease may be taken now."""
        if state is None or state.lease.duration_ms == 0:
            return True
        taken: bool = self._channel.ask(("free",))
        return taken


class _InTurn:
    """An executor without threads; every second process works from the last table to the first."""

    def __init__(self, workers: int, prefix: str) -> None:
        self._backwards = _running.channel.name.endswith("2")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        pass

    def map(self, function: Callable[[str], int], names: list[str]) -> list[int]:
        """The results in the order of `names`."""
        done = {name: function(name) for name in (reversed(names) if self._backwards else names)}
        return [done[name] for name in names]


def _new_id() -> str:
    return _running.channel.new_id()


@contextmanager
def patched(records_between: int) -> Iterator[None]:
    """The product's code with simulated tables, repeatable ids, and checkpoints after every few records."""
    with ExitStack() as stack:
        for name, value in {
            "lake.tables.delta_handle.DeltaTable": SimulatedDeltaTable,
            "lake.stores.paths.new_id": _new_id,
            "lake.transaction_log.coordinator.ThreadPoolExecutor": _InTurn,
            "lake.transaction_log.coordinator.Renewal": nullcontext,  # by real time; test_lake_transactions.py has them
            "lake.transaction_log.coordinator.get_process_namespace": str,
            "lake.transaction_log.coordinator.get_process_identity": str,
            "lake.transaction_log.checkpoint.RECORDS_BETWEEN_MIN": records_between,
        }.items():
            stack.enter_context(patch(name, value))
        yield


def run(program: Program, channel: Channel, parameters: LakeParameters) -> None:
    """Run a program to its end, or until it is paused. An error that it does not expect is a violation."""
    _running.channel = channel
    try:
        program(Process(channel, parameters))
    except PausedError:
        return
    except (EdgewaterError, DeltaError, AssertionError, KeyError) as error:
        checks.violation(f"{channel.name} stops with {type(error).__name__}: {error}")


def _staged(
    process: Process,
    base: int,
    rows: list[str],
    links: tuple[StoredPositionUpdate, ...],
    tables: tuple[str, ...],
    columns: tuple[Column, ...] = COLUMNS,
) -> Decision:
    """What `lake.tables.staging.stage` does: a data file for each table, durable before it is decided."""
    staging = paths.new_staging(base)
    changes = {}
    for index, table in enumerate(tables):
        path = paths.data_path(table, staging, index)
        process.storage.write(path, json.dumps(rows).encode())
        changes[table] = TableChange(columns, (File(path.rpartition("/")[2], 1, {}),))
    return Decision(staging, changes, links)


def _decide(process: Process, decision: Decision) -> int | None:
    """Decide, and again while the answer is not known; None when it is fenced, or still not known."""
    for _ in range(_TRIES):
        try:
            number = process.coordinator.commit(decision)
        except RetryError:
            continue
        except FencedError:
            process.channel.emit("fenced", decision.staging)
            process.has_folded()
            return None
        process.channel.emit("acknowledged", decision.staging, number)
        process.has_folded()
        return number
    return None


def _apply(process: Process) -> None:
    try:
        process.coordinator.apply()
    except RetryError:
        return
    process.has_folded()


def writer(partition: int, rounds: int = 1, apply: bool = False, tables: tuple[str, ...] = TABLES) -> Program:
    """A worker: it reads its partition's offset, writes the row of that offset, and when fenced begins again there."""

    def head(log_state: LogState) -> tuple[int, int, int]:
        chain = log_state.chains.get(("job", partition))
        return (log_state.number, chain.transaction, chain.offset) if chain else (log_state.number, 0, 0)

    def run(process: Process) -> None:
        for _ in range(rounds):
            base, origin, offset = process.coordinator.read_state(head)
            link = StoredPositionUpdate("job", partition, origin, offset + 1, "", JobState())
            decision = _staged(process, base, [f"{partition}:{offset}"], (link,), tables)
            _decide(process, decision)
            if apply:
                _apply(process)

    return run


def user(row: str, tries: int = 2, tables: tuple[str, ...] = TABLES, columns: tuple[Column, ...] = COLUMNS) -> Program:
    """Somebody without a chain who wants a row in the lake once: told that it does not count, it stages it anew.

    Killed and started again it wants another row, since without a chain it cannot know what became of the first.
    """

    def run(process: Process) -> None:
        for _ in range(tries):
            base = process.coordinator.read_state(lambda log_state: log_state.number)
            decision = _staged(process, base, [f"{row} of {process.channel.name}"], (), tables, columns)
            for _ in range(_TRIES):
                try:
                    number = process.coordinator.commit(decision)
                except RetryError:
                    continue
                except FencedError:
                    process.channel.emit("fenced", decision.staging)
                    break
                process.channel.emit("acknowledged", decision.staging, number)
                process.has_folded()
                return
            else:
                return

    return run


def compactor(table: str = "a", times: int = 1) -> Program:
    """It puts the rows of all live files of a table into one file, and takes the others out."""

    def live(log_state: LogState) -> tuple[int, list[str]]:
        state = log_state.tables.get(table)
        return log_state.number, list(state.files) if state else []

    def run(process: Process) -> None:
        for _ in range(times):
            base, names = process.coordinator.read_state(live)
            rows = _rows(process, table, names)
            if not rows:
                continue
            decision = _staged(process, base, sorted(rows), (), (table,))
            (added,) = decision.changes[table].adds
            change = TableChange(
                adds=(added,), removes=tuple(RemovedFile(name, 1) for name in names), data_change=False
            )
            _decide(process, Decision(decision.staging, {table: change}))

    return run


def _rows(process: Process, table: str, names: list[str]) -> list[str]:
    """The rows in files of a table; none when one was compacted by another since, and deleted."""
    rows: list[str] = []
    for name in names:
        content = process.storage.read(f"{paths.table_folder(table)}/{name}")
        if content is None:
            return []
        rows += json.loads(content)
    return rows


def applier(times: int = 1, release: bool = False) -> Program:
    """It applies what is decided, when it may."""

    def run(process: Process) -> None:
        for _ in range(times):
            _apply(process)
        if release:
            with suppress(RetryError):
                process.coordinator.release()

    return run


def half_applier(process: Process) -> None:
    """It commits to all tables, and gets no further."""
    group = process.coordinator._group()
    assert group is not None
    process.coordinator._apply_tables(group)


def cleaner(times: int = 1, tables: tuple[str, ...] = TABLES) -> Program:
    """It deletes the data files of transactions that are not decided, each given up first."""

    def run(process: Process) -> None:
        for _ in range(times):
            for table in tables:
                for name in process.storage.list(paths.table_folder(table)):
                    _clean(process, f"{paths.table_folder(table)}/{name}")

    return run


def _clean(process: Process, path: str) -> None:
    staging = paths.parse_staging_id(path)
    if staging is None:
        return
    try:
        if process.coordinator.read_state(
            lambda log_state: FileClassifier(log_state).is_orphan(path)
        ) or process.coordinator.give_up(staging):
            process.storage.delete(path)
    except RetryError:
        return
    process.has_folded()


def busy(row: str, rounds: int = 1) -> Program:
    """It decides one transaction after the other, and after each writes a checkpoint and cleans the log behind it."""

    def run(process: Process) -> None:
        for number in range(rounds):
            user(f"{row}{number}", tries=1, tables=("a",))(process)
            process.log.checkpoint_if_due()

    return run


def reader(times: int = 1) -> Program:
    """It pins the last snapshot and reads every table of it."""

    def run(process: Process) -> None:
        for _ in range(times):
            try:
                through, tables = process.coordinator.read_state(lambda log_state: resolve_snapshot(log_state, None, 0))
            except RetryError:
                continue
            process.has_folded()
            for name, at in tables.items():
                SimulatedDeltaTable(Location.of(paths.table_folder(name), process.channel), at.version)
            process.channel.emit("snapshot", through, tuple((name, at.version) for name, at in tables.items()))

    return run


def recovery(process: Process) -> None:
    """Everybody is gone, and somebody comes: what is decided is rolled forward, and read."""
    for _ in range(_TRIES):
        process.coordinator.apply()
        if not process.log.state.pending:
            break
    process.has_folded()
    process.channel.emit("recovered", process.log.state.published_through)
    reader()(process)


def restart(process: Process) -> None:
    """As `recovery`, and then the lake is used again: what was left behind must not be in the way."""
    recovery(process)
    user("after the restart", tries=1)(process)
    recovery(process)
