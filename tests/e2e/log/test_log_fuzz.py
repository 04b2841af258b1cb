"""Send corrupted requests to a log process and check that it does not crash, hang or grow.

The original requests are recorded at the sockets of real clients. The corruption is random with a fixed seed.
"""

import contextlib
import random
import re
import socket
import struct
import time
from collections.abc import Iterator
from typing import Any

import crc32c
import pytest
from kafka import KafkaAdminClient, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewPartitions, NewTopic
from kafka.protocol.consumer import JoinGroupRequest, JoinGroupResponse
from kafka.protocol.producer import ProduceResponse

from edgewater_server.brokers.log_server import codec
from edgewater_server.brokers.log_server.codec import SUPPORTED
from tests.support.services.group_members import GroupConsumer
from tests.support.services.log_server import LogServer
from tests.support.services.log_wire import Wire, fetch, frame, hello, produce, rss_bytes
from tests.support.wait import DEADLINE_S, PATIENCE, until
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch

pytestmark = pytest.mark.extended

MIB = 1 << 20
SEED = 20261125
FRAMES = 4000
LENGTHS = [0, 1, -1, -2, 127, 128, 2**15 - 1, -(2**15), 2**16, 2**31 - 1, -(2**31), 10**6]
"""Values that replace a possible length or count field."""


@pytest.fixture(scope="module")
def log(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LogServer]:
    """Yield a log with a short stall timeout and small buffers."""
    settings = {"client_stall_ms": round(2000 * PATIENCE), "incoming_bytes_max": 32 * MIB, "unsent_bytes_max": 32 * MIB}
    with LogServer(tmp_path_factory.mktemp("fuzz"), partitions_max=300, rebalance_delay_ms=10, **settings) as server:
        admin = KafkaAdminClient(bootstrap_servers=server.bootstrap)
        admin.create_topics([NewTopic("well", 1, 1), NewTopic("batches", 1, 1)])
        admin.close()
        yield server


@pytest.fixture(scope="module")
def recorded(log: LogServer) -> list[bytes]:
    """Return the frames that kafka-python sends during `work()`, without their length prefixes."""
    sent: dict[int, bytearray] = {}
    plain = socket.socket.send

    def send(self: socket.socket, data: Any, *flags: int) -> int:
        size = plain(self, data, *flags)
        sent.setdefault(id(self), bytearray()).extend(bytes(data[:size]))
        return size

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket.socket, "send", send, raising=False)
        work(log.bootstrap)
    frames = []
    for data in sent.values():
        position = 0
        while position + 4 <= len(data):
            size = struct.unpack_from(">i", data, position)[0]
            frame = bytes(data[position + 4 : position + 4 + size])
            if len(frame) == size >= 10:
                frames.append(frame)
            position += 4 + size
    return frames


def work(bootstrap: str) -> None:
    """Run admin, producer and consumer operations that cover most request types."""
    admin = KafkaAdminClient(bootstrap_servers=bootstrap)
    fuzzed = NewTopic("fuzzed", 3, 1, topic_configs={"cleanup.policy": "delete"})
    admin.create_topics([fuzzed, NewTopic("doomed", 1, 1)])
    admin.create_partitions({"fuzzed": NewPartitions(5)})
    admin.describe_configs([ConfigResource(ConfigResourceType.TOPIC, "fuzzed")])
    admin.describe_cluster()
    for compression in (None, "gzip"):
        producer = KafkaProducer(bootstrap_servers=bootstrap, compression_type=compression, acks="all")
        for number in range(20):
            producer.send("fuzzed", b"value %d" % number, key=b"k", headers=[("h", b"1")], partition=number % 5)
        producer.close()
    consumer = GroupConsumer("fuzzed", bootstrap_servers=bootstrap, group_id="g", auto_offset_reset="earliest")
    records = []

    def all_consumed() -> bool:
        records.extend(record for batch in consumer.poll(500).values() for record in batch)
        return len(records) >= 40

    until(all_consumed)
    consumer.commit()
    consumer.offsets_for_times({TopicPartition("fuzzed", 0): 1})
    admin.describe_groups(["g"])
    admin.list_group_offsets(["g"])
    consumer.close()
    admin.delete_records({TopicPartition("fuzzed", 0): 1})
    admin.delete_topics(["doomed"])
    admin.close()
    assert len(records) == 40


