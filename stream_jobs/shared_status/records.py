"""The records of the topic `edgewater.status`. docs/internals/shared-status.md describes the format.

Limits: a record has at most RECORD_BYTES_MAX, and its body at most _BODY_BYTES_MAX when it is decompressed.
"""

import json
import zlib
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from edgewater.errors import DecodeError
from edgewater.limits import KIB, MIB
from edgewater.protocol.decode_errors import DECODE_ERRORS, require_supported_version
from edgewater.protocol.topics import LOG_STATUS
from stream_jobs.presence.tracker import PresenceRecord

VERSION = 1

# The kinds of records. Readers skip a kind that they do not know.
STATUS = "status"
DEVICES = "devices"
FORGET = "forget"
CLOCK = "clock"

LIVE = 0
"""The partition with each service's status every HEARTBEAT_S, and the device lists."""
HEARTBEAT_S = 2.0
COMPLETE_LIST_INTERVAL_S = 60.0
LIVE_WINDOW_S = 150.0
"""This much of LIVE always contains a complete device list of each running bridge and mapping."""

ROSTER = 1
"""The partition with each service's status at its start, at its end, and every ROSTER_INTERVAL_S."""
ROSTER_INTERVAL_S = 300.0
ROSTER_WINDOW_S = 86_400.0

RECORD_BYTES_MAX = 512 * KIB
_BODY_BYTES_MAX = 4 * MIB
_DEVICES_PER_RECORD = 1000
_COMPRESSION_LEVEL = 1
_SECONDS_MAX = 1e11


class StatusRecord(msgspec.Struct, array_like=True, frozen=True):
    """One record of the service `name`. `instance` is random and identifies its process, as no pid or host name can.

    `at_s` and all times in `body` are by the service's clock; adding `clock_offset_s` gives the log's time. A device
    list has the next `number` of its instance, and comes in `parts` records. Unless it `is_complete`, it has only the
    devices that have changed since the previous list. Only a service of `edgewater up` has a `stack_id`, and
    only one of a cluster of hosts has a `cluster_host` and a `release`.
    """

    version: int
    kind: str
    name: str
    instance: str = ""
    host: str = ""
    uptime_s: float = 0.0
    clock_offset_s: float = 0.0
    memory_bytes: int | None = None
    body: bytes = b""
    at_s: float = 0.0
    number: int = 0
    part: int = 0
    parts: int = 1
    is_complete: bool = False
    stack_id: str = ""
    cluster_host: str = ""
    release: str = ""


_record_decoder = msgspec.msgpack.Decoder(StatusRecord)
_devices_decoder = msgspec.msgpack.Decoder(list[PresenceRecord])


def encode_record(record: StatusRecord) -> bytes:
    return msgspec.msgpack.encode(record)


def decode_record(data: bytes) -> StatusRecord:
    """Raise DecodeError if `data` is not a record, and StopError if it is of a newer version."""
    require_supported_version(data, VERSION, f"log topic {LOG_STATUS} has a record")
    try:
        record = _record_decoder.decode(data)
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a status record: {error}") from None
    if not all(abs(seconds) < _SECONDS_MAX for seconds in (record.uptime_s, record.clock_offset_s, record.at_s)):
        raise DecodeError("a time in a status record is out of range")
    return record


def compress(data: bytes) -> bytes:
    return zlib.compress(data, _COMPRESSION_LEVEL)


def _decompress(body: bytes) -> bytes:
    """Return the start of the body. What is cut off at the limit makes it undecodable."""
    try:
        return zlib.decompressobj().decompress(body, _BODY_BYTES_MAX)
    except zlib.error as error:
        raise DecodeError(f"the body of a status record is damaged: {error}") from None


def decode_status(body: bytes) -> dict[str, Any]:
    """Return the contents of the status file in a STATUS record. Raise DecodeError if it is invalid."""
    data = _decompress(body)
    try:
        document = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise DecodeError(f"not a status: {error}") from None
    if not isinstance(document, dict):
        raise DecodeError("not a status: it is not a JSON object")
    return document


def split_devices(devices: Sequence[PresenceRecord]) -> list[bytes]:
    """Return the bodies of the records for a device list. An empty list has one too."""
    starts = range(0, max(len(devices), 1), _DEVICES_PER_RECORD)
    return [body for start in starts for body in _encode_devices(devices[start : start + _DEVICES_PER_RECORD])]


def _encode_devices(devices: Sequence[PresenceRecord]) -> Iterator[bytes]:
    body = compress(msgspec.msgpack.encode(devices))
    if len(body) > RECORD_BYTES_MAX - 4 * KIB and (half := len(devices) // 2):
        yield from _encode_devices(devices[:half])
        yield from _encode_devices(devices[half:])
    else:
        yield body


def decode_devices(body: bytes) -> list[PresenceRecord]:
    """Return the devices in a DEVICES record. Raise DecodeError if it is invalid."""
    try:
        return _devices_decoder.decode(_decompress(body))
    except DECODE_ERRORS as error:
        raise DecodeError(f"not a device list: {error}") from None
