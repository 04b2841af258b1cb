"""Let the steps of a process share what they read. Steps with the same input and key ask for the same new rows.

Guarantees: a read that fails is not kept, and a slow read delays only the threads that want the same rows.

Limits: a lake's results take at most `BYTES_MAX`, and `drop_old()` removes those older than `AGE_MAX_S`.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from threading import Lock
from weakref import WeakKeyDictionary

import pyarrow as pa

from edgewater.limits import MIB
from edgewater.system.clock import Clock
from lake.commits import Commits

AGE_MAX_S = 5.0
BYTES_MAX = 16 * MIB


@dataclass(slots=True)
class _Read:
    used_s: float
    rows: pa.Table | None = None
    size_bytes: int = 0
    lock: Lock = field(default_factory=Lock)


class SharedReads:
    """The recent results of queries on one lake. It is thread-safe, because each job has a thread."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._reads: dict[Hashable, _Read] = {}
        self._lock = Lock()

    def read(self, identity: Hashable, run: Callable[[], pa.Table]) -> pa.Table:
        """Return the result of `run()`, or that of an earlier call. `identity` must have all that it depends on."""
        with self._lock:
            read = self._reads.pop(identity, None) or _Read(0.0)
            read.used_s = self._clock.monotonic_s()
            self._reads[identity] = read

        with read.lock:
            if read.rows is None:
                read.rows = run()
                read.size_bytes = read.rows.get_total_buffer_size()
                self.drop_old()
            return read.rows

    def drop_old(self) -> None:
        """Keep the most recently used results that fit the limits."""
        oldest_s = self._clock.monotonic_s() - AGE_MAX_S
        room_bytes = BYTES_MAX
        with self._lock:
            for identity, read in [*reversed(self._reads.items())]:
                if read.used_s < oldest_s or read.size_bytes > room_bytes:
                    del self._reads[identity]
                else:
                    room_bytes -= read.size_bytes


_by_lake: WeakKeyDictionary[Commits, SharedReads] = WeakKeyDictionary()


def get_shared_reads(lake: Commits) -> SharedReads:
    """Return the reads of all engines that use this handle."""
    return _by_lake.setdefault(lake, SharedReads(lake.clock))
