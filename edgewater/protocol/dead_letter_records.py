"""The log record that carries an MQTT payload without a valid header to the `dead_letters` table.

The record goes to the topic `edgewater.batches`. Its value is the msgpack array [version, time in microseconds, MQTT
topic, reason, payload, payload size]. The letter of a Kafka record has its `RecordOrigin` as a further element, which
earlier releases ignore. It has no wire header, so deduplication classifies it as malformed and the worker writes it to
`dead_letters`. The bridge wraps a batch with a valid header only if the header names a different device than the MQTT
topic.

Guarantees: a dead letter is written at least once while the log accepts appends, but one that is in flight when the
bridge is killed may be lost. Its sender is not notified in either case.

Limits: the payload is truncated to PAYLOAD_BYTES_MAX, and the topic and reason to TEXT_CHARACTERS_MAX. At most RATE_MAX
records are written per second, so that garbage cannot fill the shared log. The bridge's quotas limit each sender's
share.
"""

from __future__ import annotations

import zlib

import msgspec

from edgewater.errors import DecodeError
from edgewater.protocol.decode_errors import DECODE_ERRORS
from edgewater.protocol.decoding_types import prepare_type

_VERSION = 1
PAYLOAD_BYTES_MAX = 512 * 1024
TEXT_CHARACTERS_MAX = 500
KEY_BYTES_MAX = 16_384
"""A mapping reads no more of a key either."""
RATE_MAX = 1000
"""The number of dead letters that one process writes per second, and the size of a burst."""


class RecordOrigin(msgspec.Struct, array_like=True, frozen=True):
    """The Kafka record that a mapping has rejected. `source` is TOPIC/PARTITION, and `time_us` dates its rows."""

    source: str
    offset: int
    key: bytes | None
    time_us: int


class DeadLetter(msgspec.Struct, array_like=True, frozen=True, omit_defaults=True):
    """A rejected payload, with its MQTT topic and the reason for rejecting it."""

    version: int
    time_us: int
    topic: str
    reason: str
    payload: bytes
    payload_bytes: int
    origin: RecordOrigin | None = None


class TokenBucket:
    """A rate limiter that allows `per_s` events per second, in bursts of up to `at_once` (0: the same as `per_s`)."""

    def __init__(self, per_s: float = RATE_MAX, at_once: float = 0) -> None:
        self._per_s = per_s
        self._capacity = self._tokens = at_once or per_s
        self._refilled_at_s: float | None = None

    def try_acquire(self, now_s: float) -> bool:
        """Consume a token and return True if one is available at the monotonic time `now_s`."""
        if self._refilled_at_s is not None:
            self._tokens = min(self._capacity, self._tokens + (now_s - self._refilled_at_s) * self._per_s)
        self._refilled_at_s = now_s
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


def partition_for(topic: str, partitions: int) -> int:
    """Return the log partition for a dead letter from this MQTT topic. Dead letters from one sender stay in order."""
    return zlib.crc32(topic.encode("utf-8", "backslashreplace")) % partitions


def encode_dead_letter(payload: bytes, *, topic: str, reason: str, time_us: int) -> bytes:
    """Return the value of the log record."""
    return msgspec.msgpack.encode(
        DeadLetter(
            _VERSION,
            time_us,
            topic[:TEXT_CHARACTERS_MAX],
            reason[:TEXT_CHARACTERS_MAX],
            payload[:PAYLOAD_BYTES_MAX],
            len(payload),
        )
    )


def add_origin(data: bytes, origin: RecordOrigin) -> bytes:
    """Return the value of a log record with the origin of its payload."""
    if origin.key is not None:
        origin = msgspec.structs.replace(origin, key=origin.key[:KEY_BYTES_MAX])
    return msgspec.msgpack.encode(msgspec.structs.replace(decode_dead_letter(data), origin=origin))


def decode_dead_letter(data: bytes) -> DeadLetter:
    """Decode the value of a log record. Raise DecodeError if it is not a dead letter of a supported version."""
    try:
        dead_letter = msgspec.msgpack.decode(data, type=prepare_type(DeadLetter))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a dead letter: {error}") from None
    if dead_letter.version != _VERSION:
        raise DecodeError(f"dead letter of version {dead_letter.version}, this program knows {_VERSION}; upgrade it")
    return dead_letter
