"""The embedded log with an identity: services work as without, and everybody else is told what is wrong."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from edgewater.errors import RetryError
from edgewater.tls.identity import client_context
from edgewater.tls.sockets import secured
from stream_jobs.kafka_client import LogClient
from tests.kit.certificates import Authority
from tests.kit.mistakes import mistake
from tests.kit.services import EmbeddedLog, EmbeddedMqtt
from tests.kit.tls_chain import identities, landed
from tests.kit.wait import DEADLINE_S, until

pytestmark = pytest.mark.long

IDLE = 200


@pytest.fixture(scope="module")
def ca() -> Authority:
    """Whom everybody trusts here."""
    return Authority()


@pytest.fixture(scope="module")
def own(ca: Authority, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Everybody's folder."""
    return identities(ca, tmp_path_factory.mktemp("identities"))


@pytest.fixture(scope="module")
def log(own: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedLog]:
    """One log for all tests here."""
    directory = tmp_path_factory.mktemp("log")
    with EmbeddedLog(directory / "log", directory / "run", "--identity", own["log"]) as server:
        yield server


def test_rows_land_over_tls(own: dict[str, str], log: EmbeddedLog, tmp_path: Path) -> None:
    """A device's batches come through bridge, log and worker into the lake, each row once."""
    with EmbeddedMqtt(tmp_path / "run") as mqtt:
        assert landed(tmp_path, mqtt.url, log.bootstrap_servers, own) == 150


def refusal(servers: str, identity: str) -> str:
    """What a client is told."""
    with pytest.raises(RetryError) as found, closing(LogClient(servers, identity=identity)):
        pass
    return str(found.value)


def test_who_is_refused_is_told_why(ca: Authority, own: dict[str, str], log: EmbeddedLog, tmp_path: Path) -> None:
    """An expired certificate, one of another authority, a device's, a log that nobody knows, and plain text;
    the log's own words have the reason too."""
    servers = log.bootstrap_servers
    expired = ca.identity(tmp_path / "expired", "service:worker", expired=True)
    assert "our certificate has expired; issue a new one" in refusal(servers, str(expired))
    other = Authority("another").identity(tmp_path / "other", "service:worker", trusts=ca)
    assert "it does not know our certificate's authority" in refusal(servers, str(other))
    assert "set identity to that of a service" in refusal(servers, own["pump"])
    stranger = ca.identity(tmp_path / "stranger", "service:worker", trusts=Authority("another"))
    assert "its certificate was issued by an unknown CA" in refusal(servers, str(stranger))
    # It tries again and again, and the log names five refusals of a kind a minute.
    assert "requires TLS; set identity" in refusal(servers, "")
    words = log.process.tail()
    for reason in ("is not TLS", "its certificate has expired", "that of 'pump'", "it does not know our certificate's"):
        assert reason in words


def test_many_tls_connections_stay_open_and_are_served(own: dict[str, str], log: EmbeddedLog, record_property) -> None:
    context = client_context(Path(own["worker"]))
    process = psutil.Process(log.pid)
    before, clients = process.memory_info().rss, []
    for _ in range(IDLE):
        plain = socket.create_connection((log.host, log.port))
        clients.append(secured(plain, context, log.host, DEADLINE_S))
        clients[-1].sendall(bytes.fromhex("0000000a001200000000 0001ffff"))
        assert clients[-1].recv(100)
    each = (process.memory_info().rss - before) / IDLE / 1024
    record_property("log, idle TLS connection, KiB", each)
    until(lambda: log.status()["connections"] >= IDLE, what="all connections at once")
    for client in clients:
        client.close()


def test_a_log_without_an_identity(own: dict[str, str], tmp_path: Path) -> None:
    """It speaks no TLS, says so to those who try, and does not listen where other machines reach it."""
    with EmbeddedLog(tmp_path / "log", tmp_path / "run") as plain:
        assert "it speaks no TLS on this port; give both sides an identity" in refusal(
            plain.bootstrap_servers, own["worker"]
        )
        assert "this is TLS, but the log has no certificate" in plain.process.tail()
    everywhere = ("--port", "0", "--host", "0.0.0.0", "--advertised-host", "log.lan")
    found = mistake(tmp_path, "log", "run", "--dir", "l", *everywhere, debug=False)
    found.says(1, "host '0.0.0.0' can be reached from other machines", "give --identity")