def damaged(chance: random.Random, frame: bytes) -> bytes:
    """Return `frame` with a length prefix, corrupted in one to four ways."""
    data = bytearray(frame)
    lie = 0
    for _ in range(chance.randint(1, 4)):
        at = chance.randrange(len(data) + 1)
        kind = chance.randrange(10)
        if kind == 0 and at < len(data):
            data[at] ^= 1 << chance.randrange(8)
        elif kind == 1 and at < len(data):
            data[at] = chance.randrange(256)
        elif kind == 2:
            del data[at : at + chance.randrange(1, 40)]
        elif kind == 3:
            data[at:at] = data[at : at + chance.randrange(200)] * chance.randrange(1, 30)
        elif kind == 4:
            data[at : at + 4] = struct.pack(">i", chance.choice(LENGTHS))
        elif kind == 5:
            data[at : at + 2] = struct.pack(">H", chance.choice(LENGTHS) & 0xFFFF)
        elif kind == 6:
            data[at:at] = b"\xff" * chance.randrange(1, 12)
        elif kind == 7:
            data[0:4] = struct.pack(">hh", chance.randrange(-2, 75), chance.randrange(-2, 16))
        elif kind == 8:
            data[2:4] = struct.pack(">h", chance.randrange(14))
        else:
            lie = chance.choice([*LENGTHS, len(data) - 1, len(data) + 1, len(data) + 1000])
    return struct.pack(">i", lie or len(data)) + bytes(data)


def checked(log: LogServer) -> float:
    """Do a valid round trip and return the seconds it took."""
    began_s = time.monotonic()
    with Wire(log.port) as wire:
        wire.api_versions()
        offset = wire.append("well", [b"meant"])
        assert b"meant" in wire.read("well", offset=offset)
    return time.monotonic() - began_s


def test_corrupted_requests_cause_no_internal_error_and_do_not_block_other_clients(
    log: LogServer, recorded: list[bytes], record_property
) -> None:
    chance = random.Random(SEED)
    kinds = {struct.unpack_from(">h", frame)[0] for frame in recorded}
    assert len(kinds) >= 18, sorted(kinds)
    pid, base, longest_s, peak = log.product.pid, rss_bytes(log.product.pid), 0.0, 0
    by_kind = [[frame for frame in recorded if struct.unpack_from(">h", frame)[0] == kind] for kind in sorted(kinds)]
    done = 0
    waiting: list[Wire] = []
    while done < FRAMES:
        wire = Wire(log.port)
        waiting.append(wire)
        batch = [damaged(chance, chance.choice(chance.choice(by_kind))) for _ in range(chance.randint(1, 4))]
        with contextlib.suppress(ConnectionError):
            wire.send((hello() if chance.random() < 0.7 else b"") + b"".join(batch))
        done += len(batch)
        if len(waiting) > 30:
            waiting.pop(0).close()
        if done % 20 < 2:
            longest_s = max(longest_s, checked(log))
            peak = max(peak, rss_bytes(pid) - base)
    for wire in waiting:
        wire.close()
    assert log.product.alive
    assert log.product.pid == pid
    until(lambda: log.status()["connections"] == 0)
    status = log.status()
    mistakes = re.findall(r"closed: \w+\(.*", log.product.stderr_path.read_text("utf-8"))
    print(
        f"figure: seed {SEED}: {done} damaged requests of {len(kinds)} kinds; "
        f"{status['requests_malformed']} malformed, "
        f"{status['requests_unsupported']} unsupported, {status['requests_failed']} failed"
    )
    assert mistakes == []
    assert "Traceback" not in log.product.stderr_path.read_text("utf-8")
    assert status["requests_malformed"] > FRAMES / 10
    record_property("log, damaged requests, MiB", peak / MIB)
    record_property("log, damaged requests, longest wait of others, s", longest_s)
    assert (status["bytes_incoming"], status["bytes_unsent"]) == (0, 0)
    assert log.product.stderr_path.read_text("utf-8").count("\n") < 100


def batch_with(at: int, data: bytes) -> bytes:
    """Return a record batch with `data` written at position `at`."""
    batch = bytearray(make_batch([b"one", b"two"]))
    batch[at : at + len(data)] = data
    return bytes(batch)


def sealed(at: int, data: bytes) -> bytes:
    """Like `batch_with()`, but with a correct checksum."""
    batch = bytearray(batch_with(at, data))
    batch[17:21] = struct.pack(">I", crc32c.crc32c(bytes(batch[21:])))
    return bytes(batch)


BATCHES = {
    "a wrong checksum": (batch_with(17, b"\0\0\0\0"), 2),
    "format 1": (batch_with(16, b"\x01"), 43),
    "a length beyond its bytes": (batch_with(8, struct.pack(">i", 10**6)), 2),
    "a length of -1": (batch_with(8, struct.pack(">i", -1)), 2),
    "2^31-1 records": (sealed(57, struct.pack(">i", 2**31 - 1)), 87),
    "2^31-1 records and offsets": (
        sealed(23, struct.pack(">i", 2**31 - 2) + make_batch([b"one", b"two"])[27:57] + struct.pack(">i", 2**31 - 1)),
        87,
    ),
    "-1 records": (sealed(57, struct.pack(">i", -1)), 87),
    "a control batch": (sealed(21, struct.pack(">h", 0x20)), 87),
    "compression 7": (sealed(21, struct.pack(">h", 7)), 76),
    "no bytes": (b"", 2),
    "60 bytes": (make_batch([b"one"])[:60], 2),
}


