"""Consumer group members that poll continuously, as real applications do.

A kafka-python consumer takes part in a rebalance only while it is polled. One that stops polling after its assignment
blocks the next rebalance.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from kafka import KafkaConsumer

from stream_jobs.kafka.client.kafka_python_internals import continue_join
from tests.support.wait import DEADLINE_S, until


class GroupConsumer(KafkaConsumer):
    """A consumer with the product's workaround for a join that kafka-python never finishes; see `continue_join`."""

    def poll(self, *args, **kwargs):
        records = super().poll(*args, **kwargs)
        continue_join(self)
        return records


@contextmanager
def poll_in_background(consumer: KafkaConsumer) -> Iterator[KafkaConsumer]:
    """Poll the consumer in a thread during the block, and then close it."""
    ended = threading.Event()

    def poll() -> None:
        while not ended.is_set():
            consumer.poll(50)

    thread = threading.Thread(target=poll)
    thread.start()
    try:
        yield consumer
    finally:
        ended.set()
        thread.join(DEADLINE_S)
        consumer.close()


def wait_for_partitions(consumer: KafkaConsumer, count: int) -> None:
    """Poll until the consumer is assigned that many partitions. Other members must be polled elsewhere.

    The polls are long, because kafka-python joins again if a poll ends during a rebalance.
    """

    def is_assigned() -> bool:
        consumer.poll(500)
        return len(consumer.assignment()) == count

    until(is_assigned, what=f"{count} partitions")


def shares(consumers: list[KafkaConsumer]) -> list[int]:
    """Return the number of partitions assigned to each consumer, sorted."""
    return sorted(len(consumer.assignment()) for consumer in consumers)
