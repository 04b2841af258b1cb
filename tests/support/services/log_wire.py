"""Build raw Kafka requests, send them to the log, and measure the resources of its process.

Sockets are closed at the end of the `with` block. Every wait has a deadline.
"""

import contextlib
import os
import socket
import struct
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from kafka.protocol.consumer import FetchRequest, FetchResponse
from kafka.protocol.metadata import ApiVersionsRequest, ApiVersionsResponse
from kafka.protocol.producer import ProduceRequest, ProduceResponse

from tests.support.wait import DEADLINE_S
from tests.unit.edgewater_server.brokers.log_server.log_records import make_batch

_PAGE = os.sysconf("SC_PAGE_SIZE")
_TICKS = os.sysconf("SC_CLK_TCK")


def frame(message: Any, version: int, correlation: int = 1) -> bytes:
    """Encode a request with its header and length prefix."""
    message.API_VERSION = version
    message.with_header(correlation, "wire")
    return bytes(message.encode(header=True, framed=True))


def hello(correlation: int = 1) -> bytes:
    """Encode an ApiVersions request, which clients send first."""
    return frame(ApiVersionsRequest(), 0, correlation)


def produce(topic: str, values: list[bytes], partition: int = 0, correlation: int = 1, acks: int = -1) -> bytes:
    """Encode a Produce request with one batch."""
    kind = ProduceRequest.TopicProduceData
    data = kind.PartitionProduceData(index=partition, records=make_batch(values))
    topics = [kind(name=topic, partition_data=[data])]
    return frame(ProduceRequest(transactional_id=None, acks=acks, timeout_ms=1000, topic_data=topics), 8, correlation)


def fetch(
    topic: str,
    partition: int = 0,
    offset: int = 0,
    *,
    wait_ms: int = 0,
    bytes_min: int = 1,
    bytes_max: int = 1 << 20,
    correlation: int = 1,
) -> bytes:
    """Encode a Fetch request for one partition."""
    kind = FetchRequest.FetchTopic
    fetch_partition = kind.FetchPartition(
        partition=partition,
        current_leader_epoch=-1,
        fetch_offset=offset,
        log_start_offset=-1,
        partition_max_bytes=bytes_max,
    )
    topics = [kind(topic=topic, partitions=[fetch_partition])]
    request = FetchRequest(
        replica_id=-1,
        max_wait_ms=wait_ms,
        min_bytes=bytes_min,
        max_bytes=bytes_max,
        isolation_level=0,
        session_id=0,
        session_epoch=-1,
        topics=topics,
        forgotten_topics_data=[],
        rack_id="",
    )
    return frame(request, 11, correlation)


class Wire:
    """A raw connection to the log."""

    def __init__(self, port: int, *, receive_bytes: int = 0) -> None:
        self.socket = socket.socket()
        if receive_bytes:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
        self.socket.settimeout(DEADLINE_S)
        self.socket.connect(("127.0.0.1", port))

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def _exactly(self, size: int) -> bytes:
        parts = []
        while size:
            part = self.socket.recv(min(size, 1 << 20))
            if not part:
                raise ConnectionResetError("the log closed the connection")
            parts.append(part)
            size -= len(part)
        return b"".join(parts)

    def answer(self) -> bytes:
        """Return the next response with its length prefix. Raise ConnectionError if the log closes the connection."""
        head = self._exactly(4)
        return head + self._exactly(struct.unpack(">i", head)[0])

    def ask(self, data: bytes, response: Any, version: int) -> Any:
        """Send a request and return the decoded response."""
        self.send(data)
        return response.decode(self.answer(), version=version, header=True, framed=True)

    def api_versions(self) -> Any:
        """Do an ApiVersions round trip, which shows that the log serves this connection."""
        return self.ask(hello(), ApiVersionsResponse, 0)

    def append(self, topic: str, values: list[bytes], partition: int = 0) -> int:
        """Produce with acks=all and return the base offset."""
        answer = self.ask(produce(topic, values, partition), ProduceResponse, 8)
        entry = answer.responses[0].partition_responses[0]
        assert entry.error_code == 0, entry
        return int(entry.base_offset)

    def read(self, topic: str, partition: int = 0, offset: int = 0, **options: int) -> bytes:
        """Fetch once and return the record bytes."""
        answer = self.ask(fetch(topic, partition, offset, **options), FetchResponse, 11)
        entry = answer.responses[0].partitions[0]
        assert entry.error_code == 0, entry
        return bytes(entry.records or b"")

    def is_closed_by_log(self, timeout_s: float = DEADLINE_S) -> bool:
        """Read until the log closes the connection. Return False on timeout."""
        self.socket.settimeout(timeout_s)
        try:
            while self.socket.recv(1 << 16):
                pass
        except TimeoutError:
            return False
        except ConnectionError:
            return True
        return True

    def close(self) -> None:
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def rss_bytes(pid: int) -> int:
    """Return the resident memory of a process."""
    return int(Path(f"/proc/{pid}/statm").read_text("ascii").split()[1]) * _PAGE


def cpu_s(pid: int) -> float:
    """Return the CPU seconds that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text("ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS


def open_files(pid: int) -> int:
    """Return the number of open file descriptors of a process."""
    return len(os.listdir(f"/proc/{pid}/fd"))


def open_sockets(pid: int) -> int:
    """Return the number of open sockets of a process. Unlike the file count, status writes do not affect it."""
    count = 0
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # The descriptor was closed after it was listed.
            count += os.readlink(descriptor).startswith("socket:")
    return count
