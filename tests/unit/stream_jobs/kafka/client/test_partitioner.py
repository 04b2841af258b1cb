"""The partitions of keys, compared with those of kafka-python's partitioner."""

import random

import pytest
from kafka.partitioner import murmur2

from stream_jobs.kafka.client.partitioner import choose_partitions


@pytest.mark.parametrize("partition_count", [1, 4, 7, 2**31])
def test_keys_of_any_length_get_the_partitions_of_kafkas_default(partition_count: int) -> None:
    chance = random.Random(1)
    keys = [chance.randbytes(chance.randrange(20)) for _ in range(500)]
    keys += [byte * length for byte in (b"\x00", b"\xff") for length in range(10)]
    keys.append(chance.randbytes(1001))

    expected = {key: (murmur2(key) & 0x7FFFFFFF) % partition_count for key in keys}
    assert choose_partitions(keys, partition_count) == expected
