"""Test how decoded items are collected into batches."""

import random

import pytest

from stream_jobs.ingest.mappings.writing.collector import BatchCollector
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from tests.support.data.mapped_rows import RECEIVED_US, make_decoder


@pytest.mark.parametrize("session_of", [None, lambda _: "all", lambda device: str(device < "b")])
def test_items_added_together_give_the_same_batches_as_one_by_one(session_of, seed):
    generator = random.Random(seed)
    decoder = make_decoder('topic = "#"\nformat = "influx"\ndevice = "{field:tags.host}"')
    fields = ("f=1", "f=2", "f=3,g=4", 's="text"', 'f=5,s="text"')
    lines = [f"m,host={generator.choice('aabc')} {generator.choice(fields)}" for _ in range(200)]
    items = decoder.decode("t", "\n".join(lines).encode(), RECEIVED_US)

    def describe(collector, message):
        size = collector.bytes
        batches = collector.take_batches(everything=True)
        return size, message.left, [(batch.device, batch.stream, batch.body, len(batch.taken)) for batch in batches]

    together, one_by_one = BatchCollector(7, session_of), BatchCollector(7, session_of)
    first, second = PendingMessage(), PendingMessage()
    together.add_all(decoder.mapping, items, first)
    for item in items:
        one_by_one.add(decoder.mapping, item, second)
    assert describe(together, first) == describe(one_by_one, second)
