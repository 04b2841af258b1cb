"""Records packed into the batch that kafka-python has open for their partition.

Its own `send` looks up topic and partition, checks types and makes a future for each record: a third of what a message
of one reading cost the bridge. Each record keeps an offset of its own, so nobody who reads the log sees a difference.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from .kafka_python import named

__all__ = ["Done", "pack"]

Done = Callable[[int, int, Exception | None], None]
"""What happened to an append: (offset or -1, append time in ms or -1, None), or (-1, -1, error). Called in the
producer's own thread; must return at once and raise nothing."""


class _Packed:
    """Stands among the futures of a batch's records."""

    __slots__ = ("_done", "_index", "_place")

    def __init__(self, place: tuple[str, int], done: Done) -> None:
        self._place = place
        self._done = done
        self._index = 0

    def rebind(self, produced: Any, index: int) -> None:
        """It is the record `index` of a batch; kafka-python calls this too, when it splits one that was too large."""
        self._index = index
        produced.add_callback(self._answered)

    def _answered(self, answer: tuple[int, int | None, Callable[[int], Exception] | None]) -> None:
        first_offset, append_time_ms, error_of = answer
        if error_of is not None:
            self._done(-1, -1, named(error_of(self._index), "appending to {}/{}".format(*self._place)))
        else:
            self._done(first_offset + self._index if first_offset >= 0 else -1, append_time_ms or -1, None)


def pack(producer: Any, place: tuple[str, int], key: bytes | None, value: bytes | bytearray, done: Done) -> bool:
    """Whether the record went into an open batch of (topic, partition); if not, `send` begins one."""
    accumulator = producer._accumulator  # noqa: SLF001 - there is no public way
    batches = accumulator._batches.get(place)  # noqa: SLF001 - as above
    if not batches:
        return False
    # Whoever sends or fails a batch closes it under this lock, and a closed one takes no record.
    with accumulator._tp_lock(place):  # noqa: SLF001 - as above
        batch = batches[-1] if batches else None
        if batch is None or (record := batch.records.append(0, key, value)) is None:
            return False
        packed = _Packed(place, done)
        batch._record_futures.append(packed)  # noqa: SLF001 - as above
        packed.rebind(batch.produce_future, record.offset)
    return True
