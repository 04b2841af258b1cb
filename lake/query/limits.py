"""The conditions under which a query runs: its resources, its time zone, and a way to cancel it."""

import threading
import time
from dataclasses import dataclass
from enum import StrEnum

from edgewater.errors import RejectError
from edgewater.system.processes.machine_memory import read_memory_bytes

MEMORY_BYTES_MIN = 64_000_000


class QuerySize(StrEnum):
    """How an attempt at a query runs on a small machine (see `memory_budget.py`)."""

    UNKNOWN = "unknown"
    """The limits are a caller's, or the machine is large."""
    SMALL = "small"
    """It waits for no other query, and has no temporary files."""
    LARGE = "large"
    """It takes turns with other large queries, and its DuckDB instance is closed afterwards."""


@dataclass(frozen=True, slots=True)
class QueryLimits:
    """The resources that a query may use. None means no time limit, 80 % of the machine's memory, and one thread per
    CPU. Error messages name `timeout_option` and `memory_option` as the way to raise a limit. Queries share
    one time limit if `started_s` says when it began, on the monotonic clock. Setting the event `cancel` stops the
    query. `timezone` is a name that `check_timezone()` has returned. `is_confined` runs the query in a query
    process (see `confined/`), and must be set for SQL that arrives over the network.
    """

    timeout_s: float | None = None
    memory_bytes: int | None = None
    threads: int | None = None
    timeout_option: str = ""
    memory_option: str = ""
    started_s: float | None = None
    cancel: threading.Event | None = None
    timezone: str = "UTC"
    is_confined: bool = False
    size: QuerySize = QuerySize.UNKNOWN

    def __post_init__(self) -> None:
        if self.timeout_s is not None and not self.timeout_s > 0:
            raise RejectError(f"a query's time limit of {self.timeout_s} s is not above 0; give more, or none")
        if self.memory_bytes is not None and self.memory_bytes < MEMORY_BYTES_MIN:
            raise RejectError(
                f"a query's memory of {self.memory_bytes} bytes is below {MEMORY_BYTES_MIN}, "
                "with which no query runs; give more, or none"
            )

    @property
    def remaining_s(self) -> float | None:
        """The time that a query which starts now may take."""
        if self.timeout_s is None or self.started_s is None:
            return self.timeout_s
        return max(0.0, self.started_s + self.timeout_s - time.monotonic())

    @property
    def result_bytes(self) -> int:
        """The maximum size of a result in memory: as much again as `memory_bytes`, or else half of the machine's
        memory.
        """
        return self.memory_bytes or read_memory_bytes() // 2
