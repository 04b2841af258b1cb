"""Append records directly to the batch that kafka-python has open for their partition.

Its `send()` looks up the topic and partition, checks types and creates a future for every record. That was a third of
the bridge's cost for a message with one reading. Each record still gets its own offset, so readers of the log see no
difference.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from .kafka_python import translate_error

__all__ = ["AppendCallback", "append_to_open_batch"]

AppendCallback = Callable[[int, int, Exception | None], None]
"""Receives (offset or -1, append time in ms or -1, None) on success, and (-1, -1, error) on failure.

It is called in the producer's thread, so it must return quickly and must not raise.
"""


class _RecordCallback:
    """Stands in for kafka-python's per-record future in a batch."""

    __slots__ = ("_done", "_index", "_place")

    def __init__(self, topic_partition: tuple[str, int], done: AppendCallback) -> None:
        self._place = topic_partition
        self._done = done
        self._index = 0

    def rebind(self, produce_future: Any, index: int) -> None:
        """Attach to record `index` of a batch. kafka-python also calls this when it splits an oversized batch."""
        self._index = index
        produce_future.add_callback(self._on_result)

    def _on_result(self, result: tuple[int, int | None, Callable[[int], Exception] | None]) -> None:
        first_offset, append_time_ms, get_error = result
        if get_error is not None:
            self._done(-1, -1, translate_error(get_error(self._index), "appending to {}/{}".format(*self._place)))
        else:
            self._done(first_offset + self._index if first_offset >= 0 else -1, append_time_ms or -1, None)


def append_to_open_batch(
    producer: Any, topic_partition: tuple[str, int], key: bytes | None, value: bytes | bytearray, done: AppendCallback
) -> bool:
    """Add the record to an open batch and return True. If that returns False, call `send()`, which starts a batch."""
    accumulator = producer._accumulator  # noqa: SLF001 - there is no public way
    batches = accumulator._batches.get(topic_partition)  # noqa: SLF001 - as above
    if not batches:
        return False
    # A batch is closed under this lock before it is sent or failed, and a closed batch accepts no records.
    with accumulator._tp_lock(topic_partition):  # noqa: SLF001 - as above
        batch = batches[-1] if batches else None
        if batch is None or (record := batch.records.append(0, key, value)) is None:
            return False
        callback = _RecordCallback(topic_partition, done)
        batch._record_futures.append(callback)  # noqa: SLF001 - as above
        callback.rebind(batch.produce_future, record.offset)
    return True
