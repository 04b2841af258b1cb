"""Poll the shard tables in another thread, as often as the writer's state calls for.

Limits: only one poll runs at a time.
"""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from edgewater.system.clock import Clock

from .shard_placement import PlacementPoll, PlacementWatcher, ShardPlacement, WatcherLogClient

TABLE_POLL_INTERVAL_S = 1.0
APPENDING_POLL_INTERVAL_S = 10.0
"""The poll interval while appends succeed. Their offsets reveal a move, and their failure an outage."""
APPENDING_GAP_S = 2.5
"""Appends count as continuing for this long after the last one. It spans the beat of a quiet site."""
MOVING_POLL_INTERVAL_S = 0.1
"""The poll interval while entries are waiting for a shard to reach its new partition."""

type Submit = Callable[..., Future[Any]]
"""Runs a function in another thread, one call at a time, like `Executor.submit`."""


class TablePoller:
    """Calls `wake` when a poll has finished. Without `submit`, it has a thread of its own."""

    def __init__(self, clock: Clock, wake: Callable[[], None], submit: Submit | None) -> None:
        self._clock = clock
        self._wake = wake
        self._pool = ThreadPoolExecutor(1, "tables")  # It starts its thread at the first call.
        self._submit: Submit = submit or self._pool.submit

        self._watcher: PlacementWatcher | None = None
        self._poll: Future[PlacementPoll] | None = None
        self._tables_end = 0
        self._polled_at_s = 0.0
        self._appended_at_s = float("-inf")

    def connect(self, client: WatcherLogClient, tables_end: int) -> None:
        """Take over the client, and watch for tables from the offset `tables_end` on."""
        self._watcher = PlacementWatcher(client)
        self._tables_end = tables_end

    def note_append(self) -> None:
        """Record an append whose offset has shown that no shard has left its partition."""
        self._appended_at_s = self._clock.monotonic_s()

    def is_due(self, *, has_unverified_appends: bool, awaits_shards: bool) -> bool:
        if self._watcher is None or self._poll is not None:
            return False

        now_s = self._clock.monotonic_s()
        if has_unverified_appends:
            interval_s = 0.0
        elif awaits_shards:
            interval_s = MOVING_POLL_INTERVAL_S
        elif now_s - self._appended_at_s < APPENDING_GAP_S:
            interval_s = APPENDING_POLL_INTERVAL_S
        else:
            interval_s = TABLE_POLL_INTERVAL_S
        return now_s - self._polled_at_s >= interval_s

    def start(self, awaited: dict[int, ShardPlacement]) -> None:
        assert self._watcher is not None
        self._polled_at_s = self._clock.monotonic_s()
        self._poll = self._submit(self._watcher.poll, self._tables_end, awaited)
        self._poll.add_done_callback(lambda _: self._wake())

    def take_result(self) -> PlacementPoll | None:
        """Return the result of a poll that has finished, if there is one. Raise RetryError if it has failed."""
        if self._poll is None or not self._poll.done():
            return None

        poll, self._poll = self._poll, None
        result = poll.result()
        self._tables_end = result.tables_end
        return result

    def disconnect(self) -> None:
        self._poll = None
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            # Close it after any poll in progress, because the client is not thread-safe.
            self._submit(watcher.close)

    def close(self) -> None:
        self.disconnect()
        self._pool.shutdown()
