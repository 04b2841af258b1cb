"""Test which API versions both logs advertise, and how they handle an unsupported version."""

import socket
import struct
from pathlib import Path

import pytest

from edgewater_server.brokers.log_server.codec import SUPPORTED
from tests.support.wait import DEADLINE_S

from .conftest import Log

API_VERSIONS, METADATA, FETCH, UNSUPPORTED_VERSION = 18, 3, 1, 35
NO_FIELDS = bytes(4)
"""Four empty fields: the tags of a flexible header, the client's software name and version, and the request's tags."""
# Both logs advertise Produce from version 0 for librdkafka's sake (KAFKA-18659), but accept it only from version 3.
SAID_FOR_LIBRDKAFKA = {0: 3}


def asked(log: Log, key: int, version: int, body: bytes = b"") -> bytes:
    """Send one request and return the response without its length, or b"" if the connection is closed instead."""
    host, port = log.bootstrap.split(":")
    request = struct.pack(">hhih", key, version, 7, 4) + b"test" + body
    with socket.create_connection((host, int(port)), timeout=DEADLINE_S) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        received = b""
        while len(received) < 4 or len(received) < 4 + struct.unpack_from(">i", received)[0]:
            more = connection.recv(65536)
            if not more:
                return b""
            received += more
    return received[4:]


def versions_of(log: Log) -> tuple[int, dict[int, tuple[int, int]]]:
    """Return the error code, and the lowest and highest version of each API."""
    return parsed(asked(log, API_VERSIONS, 0))


def parsed(answer: bytes) -> tuple[int, dict[int, tuple[int, int]]]:
    """Parse an ApiVersions response of version 0."""
    correlation_id, code, count = struct.unpack_from(">ihi", answer)
    assert correlation_id == 7
    keys = [struct.unpack_from(">hhh", answer, 10 + 6 * number) for number in range(count)]
    return code, {key: (least, most) for key, least, most in keys}


def test_embedded_log_accepts_the_oldest_versions_that_kafka_4_accepts(any_log: Log) -> None:
    """Those are the versions of clients from 2.1 on (KIP-896)."""
    code, versions = versions_of(any_log)
    assert code == 0
    for key, (_, least, most) in SUPPORTED.items():
        said_least, said_most = versions[key]
        assert said_least <= most
        assert least <= max(said_least, SAID_FOR_LIBRDKAFKA.get(key, 0)), key
        assert most <= said_most, key


def test_clients_md_lists_the_advertised_versions(any_log: Log) -> None:
    page = Path(__file__).with_name("clients.md").read_text("utf-8")
    _, versions = versions_of(any_log)
    for key, (request, least, most) in SUPPORTED.items():
        name = request.__name__.removesuffix("Request")
        said_least, said_most = versions[key]
        said_least = max(said_least, SAID_FOR_LIBRDKAFKA.get(key, 0))
        line = f"| {name} | {least} - {most} | "
        expected = line if any_log.kind == "embedded" else f"{said_least} - {said_most} |\n"
        (found,) = [each for each in page.splitlines(keepends=True) if each.startswith(line)]
        assert expected in found


def test_future_api_versions_request_gets_unsupported_version(any_log: Log) -> None:
    code, versions = parsed(asked(any_log, API_VERSIONS, 99, NO_FIELDS))
    assert code == UNSUPPORTED_VERSION
    assert API_VERSIONS in versions


@pytest.mark.parametrize(("key", "version"), [(FETCH, 0), (FETCH, 3), (FETCH, 99), (METADATA, 99), (999, 0)])
def test_unsupported_version_of_another_request_closes_the_connection(any_log: Log, key: int, version: int) -> None:
    assert asked(any_log, key, version, bytes(64)) == b""
    assert versions_of(any_log)[0] == 0
