"""Choose the partitions that Kafka's default partitioner chooses, for many keys at once.

The libraries compute its hash, MurmurHash2, in Python, which costs as much as sending the record. Here all keys of one
length are hashed together: a long integer has a *lane* of 64 bits for each key. A lane holds the product of two 32-bit
numbers, so each operation on that integer works on all keys, and a mask then cuts each lane to 32 bits again.
"""

import struct
from collections import defaultdict
from collections.abc import Iterable

_SEED = 0x9747B28C
_MULTIPLIER = 0x5BD1E995
_WORD_BYTES = 4
_LANE_BYTES = 8


def choose_partitions(keys: Iterable[bytes], partition_count: int) -> dict[bytes, int]:
    """Return the partition of each key."""
    if partition_count == 1:
        return dict.fromkeys(keys, 0)

    keys_by_length = defaultdict[int, list[bytes]](list)
    for key in dict.fromkeys(keys):
        keys_by_length[len(key)].append(key)

    partitions: dict[bytes, int] = {}
    for group in keys_by_length.values():
        partitions.update(zip(group, [number % partition_count for number in _hash_keys(group)], strict=True))
    return partitions


def _hash_keys(keys: list[bytes]) -> tuple[int, ...]:
    """Return the lower 31 bits of each key's hash. The keys have equal lengths."""
    count, length = len(keys), len(keys[0])
    content = b"".join(keys)
    ones = int.from_bytes((1).to_bytes(_LANE_BYTES, "little") * count, "little")
    mask = ones * 0xFFFFFFFF

    def read_words(start: int) -> int:
        lanes = bytearray(_LANE_BYTES * count)
        for byte in range(min(_WORD_BYTES, length - start)):
            lanes[byte::_LANE_BYTES] = content[start + byte :: length]
        return int.from_bytes(lanes, "little")

    def multiply(lanes: int) -> int:
        return (lanes * _MULTIPLIER) & mask

    def fold(lanes: int, bits: int) -> int:
        return (lanes ^ (lanes >> bits)) & mask

    hashes = ones * (_SEED ^ length)
    tail_start = length - length % _WORD_BYTES
    for start in range(0, tail_start, _WORD_BYTES):
        hashes = multiply(hashes) ^ multiply(fold(multiply(read_words(start)), 24))
    if tail_start < length:
        hashes = multiply(hashes ^ read_words(tail_start))

    hashes = fold(multiply(fold(hashes, 13)), 15) & (ones * 0x7FFFFFFF)
    return struct.unpack(f"<{count}Q", hashes.to_bytes(_LANE_BYTES * count, "little"))
