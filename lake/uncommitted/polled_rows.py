"""Follow the uncommitted rows in an object store (see `uncommitted_rows.py`) with as few requests as possible.

Guarantees: a reader never loses a row that it saw before. If a file may have been replaced because its rows were
committed, the transaction log is read before the new files are shown.
"""

import threading
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from edgewater.system.clock import Clock
from lake.stores import paths
from lake.stores.polling import PollSchedule
from lake.stores.storage import Storage
from lake.transaction_log.coordinator import Coordinator

if TYPE_CHECKING:
    from lake.uncommitted.uncommitted_rows import UncommittedBatch, UncommittedRowStore


class PolledRows:
    """The uncommitted rows as one handle last saw them. It is thread-safe."""

    def __init__(self, storage: Storage, coordinator: Coordinator, clock: Clock) -> None:
        self._storage = storage
        self._coordinator = coordinator
        self._schedule = PollSchedule(storage.location(paths.HELD), clock)
        self._lock = threading.Lock()
        self._batches: list[UncommittedBatch] = []

    def announce(self) -> None:
        """Tell the readers on this machine that this handle has written uncommitted rows."""
        self._schedule.signal(to_self=True)

    def poll(self, get_store: Callable[[], UncommittedRowStore], *, at_once: bool = False) -> list[UncommittedBatch]:
        """Return the latest known batch of each worker. With `at_once`, do not wait for the next poll."""
        schedule = self._schedule
        with self._lock:
            is_expected = at_once or schedule.is_signalled()
            if not (is_expected or schedule.is_poll_due()):
                return self._batches
            with schedule.check():
                names = self._storage.list(paths.HELD)
                batches = get_store().read(names) if names else []
                if _list_origins(batches) != _list_origins(self._batches):
                    self._coordinator.read_state(lambda _: None)
            if not is_expected:
                has_changed = {batch.name for batch in batches} != {batch.name for batch in self._batches}
                (schedule.speed_up if has_changed else schedule.slow_down)()
            self._batches = batches
            return batches


def _list_origins(batches: Iterable[UncommittedBatch]) -> set[tuple[str, str, int, int]]:
    """Return each worker's positions, with the transactions from which they continue."""
    return {
        (batch.name.partition("-")[0], link.job, link.partition, link.origin_transaction)
        for batch in batches
        for link in batch.links
    }
