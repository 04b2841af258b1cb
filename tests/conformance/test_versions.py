"""Which requests in which versions: what both logs say, and what they do with a version that they do not have."""

from __future__ import annotations

import socket
import struct
from pathlib import Path

import pytest

from edgewater_server.log_server.codec import SUPPORTED
from tests.kit.wait import DEADLINE_S

from .conftest import Log

API_VERSIONS, METADATA, FETCH, UNSUPPORTED_VERSION = 18, 3, 1, 35
NO_FIELDS = bytes(4)
"""A flexible header's tags, the two names of a client, and its tags: all empty."""
# Produce is said to begin at 0 by both, for librdkafka's sake (KAFKA-18659); neither takes what is below 3.
SAID_FOR_LIBRDKAFKA = {0: 3}


def asked(log: Log, key: int, version: int, body: bytes = b"") -> bytes:
    """The answer to one request, without its length; empty when the connection is closed instead."""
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
    """The error code and, for each request, its least and most version."""
    return parsed(asked(log, API_VERSIONS, 0))


def parsed(answer: bytes) -> tuple[int, dict[int, tuple[int, int]]]:
    """An answer to ApiVersions in version 0."""
    correlation_id, code, count = struct.unpack_from(">ihi", answer)
    assert correlation_id == 7
    keys = [struct.unpack_from(">hhh", answer, 10 + 6 * number) for number in range(count)]
    return code, {key: (least, most) for key, least, most in keys}


def test_no_client_of_kafka_is_too_old(any_log: Log) -> None:
    """What Apache Kafka 4 takes at least (clients from 2.1 on, KIP-896) the embedded log takes too, or an older one."""
    code, versions = versions_of(any_log)
    assert code == 0
    for key, (_, least, most) in SUPPORTED.items():
        said_least, said_most = versions[key]
        assert said_least <= most
        assert least <= max(said_least, SAID_FOR_LIBRDKAFKA.get(key, 0)), key
        assert most <= said_most, key


def test_the_documentation_has_these_versions(any_log: Log) -> None:
    """The table of requests in clients.md, with the versions of both."""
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


def test_an_unknown_version_of_the_first_request(any_log: Log) -> None:
    """ApiVersions in a version of the future is answered in version 0 with UNSUPPORTED_VERSION and what there is."""
    code, versions = parsed(asked(any_log, API_VERSIONS, 99, NO_FIELDS))
    assert code == UNSUPPORTED_VERSION
    assert API_VERSIONS in versions


@pytest.mark.parametrize(("key", "version"), [(FETCH, 0), (FETCH, 3), (FETCH, 99), (METADATA, 99), (999, 0)])
def test_an_unknown_version_of_another_request(any_log: Log, key: int, version: int) -> None:
    """The protocol has no answer to it: the connection is closed, and only that."""
    assert asked(any_log, key, version, bytes(64)) == b""
    assert versions_of(any_log)[0] == 0
