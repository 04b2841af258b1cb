"""A client connects although one of its bootstrap servers has been lost with its machine."""

import random
import socket

import pytest

from stream_jobs.kafka.client.connecting import create_client
from stream_jobs.kafka.client.kafka_python import KafkaAdminClient
from tests.support.services.servers import EmbeddedLog


def test_client_that_tries_a_silent_server_first_connects_to_another(
    embedded_log: EmbeddedLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        wanted_ports = [port, port]
        choose = random.choice

        def choose_silent_twice(nodes):
            silent_nodes = [node for node in nodes if getattr(node, "port", 0) in wanted_ports]
            if not silent_nodes:
                return choose(nodes)
            wanted_ports.pop()
            return silent_nodes[0]

        monkeypatch.setattr(random, "choice", choose_silent_twice)
        create_client(KafkaAdminClient, f"127.0.0.1:{port},{embedded_log.bootstrap_servers}").close()

    assert wanted_ports == []
