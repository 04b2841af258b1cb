"""Write many records with keys and ids to any topics, and wait for the result of each.

Guarantees: a partition's records are written in order. A record that has failed may still be in the topic.

Limits: kafka-python fails all later records of an idempotent producer once the server has refused one.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from edgewater import limits

from .kafka_python import kafka_errors
from .kafka_python_internals import extend_open_batch, force_close, set_linger

_BATCH_BYTES = 512 * limits.KIB
_FILLING_LINGER_S = 1.0
_ID_HEADER = "id"


class Records(NamedTuple):
    """Records as columns. `places` has each one's topic and partition, and a tombstone's value is None.

    An id becomes the header `id`.
    """

    places: Sequence[tuple[str, int]]
    keys: Sequence[bytes | None]
    values: Sequence[bytes | None]
    ids: Sequence[str]


def build_producer_configs(timeout_s: float) -> dict[str, Any]:
    """Return the options of a KafkaProducer for writes that wait for `timeout_s`."""
    # The producer's own timeout comes later. When it expires, a batch that is too large fails without being split.
    return {"batch_size": _BATCH_BYTES, "delivery_timeout_ms": round(3000 * timeout_s), "metrics_enabled": False}


def close_producer(producer: Any) -> None:
    """Close a producer without waiting for its queued records."""
    try:
        producer.close(timeout=0)
    except kafka_errors.KafkaError, OSError:
        force_close(producer)


class BulkWrite:
    """One write of `records`. The producer must know their topics, and must be closed if `run()` sets `error`.

    `refused_bytes` has the size of the smallest record that each topic has refused, and is updated. A record of that
    size is not sent, because each refusal costs a new producer.

    Attributes:
        is_written: For each record, whether all replicas have it.
        too_large: The numbers of the records that exceed the size limit of the producer or of their topic.
        error: The first failure that the producer has reported, or a timeout.
        failed_topic: The topic of that failure, unless it is a timeout.
    """

    def __init__(self, producer: Any, records: Records, refused_bytes: dict[str, int]) -> None:
        self._refused_bytes = refused_bytes
        self._producer = producer
        self._records = records
        self._changed = threading.Condition()
        self._unanswered = len(records.values)
        self.is_written = [False] * len(records.values)
        self.too_large: list[int] = []
        self.error: Exception | None = None
        self.failed_topic = ""

    def run(self, timeout_s: float) -> None:
        """Write the records, and wait until each has a result."""
        numbers_by_place = defaultdict[tuple[str, int], list[int]](list)
        for number, place in enumerate(self._records.places):
            numbers_by_place[place].append(number)

        set_linger(self._producer, _FILLING_LINGER_S)
        for place, numbers in numbers_by_place.items():
            self._queue(place, self._leave_out_too_large(place[0], numbers))
        set_linger(self._producer, 0.0)

        with self._changed:
            if not self._changed.wait_for(lambda: not self._unanswered, timeout_s):
                self.error = self.error or kafka_errors.KafkaTimeoutError()

    def _leave_out_too_large(self, topic: str, numbers: list[int]) -> list[int]:
        if topic not in self._refused_bytes:
            return numbers

        fitting = []
        for number in numbers:
            if self._measure(number) < self._refused_bytes[topic]:
                fitting.append(number)
            else:
                self._refuse(number)
        return fitting

    def _measure(self, number: int) -> int:
        _, keys, values, ids = self._records
        header_bytes = len(_ID_HEADER) + len(ids[number].encode())
        return len(keys[number] or b"") + len(values[number] or b"") + header_bytes

    def _refuse(self, number: int) -> None:
        with self._changed:
            self.too_large.append(number)
            self._unanswered -= 1

    def _queue(self, place: tuple[str, int], numbers: list[int]) -> None:
        _, keys, values, ids = self._records
        pairs = [(keys[number], values[number]) for number in numbers]
        # Headers for all partitions at once would live long enough to cause full garbage collections.
        headers = [((_ID_HEADER, ids[number].encode()),) for number in numbers]
        report = partial(self._report, numbers)
        timestamp_ms = round(time.time() * 1000)
        topic, partition = place

        start = 0
        while True:
            start = extend_open_batch(self._producer, place, pairs, start, report, _keep_error, timestamp_ms, headers)
            if start == len(pairs):
                return

            key, value = pairs[start]
            try:
                future = self._producer.send(topic, value, key, list(headers[start]), partition, timestamp_ms)
            except kafka_errors.MessageSizeTooLargeError:
                self._refuse(numbers[start])
            else:
                future.add_both(partial(self._report_first, numbers[start]))
            start += 1

    def _report_first(self, number: int, result: object) -> None:
        self._report([number], 0, 1, -1, -1, result if isinstance(result, Exception) else None)

    def _report(
        self, numbers: list[int], start: int, end: int, _offset: int, _time_ms: int, error: Exception | None
    ) -> None:
        with self._changed:
            if error is None:
                for number in numbers[start:end]:
                    self.is_written[number] = True
            elif self.error is None:
                # Only the first error is certainly about its own record, because the producer repeats it for the rest.
                self.error = error
                self.failed_topic = self._records.places[numbers[start]][0]
                if isinstance(error, kafka_errors.MessageSizeTooLargeError):
                    self.too_large.append(numbers[start])
                    self._refused_bytes[self.failed_topic] = self._measure(numbers[start])

            self._unanswered -= end - start
            if not self._unanswered:
                self._changed.notify()


def _keep_error(error: Exception, _action: str) -> Exception:
    return error
