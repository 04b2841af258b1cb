"""Test that a chunk which 0.10 had in flight at a kill is finished with the same batches under the same numbers.

Deduplication then drops those that are in the log already. The plan and the batches are what commit 12f93add has made
of these records.
"""

import json
import zlib

from stream_jobs.kafka.client import SourceOffset
from tests.support.data.kafka_runs import Run, Topic

PLAN = "eJybxnSWf8F5Brbof7dUHzCcEw74XHCeZ2lUw7MExtCJDADR9A09"
EPOCH = 911234009279758677
BATCHES = [(1, 1901, 3122138317), (2, 1881, 1195211168), (3, 218, 1021908815)]
"""The seq, the number of rows and the checksum of each batch."""
KEYS = """
stream = "orders"
columns = { order_id = "string", amount = "float64", quantity = "int64", note = "string", customer = "key" }
"""


def make_record(number):
    """Return an order. A few have a key that must be escaped, a value of another type, or no value."""
    key = b"c-%d" % (number // 2 % 700)
    fields = {"order_id": f"o-{number}", "amount": number % 97 / 4 or 3, "quantity": number % 7, "note": None}
    if number % 5 == 0:
        fields["note"] = "süß" * (number % 9)
    if number == 300:
        key = b"c/\xff"
    if number == 2600:
        fields["quantity"] = "many"
    return key, None if number == 1100 else json.dumps(fields).encode(), number // 4


def test_chunk_of_the_last_release_continues_without_a_lost_or_doubled_row():
    topic = Topic(*map(make_record, range(4100)))
    topic.position = SourceOffset(0, PLAN)
    run = Run(KEYS).read(topic)

    *resumed, later = run.batches
    assert [(batch.seq, batch.rows, zlib.crc32(batch.body)) for batch in resumed] == BATCHES
    assert {batch.epoch for batch in resumed} == {EPOCH} != {later.epoch}
    assert run.list_cells("order_id") == [(None if number == 1100 else f"o-{number}",) for number in range(4100)]
