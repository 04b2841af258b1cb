"""Every TLS client of the product, as a function that connects once, and a server that records what it is sent."""

import asyncio
import contextlib
import queue
import select
import socketserver
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import urllib3
from aiokafka.conn import create_conn
from kafka import KafkaProducer

import edgewater
from edge_agent.connection_factory import AgentConnectionFactory
from edge_agent.enrollment.client import renew
from edge_agent.install.doctor_probes import _probe_broker
from edge_agent.settings import AgentSettings
from edgewater_server.alarms.definition.addresses import parse_web_address
from edgewater_server.alarms.definition.config_types import Receiver
from edgewater_server.alarms.receivers import kafka, mqtt_rows, smtp_client, webhook
from edgewater_server.alarms.receivers.failures import describe_delivery_error
from edgewater_server.fleet.controller.client import ControllerClient
from edgewater_server.fleet.gateway.client import create_connection
from edgewater_server.operations.doctor.collect import _inspect_identity
from stream_jobs.ingest.mqtt_client.connection import MqttConnection
from stream_jobs.kafka.client.connecting import _build_security_configs, create_client
from stream_jobs.kafka.connection import KafkaConnection
from stream_jobs.worker.consuming.faust_source import _create_credentials
from tests.support.wait import DEADLINE_S, until

TIMEOUT_S = DEADLINE_S


@contextlib.contextmanager
def serve_tls(identity: Path, handle: Callable[[ssl.SSLSocket], object]) -> Iterator[str]:
    """Serve on loopback, and yield the address. `handle` gets each connection before its handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity / "certificate.pem", identity / "key.pem")

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            self.request.settimeout(TIMEOUT_S)
            with (
                contextlib.suppress(OSError),  # A client that refuses the server may reset the connection.
                context.wrap_socket(self.request, server_side=True, do_handshake_on_connect=False) as connection,
            ):
                handle(connection)

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.002,))
        thread.start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
            thread.join()


@dataclass(frozen=True)
class TlsClient:
    """`connect` takes an address and an identity folder, and returns or raises what the user would be told."""

    service: str | None
    connect: Callable[[str, Path], object]
    greeting: bytes = b""

    def try_server(self, server: Path, identity: Path) -> tuple[bytes, str]:
        """Return what the client sends to a server that hangs up after the first bytes, and the client's message."""
        received = bytearray()

        def record(connection: ssl.SSLSocket) -> None:
            connection.do_handshake()
            connection.sendall(self.greeting)
            received.extend(connection.recv(4096))

        with serve_tls(server, record) as address:
            try:
                outcome = self.connect(address, identity)
            except Exception as error:  # noqa: BLE001 - each library has its own, and the test checks the message
                outcome = error
        return bytes(received), str(outcome)


def _connect_agent(address: str, identity: Path | str) -> object:
    url = f"mqtts://{address}"
    events: queue.Queue[object] = queue.Queue()
    factory = AgentConnectionFactory(AgentSettings(mqtt=url, identity=str(identity)), "pump-7")
    with contextlib.closing(factory(url, events.put)) as connection:
        connection.start()
        return events.get(timeout=TIMEOUT_S)


def _connect_service(address: str, identity: Path | str) -> str:
    connection = MqttConnection(f"mqtts://{address}", "bridge", ["t"], lambda *_: True, identity=str(identity))

    def find_problem() -> str:
        connection.tick(time.monotonic())
        poll = select.poll()
        connection.register(poll, reading=True)
        connection.exchange(dict(poll.poll(1)), 10, lambda: True)
        return connection.problem

    with contextlib.closing(connection):
        return until(find_problem, what="the connection ends")


def _connect_log(address: str, identity: Path) -> None:
    create_client(KafkaProducer, KafkaConnection(bootstrap_servers=address, identity=str(identity)))


def _connect_log_with_ca_file(address: str, identity: Path) -> None:
    create_client(KafkaProducer, KafkaConnection(bootstrap_servers=address, ca_file=str(identity / "authorities.pem")))


