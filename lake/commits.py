"""What Edgewater itself does with a lake: transactions in two phases, where its jobs stand, maintenance.

    commits = open_commits("data/lake", create=True)
    prepared = commits.prepare({"readings": rows}, [Link(job="readings", partition=0, ...)])
    number = commits.commit(prepared)      # from here on it counts
    commits.publish()                      # from here on readers see it

What only writers need is imported where it is used: `edgewater query` opens a lake too.

People's programs have `lake.Lake`. Opening publishes nothing by itself; the next `publish` of anyone does. It reads one
checkpoint and the records since."""

from __future__ import annotations

import os
import shlex
import socket
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Self

import msgspec
import pyarrow as pa

from edgewater.errors import FencedError, RejectError, RetryError, StopError
from edgewater.protocol.state_deltas import joined
from edgewater.system.clock import Clock, SystemClock
from lake.snapshot import FilesAt, Snapshot, TableAt
from lake.stores import paths
from lake.stores.object_store_url import StoreAddress, is_url
from lake.stores.storage import DirectoryStorage, Storage
from lake.tables.schema import columns_with, fitted, wider_types
from lake.time_travel import parsed_at, pinned
from lake.transaction_log.background_publisher import NEAR, REMOTE
from lake.transaction_log.coordinator import PENDING_MAX, AbortedError, Coordinator
from lake.transaction_log.log import TransactionLog
from lake.transaction_log.log_state import ChainState, LogState, Parameters
from lake.transaction_log.progress import Progress, progress_of
from lake.transaction_log.records import VERSION, Column, Record, State, seal, unseal

if TYPE_CHECKING:
    from lake.backup import Pinned
    from lake.doctor.log_checks import Examination
    from lake.maintenance.scheduler import Maintenance
    from lake.tables.delta import DeltaLog
    from lake.tables.staging import Link, Prepared, Removal
    from lake.uncommitted_rows import Held, HeldRows

__all__ = ["ChainHead", "Commits", "open_commits", "storage_of"]

_IDENTITY_FORMAT = "edgewater-lake"
_REFUSALS_KEPT = 64
_FOLDER = "lake"
"""Where a directory of `edgewater up` has its lake."""


class _Identity(msgspec.Struct, frozen=True):
    format: str
    version: int
    lake_id: str
    created_us: int
    staging_expires_after: int
    snapshots_kept_s: int


@dataclass(frozen=True, slots=True)
class ChainHead:
    """Where a (job, partition) stands: its last transaction (0: none yet), and what the last link left (see `Link`).
    `state` has what changed since a whole one was kept behind that (`edgewater.protocol.state_deltas`)."""

    transaction: int
    offset: int
    topic_id: str
    last_record_crc: int | None
    state: bytes


def open_commits(path: str | os.PathLike[str], create: bool = False, *, clock: Clock | None = None) -> Commits:
    """As `lake.open`."""
    clock = clock or SystemClock()
    place = os.fspath(path)
    storage = storage_of(place if is_url(place) else _found(Path(path)))
    if create:
        _create(storage, clock)
    content = storage.read(paths.IDENTITY)
    if content is None:
        raise StopError(
            f"there is no lake in {place} (no {paths.IDENTITY}); `edgewater worker run --lake {place}` makes one"
            if is_url(place)
            else f"there is no lake in {place} ({_missing(Path(path))}); "
            f"`edgewater up --dir {shlex.quote(place)}` starts one there, --dir names another place"
        )
    identity = unseal(content, _IDENTITY_FORMAT, _Identity, paths.IDENTITY)
    parameters = Parameters(identity.staging_expires_after, identity.snapshots_kept_s)
    return Commits(storage, identity.lake_id, parameters, clock)


def storage_of(place: str | Path) -> Storage:
    """What reads and writes there: a folder or, for a URL, a bucket. StopError as `_object_storage`."""
    return _object_storage(place) if isinstance(place, str) and is_url(place) else DirectoryStorage(place)


def _object_storage(url: str) -> Storage:
    """StopError: the URL, a variable or an installed package is not what it must be."""
    address = StoreAddress.of(url, os.environ)
    try:
        from lake.stores.object_store import ObjectStorage
    except ModuleNotFoundError as error:
        raise StopError(f"a lake at {address} needs {error.name}; install it: pip install 'edgewater[s3]'") from None
    return ObjectStorage(address)


def _found(path: Path) -> Path:
    """`path`, or its folder `lake` when that is the lake."""
    below = path / _FOLDER
    return below if not (path / paths.IDENTITY).exists() and (below / paths.IDENTITY).exists() else path


