"""Fuzz targets for what devices, functions and third-party MQTT clients send.

Checksums are corrected first, because an attacker would correct them too.
"""

import struct
import tempfile
import zlib
from pathlib import Path

from edge_agent.deployments.state_files import STATE_FILE, load_state
from edge_agent.deployments.wheels import measure_wheels, unpack_wheels
from edge_agent.functions.ipc_messages import FrameReader, decode_from_function
from edgewater import limits
from edgewater.errors import DecodeError, RejectError, StopError
from edgewater.protocol import acknowledgements, deployments, health_reports, releases, shard_tables, topics, wire
from edgewater.protocol.dead_letter_records import decode_dead_letter
from edgewater.protocol.dedup import PartitionDedup
from lake.query.result import Result
from stream_jobs.checkpoints.records import decode_checkpoint
from stream_jobs.ingest.mappings.decoding.decode import MessageDecoder
from stream_jobs.ingest.mqtt_client.packets import PacketBuffer
from stream_jobs.jobs.arrow_columns import DecodedBatch, build_arrow_table, check_stream_columns
from stream_jobs.worker.consuming.record_buffer import ConsumedRecord
from stream_jobs.worker.rows.decoding import DeduplicationResult, deduplicate

from .engine import Target
from .known import MAPPINGS, PACKED, assert_safe_for_terminal

_RECEIVED_US = 1_790_000_000_000_000
_FIXED_BYTES = 60


def fix_checksums(data: bytes) -> bytes:
    """Return the wire message with its header's size and checksum corrected."""
    if len(data) < _FIXED_BYTES + 4:
        return data
    end = _FIXED_BYTES + sum(data[56:60])
    if end + 4 > len(data):
        return data
    body = data[end + 4 :]
    head = bytearray(data[:end])
    head[:4] = b"\xedG" + struct.pack("<H", end + 4)
    struct.pack_into("<I", head, 36, len(body))
    struct.pack_into("<I", head, 44, zlib.crc32(body))
    return bytes(head) + struct.pack("<I", zlib.crc32(head)) + body


def message(data: bytes) -> object:
    """Process a batch, gap record, close record or marker as the bridge and the worker do."""
    whole = fix_checksums(data)
    deduplicated = DeduplicationResult()
    dedup = PartitionDedup(0, [0] * limits.SHARDS)
    deduplicate(dedup, [ConsumedRecord(0, 0, 1_790_000_000_000, value) for value in (data,)], deduplicated)
    header, body = wire.decode_header(whole)
    verdict = dedup.apply(1, 1_790_000_000_000, header, bytes(body))
    assert PartitionDedup.from_bytes(dedup.to_bytes()).to_bytes() == dedup.to_bytes()
    if header.kind is wire.Kind.SKIP:
        return verdict.outcome, len(wire.decode_skipped(header, body)) > 0
    if header.kind is not wire.Kind.BATCH:
        return header.kind, verdict.outcome
    return convert_and_format(header, wire.decode_columns(header, body))


def convert_and_format(header: wire.Header, columns: list[wire.Column]) -> object:
    """Convert the columns to the worker's table and format it as a query result."""
    types = {column.name: column.type for column in columns}
    check_stream_columns(header.stream, types)
    table = build_arrow_table([DecodedBatch(header, columns, _RECEIVED_US)], types)
    table.validate(full=True)
    assert_safe_for_terminal(str(Result(table.slice(0, 3))))
    return sorted(set(types.values()))


def columns(data: bytes) -> object:
    """Decode two bytes as the row count and the rest as the body of a batch."""
    rows = int.from_bytes(data[:2], "little")
    body = data[2:]
    encoded = wire.encode_batch(body, device="d", epoch=1 << 40, seq=1, rows=rows, stream="s", compress=False)
    header, sent = wire.decode_header(encoded)
    return convert_and_format(header, wire.decode_columns(header, sent))


_MESSAGES = (
    acknowledgements.decode_hello,
    acknowledgements.decode_acknowledgement,
    health_reports.decode_report,
    shard_tables.decode_table,
    decode_checkpoint,
    decode_dead_letter,
    decode_from_function,
    lambda data: PartitionDedup.from_bytes(data + zlib.crc32(data).to_bytes(4, "little")),
)


def small_message(data: bytes) -> object:
    """Decode a small msgpack message whose type the first byte selects."""
    which = data[0] % len(_MESSAGES) if data else 0
    return which, type(_MESSAGES[which](data[1:])).__name__


def manifest(data: bytes) -> object:
    """Decode a release manifest and choose its wheels. Its paths must stay inside the release."""
    decoded = releases.decode_manifest(data)
    assert all(Path("/release", file.path).resolve().is_relative_to("/release") for file in decoded.files)
    return releases.select_wheels(decoded, releases.Platform("aarch64", "3.11", "glibc", "2.36"))


