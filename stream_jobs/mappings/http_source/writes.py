"""Admit or refuse write requests, and recognize their retries. A write is a request with all its identical retries.

A client that gets no success sends its request again, but the rows of the first attempt may still reach the log. So a
write is remembered until a client has been told its result, and an identical request joins it, as a redelivered MQTT
message does in `pubacks.py`.

Guarantees: at least once. Rows are written twice only if the process exits before the answer, if the answer is lost on
its way, or if a retry differs from the first attempt or comes after that was forgotten.

Limits: bodies take at most `bytes_max` from their first byte until their rows are durable. Durable writes are
remembered for REMEMBERED_S, and at most REMEMBERED_MAX of them.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from edgewater.system.clock import Clock
from stream_jobs.mappings.pubacks import PendingMessage

from .refusals import RefusedRequestError

__all__ = ["Write", "WriteQueue"]

REMEMBERED_S = 3600.0
REMEMBERED_MAX = 10_000
_WRITE_BYTES = 2000
"""The approximate memory that a write takes in addition to its body."""


@dataclass(slots=True, eq=False)
class Write:
    """The content of a request and, once it is `durable`, its result."""

    mapping: str
    topic: str
    precision: str
    body: bytes
    digest: bytes
    bytes: int
    received_us: int
    durable: asyncio.Future[None]
    durable_at_s: float = 0.0
    pending: PendingMessage = field(default_factory=lambda: PendingMessage(0, 0))
    rejected: int = 0
    """The number of lines, or of whole messages, that cannot be read."""
    reasons: list[str] = field(default_factory=list)
    """The reasons for the first of them."""
    has_times_of_receipt: bool = False


class WriteQueue:
    """The writes of one process. The main loop uses `admitted` and `note_progress()`, and the HTTP thread the rest."""

    def __init__(
        self, bytes_max: int, stall_s: float, clock: Clock, is_log_ready: Callable[[], bool], wake: Callable[[], None]
    ) -> None:
        """New writes are refused once the pending ones have not advanced for `stall_s`. `wake` wakes the main loop."""
        self.admitted: deque[Write] = deque()
        """The writes that the main loop has yet to decode."""
        self.is_closed = False
        self.bytes = 0
        self._bytes_max = bytes_max
        self._stall_s = stall_s
        self._clock = clock
        self._is_log_ready = is_log_ready
        self._wake = wake
        self._pending: dict[bytes, Write] = {}
        self._unanswered: OrderedDict[bytes, Write] = OrderedDict()
        self._progress_at_s = 0.0

    def note_progress(self) -> None:
        self._progress_at_s = self._clock.monotonic_s()

    def check_log(self) -> None:
        """Raise RefusedRequestError if rows cannot become durable now."""
        if not self._is_log_ready():
            raise RefusedRequestError(503, "the message log cannot be reached; send the request again")
        if self._pending and self._clock.monotonic_s() - self._progress_at_s > self._stall_s:
            raise RefusedRequestError(503, "the message log does not answer; send the request again")

    def reserve(self, size: int) -> None:
        """Count a part of a body. Raise RefusedRequestError if it is too much; `release()` it in either case."""
        self.bytes += size
        if self.bytes > self._bytes_max:
            raise RefusedRequestError(503, "more data arrives than can be written; send the request again")

    def release(self, size: int) -> None:
        self.bytes -= size

    def admit(self, mapping: str, topic: str, precision: str, body: bytes) -> tuple[Write, bool]:
        """Return the request's write, and whether the request is a retry. Raise RefusedRequestError to refuse it."""
        content_hash = hashlib.sha256(repr((mapping, topic, precision)).encode())
        content_hash.update(body)
        digest = content_hash.digest()
        self._forget_old_writes()
        if (write := self._pending.get(digest) or self._unanswered.get(digest)) is not None:
            return write, True
        if self.is_closed:
            raise RefusedRequestError(503, "the service is stopping; send the request again")
        self.check_log()
        if not self._pending:
            self.note_progress()
        durable = asyncio.get_running_loop().create_future()
        write = Write(mapping, topic, precision, body, digest, len(body) + _WRITE_BYTES, self._clock.time_us(), durable)
        self.bytes += write.bytes
        self._pending[digest] = write
        self.admitted.append(write)
        self._wake()
        return write, False

    def finish(self, writes: Sequence[Write]) -> None:
        """Record that the rows and dead letters of these writes are durable."""
        for write in writes:
            self.bytes -= write.bytes
            write.body = b""
            write.durable_at_s = self._clock.monotonic_s()
            self._unanswered[write.digest] = self._pending.pop(write.digest)
            write.durable.set_result(None)

    def mark_answered(self, write: Write) -> None:
        """Record that a client gets the write's result, after which an identical request is a new write."""
        # Some clients retry after a partial write too. But rows without a time of their own are new in every request.
        is_retry_likely = write.rejected and not write.has_times_of_receipt
        if not is_retry_likely and self._unanswered.get(write.digest) is write:
            del self._unanswered[write.digest]

    def _forget_old_writes(self) -> None:
        cutoff_s = self._clock.monotonic_s() - REMEMBERED_S
        while self._unanswered:
            oldest = next(iter(self._unanswered.values()))
            if len(self._unanswered) <= REMEMBERED_MAX and oldest.durable_at_s > cutoff_s:
                return
            del self._unanswered[oldest.digest]
