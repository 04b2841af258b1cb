"""The header that says for how long a mapping has held a batch."""

import pytest

from stream_jobs.kafka.held_header import decode_held_s, encode_held_s


def test_only_a_held_batch_has_the_header():
    assert (encode_held_s(0), encode_held_s(1.8)) == ([], [("held_ms", b"1800")])
    assert decode_held_s([("other", b"7"), *encode_held_s(1.8)]) == 1.8


@pytest.mark.parametrize("value", [None, b"", b"-1", b"nan", b"\xff", b"9" * 400], ids=range(6))
def test_invalid_header_counts_as_none(value):
    assert decode_held_s([("held_ms", value)]) == 0