def wheel(data: bytes) -> object:
    """Unpack a wheel. Nothing may appear outside the target, and it may not be larger than was measured."""
    with tempfile.TemporaryDirectory() as folder:
        archive, target = Path(folder, "a.whl"), Path(folder, "deep/target")
        archive.write_bytes(data)
        unpack_wheels([archive], target)
        files = [path for path in Path(folder).rglob("*") if path.is_file() and path != archive]
        assert all(path.is_relative_to(target) for path in files)
        assert sum(path.stat().st_size for path in files) <= measure_wheels([archive])
        return files


def stored_state(data: bytes) -> object:
    """Read a device's state.json."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, STATE_FILE).write_bytes(data)
        return load_state(Path(folder)).state


_DEPLOYMENT_DECODERS = (
    deployments.decode_from_device,
    deployments.decode_from_controller,
    deployments.decode_state,
    deployments.decode_secrets,
    manifest,
    wheel,
    stored_state,
)


def deployment(data: bytes) -> object:
    """Decode a message or a file of deployments, whose type the first byte selects."""
    which = data[0] % len(_DEPLOYMENT_DECODERS) if data else 0
    return which, type(_DEPLOYMENT_DECODERS[which](data[1:])).__name__


def function_frames(data: bytes) -> object:
    """Decode the frames that a function's process sends to the agent."""
    reader = FrameReader()
    return [type(decode_from_function(frame)).__name__ for frame in reader.feed(data[:5]) + reader.feed(data[5:])][:3]


def packets(data: bytes) -> object:
    """Decode MQTT 3.1.1 and 5 packets from a broker. Splitting the bytes anywhere must give the same packets."""
    kinds = []
    for version_5 in (False, True):
        whole, cut = PacketBuffer(version_5), PacketBuffer(version_5)
        whole.add(data)
        from_whole: list[object] = []
        rejection = ""
        try:
            while (packet := whole.next_packet()) is not None:
                from_whole.append(packet)
        except DecodeError as error:
            rejection = str(error)
        from_chunks: list[object] = []
        try:
            for at in range(0, len(data), 7):
                cut.add(data[at : at + 7])
                while (packet := cut.next_packet()) is not None:
                    from_chunks.append(packet)
            assert not rejection
        except DecodeError as error:
            from_chunks.append(str(error))
            from_whole.append(rejection)
        assert from_whole == from_chunks
        kinds += [(type(packet).__name__) for packet in from_whole[:3]] + [rejection[:20]]
    return kinds


def payload(data: bytes) -> object:
    """Map a third-party message: one byte that selects the mapping, then the topic, NUL and the payload."""
    topic, _, rest = data[1:].partition(b"\0")
    mapping = MAPPINGS[data[0] % len(MAPPINGS) if data else 0]
    items = MessageDecoder(mapping, 65_536).decode(topic.decode("utf-8", "backslashreplace"), rest, _RECEIVED_US)
    return mapping.name, min(len(items), 3), any(item.time_received for item in items)


def topic(data: bytes) -> object:
    """Parse a device's MQTT topic. The device name must be safe in paths, topics and tables."""
    kind, device = topics.split_device_topic(data.decode("utf-8", "backslashreplace"))
    assert device not in (".", "..")
    assert not set(device) & set("/\\\0 \n+#")
    return kind


_MSGPACK = (b"\x91", b"\x81\xa1a", b"\xc0", b"\xc4\x08", b"\xdd\xff\xff\xff\xff", b"\xd9\xff", b"\xcf" + b"\xff" * 8)
_JSON = (
    b"{", b"[", b'{"a":', b"}", b"]", b",", b'"a":1', b"1e999", b"NaN", b"-0", b"9" * 30, b'"\\ud800"', b"\0", b"null",
    b'"2026-01-02T03:04:05"', b"\xff", b"\xef\xbb\xbf", b"true",
)  # fmt: skip

TARGETS = (
    Target("wire-message", message, tokens=_MSGPACK),
    Target("wire-columns", columns, tokens=_MSGPACK),
    Target("small-messages", small_message, (RejectError, StopError), tokens=(*_MSGPACK, *PACKED)),
    Target("deployments", deployment, (RejectError, StopError), tokens=(*_MSGPACK, *_JSON, b"../", b"/", b".data/")),
    Target("function-frames", function_frames, tokens=_MSGPACK),
    Target("mqtt-packets", packets, tokens=(b"\x30", b"\xff\xff\xff\x7f", b"\x80", b"\xd0\x00", b"\x00\x01t")),
    Target("mapped-payload", payload, tokens=_JSON),
    Target("device-topic", topic, (RejectError,), (b"edgewater/", b"batch/", b"/", b"..", b"\n", b"+", b"hello/")),
)
