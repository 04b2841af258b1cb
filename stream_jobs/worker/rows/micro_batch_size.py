"""Limit the micro-batches of a user's job to what its steps can process in a few seconds.

Each stream has its own limit in rows. One in bytes would grow while the log has only records that cost the job nothing.

The micro-batches of any job are also limited in messages, for a while after one was too large for a transaction.

Limits: a record is never split, so a micro-batch takes at least as long as the steps need for one batch of a device.
"""

import itertools
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from edgewater.errors import DecodeError
from edgewater.protocol.wire import Kind, parse_message_header
from stream_jobs.jobs.job import Job
from stream_jobs.jobs.work_size import WorkSize


@dataclass(slots=True)
class StreamWork:
    """The input of one stream in a micro-batch, and the time that the functions of its steps took."""

    batches: int = 0
    rows: int = 0
    seconds: float = 0.0


class MicroBatchSize:
    """The limits of one job. The built-in job has none in rows, because it runs no user code."""

    def __init__(self, job: Job) -> None:
        self._sizes = {} if job.is_default else {step.stream: WorkSize() for step in job.steps}
        self._messages_max: int | None = None

    def halve(self, message_count: int) -> None:
        """Take fewer messages, because a micro-batch of `message_count` was too large."""
        self._messages_max = max(1, message_count // 2)

    def on_committed(self, message_count: int) -> None:
        """Double the limit in messages, or lift it if the micro-batch did not reach it."""
        if self._messages_max is not None:
            self._messages_max = 2 * message_count if message_count >= self._messages_max else None

    def record(self, work_by_stream: Mapping[str, StreamWork]) -> None:
        for stream, work in work_by_stream.items():
            if stream in self._sizes:
                self._sizes[stream].record(work.rows, work.seconds, is_indivisible=work.batches == 1)

    def start_micro_batch(self) -> Callable[[bytes], bool] | None:
        """Return a function that counts a message and returns whether it still fits, or None if there is no limit."""
        messages_max = self._messages_max
        if not self._sizes and messages_max is None:
            return None
        taken_rows: Counter[str] = Counter()
        numbers = itertools.count(1)

        def admit(message: bytes) -> bool:
            if messages_max is not None and next(numbers) > messages_max:
                return False
            try:
                header = parse_message_header(message)
            except DecodeError:
                return True  # No step gets it, and the built-in job reports it.
            size = self._sizes.get(header.stream)
            if size is None or header.kind is not Kind.BATCH:
                return True

            earlier_rows = taken_rows[header.stream]
            taken_rows[header.stream] += header.rows
            return not earlier_rows or earlier_rows + header.rows <= size.rows

        return admit