def _missing(path: Path) -> str:
    if not path.exists():
        return "it does not exist"
    if not path.is_dir():
        return "it is no directory"
    return f"it has neither {paths.IDENTITY} nor {_FOLDER}/{paths.IDENTITY}"


def _create(storage: Storage, clock: Clock) -> None:
    if storage.read(paths.IDENTITY) is not None:
        return
    storage.make_folders()
    parameters = Parameters()
    identity = _Identity(
        _IDENTITY_FORMAT,
        VERSION,
        paths.new_id(),
        clock.time_us(),
        parameters.staging_expires_after,
        parameters.snapshots_kept_s,
    )
    storage.create(paths.IDENTITY, seal(identity), "lake.create")


class Commits:
    """A lake under Edgewater's own hands; make it with `open_commits`. Thread-safe."""

    def __init__(self, storage: Storage, lake_id: str, parameters: Parameters, clock: Clock) -> None:
        self.lake_id = lake_id
        self.location = storage.location("")
        self._storage = storage
        holder = paths.new_id()
        log = TransactionLog(storage, parameters, clock, f"{socket.gethostname()} {os.getpid()} {holder[:8]}")

        def table(name: str) -> DeltaLog:
            from lake.tables.delta import DeltaLog  # what only reads a lake has no need of deltalake

            return DeltaLog(storage, paths.table_folder(name), lake_id, parameters.snapshots_kept_s)

        self._clock = clock
        self._newest_files: dict[str, FilesAt] = {}
        self._widening_refused: dict[tuple[str, int | None, tuple[tuple[str, str], ...]], str] = {}
        self._coordinator = Coordinator(log, table, clock, holder, NEAR if storage.options() is None else REMOTE)
        self._holder = holder
        self._held_rows: HeldRows | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Give back the leader lease, if this handle holds it. The handle stays usable."""
        self._coordinator.release()

    def chain(self, job: str, partition: int) -> ChainHead:
        """Where (`job`, `partition`) stands, decided transactions included that no reader sees yet."""
        from lake.tables.staging import read_blob

        while True:
            head = self._coordinator.view(lambda log_state: log_state.chains.get((job, partition)))
            if head is None:
                return ChainHead(0, 0, "", None, b"")
            try:
                state = joined([read_blob(self._storage, blob) for blob in (head.state.base, *head.state.deltas)])
            except StopError:
                # The chain may have moved on meanwhile, and the old state been deleted.
                if self._coordinator.view(lambda log_state: log_state.chains.get((job, partition))) == head:
                    raise
                continue
            return ChainHead(head.transaction, head.offset, head.topic_id, head.last_record_crc, state)

    def chains(self) -> dict[tuple[str, int], ChainState]:
        """(job, partition) -> where it stands, with decided transactions that no reader sees yet."""
        return self._coordinator.view(lambda log_state: dict(log_state.chains))

    def pinned(self) -> Pinned:
        """Capture the lake's current state, so that it can be copied.

        Call `commit_pending_rows()` of `user_transactions/commit.py` first, so that the copy includes the rows that
        workers have not committed yet.
        """
        from lake.backup import Pinned

        self.close()  # or the copy would have us for its leader
        return Pinned.of(self._storage, self._coordinator)

    def progress(self) -> Progress:
        """How far the lake is."""
        return self._coordinator.view(progress_of)

    def check(self, table: str, rows: pa.Table) -> pa.Table:
        """`rows` as `table` takes them (columns in its order, absent ones null, wider types where it can have them).
        RejectError naming what does not fit.
        """
        from lake.tables.staging import checked

        known = self._coordinator.view(_columns_by_table)
        wider = wider_types(known.get(table, ()), rows.schema, table)
        fit = checked(table, rows, known)
        if wider:
            self._check_widening(table, wider)
        return fit

    def _check_widening(self, table: str, wider: Mapping[str, str]) -> None:
        """See `changes.schema_evolution`. What is refused is asked again for each batch, so the answer is kept until
        the table changes."""
        from lake.user_transactions.schema_evolution import check_widening

        snapshot = self.snapshot(held=False)
        asked = table, snapshot.versions.get(table), tuple(wider.items())
        if asked not in self._widening_refused:
            try:
                check_widening(snapshot, table, wider)
            except RejectError as error:
                if len(self._widening_refused) >= _REFUSALS_KEPT:
                    self._widening_refused.clear()
                self._widening_refused[asked] = str(error)
            else:
                return
        raise RejectError(self._widening_refused[asked])

    def prepare(
        self,
        appends: Mapping[str, pa.Table],
        links: Sequence[Link] = (),
        *,
        removals: Mapping[str, Removal] | None = None,
    ) -> Prepared:
        """Stage `appends` (table name -> rows), `links`, and what stays of the files of `removals`, durably and unseen;
        a table without rows is created too.

        Where rows have a wider type than their table, its files are written anew.

        RejectError: rows that do not fit. RetryError: storage, or too many decisions wait to be applied.
        """
        from lake.tables.staging import Removal, stage

        def ready(log_state: LogState) -> tuple[str, dict[str, tuple[Column, ...]], dict[tuple[str, int], State]]:
            if len(log_state.pending) >= PENDING_MAX:
                raise RetryError(
                    f"{len(log_state.pending)} decided transactions wait to be applied, the most is {PENDING_MAX}; "
                    "is a process applying them?"
                )
            changed = [(link.job, link.partition) for link in links if link.is_change]
            states = {key: log_state.chains[key].state for key in changed}
            return paths.new_staging(log_state.number), _columns_by_table(log_state), states

        staging, known, states = self._coordinator.view(ready)
        removed = dict(removals or {})
        wider = _wider(known, appends)
        if not wider:
            return stage(self._storage, staging, known, appends, links, removed, states)
        from lake.user_transactions.schema_evolution import check_widening
        from lake.user_transactions.table_migration import Widened, live_tables

        self.publish()
        snapshot = self.snapshot(held=False)
        for table, types in wider.items():
            check_widening(snapshot, table, types, _paths(removed.get(table)))
            if table in removed:
                columns = columns_with(known[table], appends[table].schema, table)
                removed[table] = Removal(removed[table].files, _fitted(removed[table].rest, columns, table))
        staged = stage(self._storage, staging, known, appends, links, removed, states)
        narrow = {table: known[table] for table in wider}
        prepared = Widened(
            self._storage,
            staged,
            narrow,
            lambda: self._coordinator.view(lambda log_state: live_tables(log_state, wider)),
        )
        try:
            prepared.catch_up()
        except BaseException:
            # Nobody but this call knows the id, and it will never be decided.
            self._delete(prepared)
            raise
        return prepared

    def commit(self, prepared: Prepared) -> int:
        """Commit what was prepared; the transaction's number. Committing again gives the same number.

        FencedError: it does not count, since another process moved on (the message says what to do), and what was
        staged is deleted. RetryError: not known yet; call it again with the same argument. RejectError: as `prepare`,
        since the table has got other rows."""
        while True:
            try:
                return self._coordinator.commit(prepared.decision)
            except AbortedError as error:
                try:
                    if error.reason in ("files", "schema") and prepared.catch_up():
                        continue
                except RejectError:
                    self._discard(prepared)
                    raise
                self._discard(prepared)
                raise

    def _discard(self, prepared: Prepared) -> None:
        """Delete what was staged for a decision that was refused; when the log cannot say now that it stays so,
        maintenance does it later."""
        if prepared.paths():
            with suppress(RetryError, StopError):
                self.abort(prepared)

    def _delete(self, prepared: Prepared) -> None:
        for path in prepared.paths():
            self._storage.delete(path)

    def publish(self) -> int:
        """Bring all decided transactions into the tables and publish the snapshot; the last published transaction.

        Does nothing while another live process holds the leader lease. RetryError: not now, call it again.
        """
        return self._coordinator.apply()

    def write(self, appends: Mapping[str, pa.Table], links: Sequence[Link] = ()) -> int:
        """`prepare`, `commit` and `publish`; the transaction's number."""
        number = self.commit(self.prepare(appends, links))
        self.publish()
        return number

    def abort(self, prepared: Prepared) -> int | None:
        """Give up what was prepared, and delete it, once the log says that it is never decided; its number, and nothing
        is deleted, when it is decided. RetryError: not known; call it again. StopError: the log has forgotten."""
        staging = prepared.decision.staging
        if self._coordinator.give_up(staging):
            self._delete(prepared)
            return None
        number = self._coordinator.view(lambda log_state: log_state.decided.get(staging))
        if number is None:
            raise StopError(f"what was staged as {staging} is too old for the log to say whether it counts")
        return number

    def hold(self, appends: Mapping[str, pa.Table], links: Sequence[Link]) -> bool:
        """Let readers see `appends`, which a transaction with `links` will have later, with all that was held by this
        handle before (see `held_rows`). False: not these; commit them now.

        FencedError: as `commit`. RetryError: storage."""
        from lake.tables.staging import checked, is_new_schema
        from lake.uncommitted_rows import HELD_BYTES_MAX

        def moment(log_state: LogState) -> tuple[dict[str, tuple[Column, ...]], set[str], list[int], int]:
            chains = [log_state.chains.get((link.job, link.partition)) for link in links]
            tables = set(log_state.published.versions) if log_state.published else set[str]()
            numbers = [chain.transaction if chain else 0 for chain in chains]
            return _columns_by_table(log_state), tables, numbers, log_state.published_through

        known, tables, numbers, published = self._coordinator.view(moment)
        if numbers != [link.origin_transaction for link in links]:
            raise FencedError("another process has moved on these partitions; load their chains again")
        # What goes on from a transaction that is not published would hide what was held before that.
        if max(numbers, default=0) > published or not appends.keys() <= tables:
            return False
        if any(is_new_schema(name, rows, known) for name, rows in appends.items()):
            return False
        fitting = {name: checked(name, rows, known) for name, rows in appends.items()}
        size = sum(rows.nbytes for rows in fitting.values()) + sum(len(link.state) for link in links)
        if size > HELD_BYTES_MAX:
            return False
        self._held().write(fitting, links, self._clock.time_us())
        return True

    def settle(self, chains: Collection[tuple[str, int]] | None = None) -> int:
        """Commit what anybody holds, or only what moves on one of the (job, partition) in `chains`; the last
        transaction that this made, 0 for none. RetryError."""
        names = self._storage.list(paths.HELD)
        if not names:
            return 0
        number = 0
        held_rows = self._held()
        for held in held_rows.read(names):
            if chains is not None and held.chains.isdisjoint(chains):
                continue
            # Refused: somebody has gone on, or changed the table. The rows are in the log.
            with suppress(FencedError, RejectError):
                if self._coordinator.view(lambda log_state: held_rows.is_next(held, log_state)):  # noqa: B023
                    number = self.commit(self.prepare(held.tables, held.links))
        self._coordinator.view(lambda log_state: held_rows.forget(log_state, self._clock.time_us()))
        return number

    def _held(self) -> HeldRows:
        if self._held_rows is None:
            from lake.uncommitted_rows import HeldRows

            self._held_rows = HeldRows(self._storage, self._holder)
        return self._held_rows

    def snapshot(self, at: int | str | datetime | None = None, *, held: bool = True) -> Snapshot:
        """The last published snapshot, and with `held` the rows that workers hold for their next transactions; with a
        number, the first that holds that transaction; with a time (a datetime, text in ISO 8601, or like "10 minutes
        ago"), the last that was published by then.

        RejectError: it is older than what is kept, or not there yet. RetryError: `at` is not published yet.
        """
        now_us = self._clock.time_us()
        wanted = parsed_at(at, now_us) if isinstance(at, str) else at
        # Before the log: what is held takes the place of what was published then.
        names = self._storage.list(paths.HELD) if held and at is None else []
        others = self._held().read(names) if names else []

        def found(log_state: LogState) -> tuple[int, dict[str, TableAt], list[Held]]:
            return *pinned(log_state, wanted, now_us), self._held().counting(others, log_state) if others else []

        transaction, tables, counting = self._coordinator.view(found)
        return Snapshot(self._storage, transaction, tables, self._newest_files, counting)

    def maintenance(self, retention_s: Mapping[str, int] | None = None) -> Maintenance:
        """What merges and deletes this lake's files, a step at a time, for one thread. Rows of the tables named in
        `retention_s` are taken out when they are older than so many seconds."""
        from lake.maintenance.scheduler import Maintenance, Policy

        return Maintenance(self._storage, self._coordinator, self._clock, Policy(retention_s=retention_s or {}))

    def examine(self, *, mend: bool = False, deep: bool = False, patience_s: float | None = None) -> Examination:
        """What is wrong with the lake; see `lake.doctor`. Transactions that wait to be visible get `patience_s`."""
        from lake.doctor import log_checks

        patience_s = log_checks.PATIENCE_S if patience_s is None else patience_s
        return log_checks.examine(
            self._storage, self._coordinator, self._clock, deep=deep, mend=mend, patience_s=patience_s
        )

    def records(self) -> list[tuple[Record, str | None]]:
        """The records still in the log with the reason of those that do not count, oldest first."""
        return self._coordinator.records()


def _wider(known: Mapping[str, tuple[Column, ...]], appends: Mapping[str, pa.Table]) -> dict[str, dict[str, str]]:
    """Table -> column -> type, of those columns of which `appends` has a wider one."""
    found = {table: wider_types(known.get(table, ()), rows.schema, table) for table, rows in appends.items()}
    return {table: types for table, types in found.items() if types}


def _columns_by_table(log_state: LogState) -> dict[str, tuple[Column, ...]]:
    return {name: table.schema for name, table in log_state.tables.items()}


def _paths(removal: Removal | None) -> set[str]:
    return {file.path for file in removal.files} if removal is not None else set()


def _fitted(parts: Iterable[pa.Table], columns: tuple[Column, ...], table: str) -> Iterator[pa.Table]:
    for rows in parts:
        yield fitted(rows, columns, table)
