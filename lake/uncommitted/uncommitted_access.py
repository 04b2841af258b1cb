"""How one handle exposes its uncommitted rows and reads those of all workers (see `uncommitted_rows.py`)."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import pyarrow as pa

from edgewater.errors import FencedError
from edgewater.protocol.streams import MINUTES, READINGS
from edgewater.system.clock import Clock
from lake.stores import paths
from lake.stores.storage import Storage
from lake.stores.wake_ups import wake_readers
from lake.transaction_log.coordinator import Coordinator
from lake.transaction_log.log_state import LogState, get_columns_by_table
from lake.transaction_log.records import Column
from lake.uncommitted.polled_rows import PolledRows

if TYPE_CHECKING:
    from lake.tables.staging import PositionUpdate
    from lake.uncommitted.uncommitted_rows import UncommittedBatch, UncommittedRowStore


class UncommittedAccess:
    """Reads and writes the uncommitted rows of a lake. With `polls`, an object store is not listed for every read."""

    def __init__(
        self,
        storage: Storage,
        coordinator: Coordinator,
        clock: Clock,
        holder: str,
        *,
        polls: bool,
        guard: Callable[[LogState], str] | None = None,
    ) -> None:
        self._guard = guard
        self._storage = storage
        self._coordinator = coordinator
        self._clock = clock
        self._holder = holder
        self._store: UncommittedRowStore | None = None
        self._remote_rows = None if storage.options() is None else PolledRows(storage, coordinator, clock)
        self._polled_rows = self._remote_rows if polls else None

    @property
    def is_polled(self) -> bool:
        """Whether `read()` may show other machines' rows late."""
        return self._polled_rows is not None

    def poll_now(self) -> None:
        """Make the next `read()` show the rows that have been exposed so far."""
        if self._polled_rows is not None:
            self._polled_rows.poll(self.get_store, at_once=True)

    def read(self) -> list[UncommittedBatch]:
        if self._polled_rows is not None:
            return self._polled_rows.poll(self.get_store)
        names = self._storage.list(paths.HELD)
        return self.get_store().read(names) if names else []

    def expose(
        self,
        appends: Mapping[str, pa.Table],
        links: Sequence[PositionUpdate],
        guard: Callable[[LogState], str] | None = None,
    ) -> bool:
        """See `Commits.expose_uncommitted()`."""
        from lake.tables.staging import is_new_schema, validate_rows
        from lake.uncommitted.uncommitted_rows import UNCOMMITTED_BYTES_MAX

        def read_state(log_state: LogState) -> tuple[dict[str, tuple[Column, ...]], set[str], list[int], int]:
            chains = [log_state.chains.get((link.job, link.partition)) for link in links]
            tables = set(log_state.published.versions) if log_state.published else set[str]()
            numbers = [chain.transaction if chain else 0 for chain in chains]
            return get_columns_by_table(log_state), tables, numbers, log_state.published_through

        guard = guard or self._guard
        if guard is not None and (objection := self._coordinator.read_state(guard)):
            raise FencedError(objection)

        schemas, tables, numbers, published = self._coordinator.poll_state(read_state)
        if numbers != [link.origin_transaction for link in links]:
            raise FencedError("another process has advanced these partitions; reload their consumer positions")
        # Rows that continue from an unpublished transaction would hide the rows that were exposed before it.
        if max(numbers, default=0) > published or not appends.keys() <= tables:
            return False
        if any(is_new_schema(name, rows, schemas) for name, rows in appends.items()):
            return False
        conformed = {name: validate_rows(name, rows, schemas) for name, rows in appends.items()}
        size = sum(rows.nbytes for rows in conformed.values()) + sum(len(link.state) for link in links)
        if size > UNCOMMITTED_BYTES_MAX:
            return False
        self.get_store().write(conformed, links, self._clock.time_us())
        if self._remote_rows is not None:
            self._remote_rows.announce()
        wake_readers(self._storage, [*appends, MINUTES] if READINGS in appends else [*appends])
        return True

    def get_store(self) -> UncommittedRowStore:
        if self._store is None:
            from lake.uncommitted.uncommitted_rows import UncommittedRowStore

            self._store = UncommittedRowStore(self._storage, self._holder)
        return self._store
