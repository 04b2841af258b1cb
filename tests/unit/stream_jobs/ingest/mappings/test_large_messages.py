"""Test messages with thousands of readings, and the limits beyond them."""

import json

import pytest

from edgewater import limits
from edgewater.errors import DecodeError
from edgewater.protocol.dead_letter_records import decode_dead_letter, encode_dead_letter
from stream_jobs.ingest.mappings.settings import MappingSettings
from stream_jobs.ingest.mappings.writing.collector import BatchCollector
from stream_jobs.ingest.mappings.writing.mapped_batch import PendingMessage
from tests.support.data.mapped_rows import RECEIVED_US, list_rows, make_decoder
from tests.support.services.sparkplug import encode_metric, encode_payload

PAYLOAD_BYTES_MAX = MappingSettings().payload_bytes_max
PLAIN = 'topic = "#"\ndevice = "d"\n'
NUMBERS = {f"m.{'long' * 25}{number}": number for number in range(4000)}
TEXTS = {f"t{number}": f"{number}{'x' * 60_000}" for number in range(8)}
BIRTH = encode_payload(0, *(encode_metric(name=name, datatype=3, int_value=value) for name, value in NUMBERS.items()))


@pytest.mark.parametrize(
    ("lines", "payload", "expected"),
    [
        ('format = "sparkplug"', BIRTH, NUMBERS | {"sparkplug/online": 1}),
        (PLAIN, json.dumps(NUMBERS).encode(), NUMBERS),
        (PLAIN, json.dumps(TEXTS).encode(), TEXTS),
        (PLAIN, json.dumps([{name: value} for name, value in NUMBERS.items()]).encode(), NUMBERS),
        (PLAIN + 'format = "influx"', "\n".join(f"m {name[2:]}={n}" for name, n in NUMBERS.items()).encode(), NUMBERS),
    ],
    ids=["birth", "object", "texts", "array", "line protocol"],
)
def test_large_message_gives_every_reading_in_batches_within_the_limit(lines, payload, expected):
    decoder = make_decoder(lines, PAYLOAD_BYTES_MAX)
    items = decoder.decode("spBv1.0/g/NBIRTH/n", payload, RECEIVED_US)
    assert sorted((name, value) for _, _, name, value in list_rows(items)) == sorted(expected.items())
    collector = BatchCollector(60_000)
    for item in items:
        collector.add(decoder.mapping, item, PendingMessage())
    batches = collector.take_batches(everything=True)
    assert sum(batch.rows for batch in batches) == len(expected)
    assert max(len(batch.body) for batch in batches) < limits.BATCH_BYTES_MAX * 3 // 4


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        ([1] * 50_001, "more than 50000 readings"),
        ([{"a": [1] * 30_000}] * 2, "more than 50000 readings"),
        ([{}] * 50_001, "array of 50001 objects"),
        ({"id": "x" * 20_000}, "a name takes at most 16384"),
    ],
    ids=["values", "values of several objects", "objects", "name"],
)
def test_message_beyond_a_limit_is_rejected(value, reason):
    decoder = make_decoder(PLAIN + ('prefix = "{field:id}"' if "id" in value else ""), PAYLOAD_BYTES_MAX)
    with pytest.raises(DecodeError, match=reason):
        decoder.decode("t", json.dumps(value).encode(), RECEIVED_US)


def test_payload_that_its_dead_letter_has_cut_cannot_be_replayed():
    letter = decode_dead_letter(encode_dead_letter(b"m f=123456\n" * 60_000, topic="t", reason="large", time_us=0))
    assert len(letter.payload) < letter.payload_bytes
    with pytest.raises(DecodeError, match="payload_bytes_max"):
        make_decoder(PLAIN + 'format = "influx"', PAYLOAD_BYTES_MAX).decode("t", letter.payload, RECEIVED_US)