def _connect_kafka_python(address: str, identity: Path) -> None:
    """Connect as the library does to further nodes and after an outage, when our own probe does not come first."""
    connection = KafkaConnection(bootstrap_servers=address, identity=str(identity))
    KafkaProducer(bootstrap_timeout_ms=1000, **_build_security_configs(connection, connection.create_tls_context()))


def _connect_aiokafka(address: str, identity: Path) -> None:
    credentials = _create_credentials(KafkaConnection(bootstrap_servers=address, identity=str(identity)))
    host, port = address.split(":")
    asyncio.run(create_conn(host, int(port), ssl_context=credentials.context, security_protocol="SSL"))


def _renew(address: str, identity: Path) -> None:
    (identity / "renewal.url").write_text(f"https://{address}\n")
    renew(identity)


def _call_gateway(address: str, identity: Path) -> None:
    with contextlib.closing(create_connection(f"https://{address}", identity, TIMEOUT_S, "--identity")) as connection:
        connection.request("GET", "/calls/")
        connection.getresponse()


def _query_remote_lake(address: str, identity: Path) -> None:
    with edgewater.open(f"https://{address}", ca=identity / "authorities.pem") as lake:
        lake.query("SELECT 1").arrow()


def _run_device_doctor(address: str, identity: Path) -> object:
    return _probe_broker(f"mqtts://{address}", AgentSettings(), "pump-7", identity, ask=False)


def _make_receiver(**fields: Any) -> Receiver:
    return Receiver(name="out", kind="", places=("topic",), **fields)


def _notify_mqtt(address: str, identity: Path) -> None:
    list(mqtt_rows.send(_make_receiver(server=f"mqtts://{address}", identity=str(identity)), []))


def _notify_kafka(address: str, identity: Path) -> None:
    kafka.connect(_make_receiver(server=address, tls=True, identity=str(identity)))


def _notify_mail(address: str, identity: Path) -> None:
    receiver = _make_receiver(mail={"server": f"smtps://{address}"}, ca_file=str(identity / "authorities.pem"))
    with smtp_client.connect(receiver):
        pass


def _notify_webhook(address: str, identity: Path) -> object:
    url = f"https://{address}"
    receiver = _make_receiver(identity=str(identity), ca_file=str(identity / "authorities.pem"))
    with webhook._create_pool(receiver, parse_web_address(url)) as pool:
        try:
            return pool.request("POST", url)
        except urllib3.exceptions.HTTPError as error:
            return describe_delivery_error(error)


CLIENTS = {
    "agent": TlsClient("service:mqtt", _connect_agent),
    "agent with SSL_CERT_FILE": TlsClient("service:mqtt", lambda address, _: _connect_agent(address, "")),
    "service": TlsClient("service:mqtt", _connect_service),
    "service with SSL_CERT_FILE": TlsClient("service:mqtt", lambda address, _: _connect_service(address, "")),
    "log": TlsClient("service:log", _connect_log),
    "log with ca_file": TlsClient("service:log", _connect_log_with_ca_file),
    "kafka-python": TlsClient("service:log", _connect_kafka_python),
    "aiokafka": TlsClient("service:log", _connect_aiokafka),
    "renewal": TlsClient("service:ca", _renew),
    "controller": TlsClient("service:controller", lambda *arguments: ControllerClient(*arguments).list_deployments()),
    "gateway": TlsClient("service:gateway", _call_gateway),
    "remote lake": TlsClient("service:console", _query_remote_lake),
    "device doctor": TlsClient("service:mqtt", _run_device_doctor),
    "security audit": TlsClient(
        "service:mqtt", lambda address, folder: _inspect_identity(folder, [f"mqtts://{address}"])
    ),
    "mqtt receiver": TlsClient("service:mqtt", _notify_mqtt),
    "kafka receiver": TlsClient("service:log", _notify_kafka),
    "mail receiver": TlsClient(None, _notify_mail, greeting=b"220 ready\r\n"),
    "webhook receiver": TlsClient(None, _notify_webhook),
}
