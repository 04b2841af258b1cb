"""Admit or refuse write requests, and hand them from the HTTP thread to the main loop and back.

Limits: bodies take at most `bytes_max` from their first byte until their rows are durable. Beyond that, each mapping
may still use RESERVED_BYTES, so that one sender's flood does not lock out the others.
"""

import asyncio
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus

from edgewater.limits import MIB
from edgewater.system.clock import Clock
from stream_jobs.ingest.mappings.definition.rules import Mapping
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage

from .refusals import RefusedRequestError

RESERVED_BYTES = MIB
_WRITE_BYTES = 2000
"""The approximate memory that a write takes in addition to its body."""


@dataclass(slots=True)
class Answer:
    """The status with which a client was last given the result of a request or its identical retries, or 0."""

    status: int = 0


@dataclass(slots=True, eq=False)
class Write:
    """The content of a request and, once it is `durable`, its result."""

    mapping: str
    topic: str
    precision: str
    body: bytes
    query: bytes
    """The values of the query string as a JSON object, or nothing."""
    received_us: int
    durable: asyncio.Future[None]
    version: Mapping | None = None
    """The version of the mapping that has admitted the request."""
    is_from_telegraf: bool = False
    digest: int = field(init=False)
    size: int = field(init=False)
    pending: PendingMessage = field(default_factory=PendingMessage)
    rejected: int = 0
    """The number of lines, or of whole messages, that cannot be read."""
    reasons: list[str] = field(default_factory=list)
    """The reasons for the first of them."""
    keys: array[int] = field(default_factory=lambda: array("q"))
    """The digest and the hashes of the lines, by which `retries.py` remembers it."""
    is_retry: bool = False
    is_duplicate: bool = False
    """Whether an identical attempt has all of its rows and dead letters, so that it stores nothing."""
    repeats_rejection: bool = False
    """Whether it is a duplicate of an attempt that was rejected, at least in part."""
    awaited: set[Write] = field(default_factory=set)
    """The earlier attempts that have rows of this write, and were not durable when those were skipped."""
    is_durable: bool = False
    """Whether the main loop has seen that the log has everything, including what was skipped."""
    answer: Answer = field(default_factory=Answer)

    def __post_init__(self) -> None:
        self.digest = hash((self.body, self.query))
        self.size = len(self.body) + len(self.query) + _WRITE_BYTES

    @property
    def has_succeeded(self) -> bool:
        return self.answer.status == HTTPStatus.NO_CONTENT


class WriteQueue:
    """The writes of one process.

    The main loop takes from `admitted` and `succeeded`, and calls `note_progress()`. The HTTP thread does the rest.
    """

    def __init__(
        self,
        mappings: Iterable[str],
        bytes_max: int,
        stall_s: float,
        clock: Clock,
        is_log_ready: Callable[[], bool],
        wake: Callable[[], None],
    ) -> None:
        """The log counts as stalled once pending writes have not advanced for `stall_s`. `wake` wakes the main loop."""
        self.admitted: dict[str, deque[Write]] = {mapping: deque() for mapping in mappings}
        """For each mapping, the writes that the main loop has yet to decode."""
        self.succeeded: deque[Write] = deque()
        """The writes whose clients were told of a success, and will therefore not retry."""
        self.is_closed = False
        self._bytes = dict.fromkeys(self.admitted, 0)
        self._bytes_max = bytes_max
        self._stall_s = stall_s
        self._clock = clock
        self._is_log_ready = is_log_ready
        self._wake = wake
        self._is_wake_scheduled = False
        self._pending_count = 0
        self._progress_at_s = 0.0

    def add_mapping(self, mapping: str) -> None:
        """Prepare for a mapping's requests. The main loop calls this before a token can select the mapping."""
        self._bytes.setdefault(mapping, 0)
        self.admitted.setdefault(mapping, deque())

    @property
    def buffered_bytes(self) -> int:
        return sum(self._bytes.values())

    @property
    def has_admitted(self) -> bool:
        return any(self.admitted.values())

    def note_progress(self) -> None:
        self._progress_at_s = self._clock.monotonic_s()

    def check_log(self) -> None:
        """Raise RefusedRequestError if rows cannot become durable now."""
        if not self._is_log_ready():
            raise RefusedRequestError(503, "the message log cannot be reached; send the request again")
        if self._pending_count and self._clock.monotonic_s() - self._progress_at_s > self._stall_s:
            raise RefusedRequestError(503, "the message log does not answer; send the request again")

    def reserve(self, mapping: str, size: int) -> None:
        """Count a part of a body. Raise RefusedRequestError if it is too much; `release()` it in either case."""
        self._bytes[mapping] += size
        if self._bytes[mapping] > RESERVED_BYTES and self.buffered_bytes > self._bytes_max:
            raise RefusedRequestError(503, "more data arrives than can be written; send the request again")

    def release(self, mapping: str, size: int) -> None:
        self._bytes[mapping] -= size

    def admit(
        self,
        mapping: str,
        topic: str,
        precision: str,
        body: bytes,
        query: bytes = b"",
        version: Mapping | None = None,
        *,
        is_from_telegraf: bool = False,
    ) -> Write:
        """Queue a request for the main loop. Raise RefusedRequestError if the service is stopping."""
        if self.is_closed:
            raise RefusedRequestError(503, "the service is stopping; send the request again")
        if not self._pending_count:
            self.note_progress()

        loop = asyncio.get_running_loop()
        received_us = self._clock.time_us()
        write = Write(
            mapping, topic, precision, body, query, received_us, loop.create_future(), version, is_from_telegraf
        )
        self._bytes[mapping] += write.size
        self._pending_count += 1
        self.admitted[mapping].append(write)
        if not self._is_wake_scheduled:
            # The requests that arrived together are admitted first, so that they share a turn and a flush.
            self._is_wake_scheduled = True
            loop.call_soon(self._wake_main_loop)
        return write

    def _wake_main_loop(self) -> None:
        self._is_wake_scheduled = False
        self._wake()

    def finish(self, writes: Sequence[Write]) -> None:
        """Record that the rows and dead letters of these writes are durable."""
        for write in writes:
            self.release(write.mapping, write.size)
            self._pending_count -= 1
            write.body = write.query = b""
            write.durable.set_result(None)

    def mark_answered(self, write: Write, status: int) -> None:
        """Record that the client gets the write's result."""
        write.answer.status = status
        if write.has_succeeded:
            self.succeeded.append(write)
