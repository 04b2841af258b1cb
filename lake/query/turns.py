"""Let the large queries of a process run one after another, in the order of their arrival.

Limits: processes do not wait for each other. A query that has waited for `WAIT_MAX_S` runs beside the one whose turn it
is, because the reader of that one's rows may be waiting for it.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

from lake.query.errors import QueryCancelledError

WAIT_MAX_S = 300.0
_CANCEL_POLL_S = 0.05


class TurnQueue:
    """The threads that have or want a turn. A thread that has the turn gets further ones at once."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Forget all threads, as the child of a fork must."""
        self._condition = threading.Condition()
        self._threads: deque[threading.Thread] = deque()

    def __len__(self) -> int:
        return len(self._threads)

    @contextmanager
    def take_turn(self, cancel: threading.Event | None) -> Iterator[None]:
        """Wait for the turn, and hold it in the context. Raise QueryCancelledError if `cancel` is set before."""
        thread = threading.current_thread()
        condition, threads = self._condition, self._threads
        with condition:
            # A further query of the same thread keeps the turn, even if the first one ends before it.
            threads.insert(threads.index(thread) if thread in threads else len(threads), thread)

        try:
            deadline_s = time.monotonic() + WAIT_MAX_S
            with condition:
                while threads[0] is not thread and time.monotonic() < deadline_s:
                    if cancel is not None and cancel.is_set():
                        raise QueryCancelledError("the query was cancelled")
                    condition.wait(_CANCEL_POLL_S)
            yield
        finally:
            with condition:
                threads.remove(thread)
                condition.notify_all()


large_queries = TurnQueue()
if hasattr(os, "register_at_fork"):  # Windows cannot fork.
    os.register_at_fork(after_in_child=large_queries.reset)