@pytest.mark.parametrize("name", BATCHES)
def test_corrupted_record_batch_gets_its_error_code_and_takes_no_offset(log: LogServer, name: str) -> None:
    batch, code = BATCHES[name]
    with Wire(log.port) as wire:
        before = wire.append("batches", [b"before"])
        plain = produce("batches", [b"?"])
        have = make_batch([b"?"])
        assert plain.endswith(struct.pack(">i", len(have)) + have)
        data = plain[4 : -len(have) - 4] + struct.pack(">i", len(batch)) + batch
        answer = wire.ask(struct.pack(">i", len(data)) + data, ProduceResponse, 8)
        entry = answer.responses[0].partition_responses[0]
        assert (entry.error_code, entry.base_offset) == (code, -1), entry
        assert wire.append("batches", [b"after"]) == before + 1


def test_metadata_request_with_huge_array_is_deduplicated_or_rejected(log: LogServer, record_property) -> None:
    name = b"batches"
    many = struct.pack(">i", 10_000) + (struct.pack(">h", len(name)) + name) * 10_000
    metadata = struct.pack(">hhihi", 3, 1, 7, -1, 10_000) + many[4:]
    with Wire(log.port) as wire:
        wire.api_versions()
        began_s = time.monotonic()
        wire.send(struct.pack(">i", len(metadata)) + metadata)
        assert len(wire.answer()) < 10_000, "a topic is described once"
        empty = struct.pack(">hhihi", 3, 1, 7, -1, 1_000_000) + bytes(2_000_000)
        wire.send(struct.pack(">i", len(empty)) + empty)
        assert wire.is_closed_by_log()
        checked(log)
        record_property("log, largest requests and a round trip, s", time.monotonic() - began_s)


def test_join_group_is_rejected_beyond_64_mib_of_member_metadata(log: LogServer, record_property) -> None:
    kind = JoinGroupRequest.JoinGroupRequestProtocol
    codes: list[int] = []
    base = rss_bytes(log.product.pid)
    with Wire(log.port) as wire:
        wire.api_versions()
        for number in range(30):
            request = JoinGroupRequest(
                group_id=f"large-{number}",
                session_timeout_ms=round(1000 * DEADLINE_S),
                rebalance_timeout_ms=20_000,
                member_id="",
                group_instance_id=None,
                protocol_type="consumer",
                protocols=[kind(name="range", metadata=bytes(3 * MIB))],
            )
            codes.append(wire.ask(frame(request, 3), JoinGroupResponse, 3).error_code)
            grown = rss_bytes(log.product.pid) - base
    assert codes == [0] * 21 + [81] * 9
    record_property("log, 64 MiB of group metadata, MiB", grown / MIB)


def test_empty_request_of_every_advertised_version_gets_a_decodable_response(log: LogServer) -> None:
    before = log.fresh_status()
    for key, (request_class, least, most) in SUPPORTED.items():
        response_class = getattr(codec, request_class.__name__.replace("Request", "Response"))
        for version in range(least, most + 1):
            message = request_class(version=version)
            for field, value in (("session_timeout_ms", 6000), ("group_id", "empty"), ("acks", -1)):
                if field in message.fields:
                    setattr(message, field, value)
            message.with_header(5, "each")
            with Wire(log.port) as wire:
                answer = wire.ask(
                    bytes(message.encode(version=version, header=True, framed=True)), response_class, version
                )
                assert answer.header.correlation_id == 5, (key, version)
    after = log.fresh_status()
    for name in ("requests_malformed", "requests_unsupported", "requests_failed"):
        assert after[name] == before[name]


def test_unadvertised_request_or_version_closes_the_connection_and_is_counted(log: LogServer) -> None:
    before = log.fresh_status()
    others = [(key, 0) for key in range(-1, 100) if key not in SUPPORTED]
    others += [(key, most + 1) for key, (_, _, most) in SUPPORTED.items() if key != 18]
    others += [(key, least - 1) for key, (_, least, _) in SUPPORTED.items() if key != 18]
    for key, version in others:
        with Wire(log.port) as wire:
            wire.send(struct.pack(">ihhih", 10, key, version, 1, -1))
            assert wire.is_closed_by_log(), (key, version)
    assert log.fresh_status()["requests_unsupported"] == before["requests_unsupported"] + len(others)


@pytest.mark.extended
def test_fetch_with_extreme_sizes_offsets_and_waits_gets_a_response(log: LogServer) -> None:
    with Wire(log.port) as wire:
        offset = wire.append("well", [b"x" * 1000])
        assert wire.read("well", offset=offset, bytes_max=2**31 - 1, bytes_min=-(2**31), wait_ms=-1)
        for bad in (-1, 2**63 - 1, -(2**63)):
            wire.send(fetch("well", offset=bad, wait_ms=2**31 - 1, bytes_min=2**31 - 1))
            assert struct.pack(">h", 1) in wire.answer()
