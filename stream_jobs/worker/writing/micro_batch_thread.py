"""Run the worker's blocking calls in one thread, in order, and report that thread's heartbeat."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from edgewater.status.health import process_health

from .micro_batch_commit import AbandonedError


class MicroBatchThread:
    """The thread that runs micro-batches and talks to the lake. Call its methods in the event loop's thread."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, "micro-batch")
        self._pending_actions = 0
        self._is_closed = False

    @property
    def is_busy(self) -> bool:
        return self._pending_actions > 0

    async def run[T](self, action: Callable[[], T]) -> T:
        """Return the result of `action`. Raise AbandonedError after `close()`."""
        if self._is_closed:
            raise AbandonedError("the worker has ended")
        # The caller may be cancelled, but the action continues. There is only one thread, so the next action waits for
        # it.
        future = asyncio.get_running_loop().run_in_executor(self._executor, action)
        self._pending_actions += 1
        future.add_done_callback(self._on_action_done)
        return await asyncio.shield(future)

    def _on_action_done(self, _future: object) -> None:
        self._pending_actions -= 1
        self.beat()

    def beat(self) -> None:
        process_health.beat("micro-batch thread")

    def close(self) -> None:
        """Accept no further action, and do not wait for the current one."""
        self._is_closed = True
        self._executor.shutdown(wait=False)
