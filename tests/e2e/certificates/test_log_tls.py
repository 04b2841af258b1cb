"""Test the embedded log with TLS: services connect, and rejected clients learn the reason."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psutil
import pytest

from edgewater.errors import RetryError
from edgewater.tls.identity import client_context
from edgewater.tls.sockets import start_tls
from stream_jobs.kafka.client import LogClient
from stream_jobs.kafka.connection import KafkaConnection
from tests.support.data.certificates import Authority
from tests.support.mistakes import mistake
from tests.support.processes import Product
from tests.support.services.servers import EmbeddedLog, EmbeddedMqtt
from tests.support.services.tls_chain import identities, join_step_group, send_through_pipeline
from tests.support.wait import DEADLINE_S, until

IDLE = 200


@pytest.fixture(scope="module")
def ca() -> Authority:
    return Authority()


@pytest.fixture(scope="module")
def own(ca: Authority, tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Return the identity folder of each client and server by name."""
    return identities(ca, tmp_path_factory.mktemp("identities"))


@pytest.fixture(scope="module")
def log(own: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedLog]:
    """Yield one TLS log for the whole module."""
    directory = tmp_path_factory.mktemp("log")
    with EmbeddedLog(directory / "log", directory / "run", "--identity", own["log"]) as server:
        yield server


def test_rows_reach_the_lake_once_through_a_tls_log(own: dict[str, str], log: EmbeddedLog, tmp_path: Path) -> None:
    with EmbeddedMqtt(tmp_path / "run") as mqtt:
        assert send_through_pipeline(tmp_path, mqtt.url, log.bootstrap_servers, own) == 150
    join_step_group(tmp_path, log.bootstrap_servers, own)


@pytest.mark.extended
def test_running_services_leave_a_revoked_log_and_return_to_its_new_certificate(ca: Authority, tmp_path: Path) -> None:
    own = identities(ca, tmp_path / "identities")
    run_dir = tmp_path / "run"

    def replace_certificate(bridge: Product, worker: Product) -> None:
        until(lambda: "partitions 0 from" in worker.tail(), what="the worker reads the log")
        for part in ("bridge", "worker"):
            ca.revoke(Path(own[part]), Path(own["log"]))
        until(lambda: "was revoked" in bridge.tail() and "was revoked" in worker.tail(), what="both give the reason")
        until(lambda: "ERROR aiokafka: Unable connect" in worker.tail(), what="Faust has left too")
        ca.identity(Path(own["log"]), "service:log")

    with EmbeddedLog(tmp_path / "log", run_dir, "--identity", own["log"]) as log, EmbeddedMqtt(run_dir) as mqtt:
        assert (
            send_through_pipeline(tmp_path, mqtt.url, log.bootstrap_servers, own, before_sending=replace_certificate)
            == 150
        )


def refusal(servers: str, identity: str) -> str:
    """Return the error message of a client that fails to connect."""
    with (
        pytest.raises(RetryError) as found,
        closing(LogClient(KafkaConnection(bootstrap_servers=servers, identity=identity))),
    ):
        pass
    return str(found.value)


@pytest.mark.extended
def test_rejected_tls_client_and_log_both_report_the_reason(
    ca: Authority, own: dict[str, str], log: EmbeddedLog, tmp_path: Path
) -> None:
    servers = log.bootstrap_servers
    expired = ca.identity(tmp_path / "expired", "service:worker", expired=True)
    assert "our certificate has expired; issue a new one" in refusal(servers, str(expired))
    other = Authority("another").identity(tmp_path / "other", "service:worker", trusts=ca)
    assert "it does not know our certificate's authority" in refusal(servers, str(other))
    assert "set identity to that of a service" in refusal(servers, own["pump"])
    stranger = ca.identity(tmp_path / "stranger", "service:worker", trusts=Authority("another"))
    assert "its certificate was issued by an unknown CA" in refusal(servers, str(stranger))
    # The client keeps retrying, and the log reports only five rejections of one kind per minute.
    assert "requires TLS; set identity" in refusal(servers, "")
    words = log.process.tail()
    for reason in ("is not TLS", "its certificate has expired", "that of 'pump'", "it does not know our certificate's"):
        assert reason in words


@pytest.mark.extended
def test_many_tls_connections_stay_open_and_are_served(own: dict[str, str], log: EmbeddedLog, record_property) -> None:
    context = client_context(Path(own["worker"]))
    process = psutil.Process(log.pid)
    before, clients = process.memory_info().rss, []
    for _ in range(IDLE):
        plain = socket.create_connection((log.host, log.port))
        clients.append(start_tls(plain, context, log.host, DEADLINE_S))
        clients[-1].sendall(bytes.fromhex("0000000a001200000000 0001ffff"))
        assert clients[-1].recv(100)
    each = (process.memory_info().rss - before) / IDLE / 1024
    record_property("log, idle TLS connection, KiB", each)
    until(lambda: log.status()["connections"] >= IDLE, what="all connections at once")
    for client in clients:
        client.close()


@pytest.mark.extended
def test_log_without_certificate_rejects_tls_clients_and_a_public_host(own: dict[str, str], tmp_path: Path) -> None:
    with EmbeddedLog(tmp_path / "log", tmp_path / "run") as plain:
        assert "it speaks no TLS on this port; check the port, and" in refusal(plain.bootstrap_servers, own["worker"])
        assert "this is TLS, but the log has no certificate" in plain.process.tail()
    everywhere = ("--port", "0", "--host", "0.0.0.0", "--advertised-host", "log.lan")
    found = mistake(tmp_path, "log", "run", "--dir", "l", *everywhere, debug=False)
    found.says(1, "host '0.0.0.0' can be reached from other machines", "give --identity")
