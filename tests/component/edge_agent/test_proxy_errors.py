"""What the CA's client and the MQTT connection report if a real proxy does not let them through."""

import contextlib
import queue
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.enrollment.client import enroll, renew
from edge_agent.uplink.mqtt_connection import ConnectionEvent, Disconnected, UplinkConnection
from edgewater.errors import RetryError
from edgewater.tls.certificate_names import MQTT_SERVICE
from edgewater.tls.http_proxy import HttpProxy, parse_proxy
from edgewater.tls.identity import client_context
from edgewater.tls.identity_files import CERTIFICATE, KEY, RENEWAL
from tests.support.data.certificates import Authority
from tests.support.fakes.identities import TestedAuthority
from tests.support.ports import free_port
from tests.support.required import requires
from tests.support.services.proxies import PROXY_PASSWORD, run_tinyproxy
from tests.support.wait import DEADLINE_S

HOST = "127.0.0.1"
Attempt = Callable[[Path, int, HttpProxy], str]


@pytest.fixture
def inspector_port(tmp_path: Path) -> Iterator[int]:
    """A server that behaves like TLS inspection: it has a certificate of another CA, and sends an error page."""
    identity = Authority().identity(tmp_path / "inspector", "inspector", hosts=[HOST])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity / CERTIFICATE, identity / KEY)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            # Most clients end the handshake.
            with contextlib.suppress(OSError), context.wrap_socket(self.request, server_side=True) as connection:
                connection.recv(4096)
                connection.sendall(b"HTTP/1.1 503 Untrusted\r\nContent-Length: 6\r\n\r\n<html>")

    with socketserver.TCPServer((HOST, 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server.server_address[1]
        server.shutdown()
        thread.join()


@pytest.fixture
def proxy(tmp_path: Path, inspector_port: int) -> Iterator[HttpProxy | None]:
    requires("openssl")
    with run_tinyproxy(tmp_path, inspector_port) as url:
        yield parse_proxy(url)


def fail_to_enroll(folder: Path, port: int, proxy: HttpProxy) -> str:
    token = replace(TestedAuthority(folder).token("pump-7"), url=f"https://{HOST}:{port}")
    with pytest.raises(RetryError) as raised:
        enroll(token.text(), folder / "identity", proxy)
    return str(raised.value)


def fail_to_renew(folder: Path, port: int, proxy: HttpProxy) -> str:
    identity = TestedAuthority(folder).identity(folder / "identity", "pump-7")
    (identity / RENEWAL).write_text(f"https://{HOST}:{port}\n")
    with pytest.raises(RetryError) as raised:
        renew(identity, proxy)
    return str(raised.value)


def fail_to_connect(folder: Path, port: int, proxy: HttpProxy) -> str:
    events: queue.Queue[ConnectionEvent] = queue.Queue()
    connection = UplinkConnection(
        f"mqtts://{HOST}:{port}",
        client_id="pump-7",
        topic="edgewater/ack/pump-7",
        deliver=events.put,
        queued_bytes_max=0,
        tls=client_context(TestedAuthority(folder).identity(folder / "identity", "pump-7"), MQTT_SERVICE),
        proxy=proxy,
    )
    connection.start()
    event = events.get(timeout=DEADLINE_S)
    connection.close()
    assert isinstance(event, Disconnected)
    assert connection.was_rejected == ("TLS" in event.reason)
    return event.reason


@pytest.mark.parametrize("attempt", [fail_to_enroll, fail_to_renew, fail_to_connect])
def test_each_refusal_has_its_own_message_without_the_password(
    attempt: Attempt, proxy: HttpProxy, inspector_port: int, tmp_path: Path
) -> None:
    other_port = free_port()
    cases = {
        f"forbids connections to {HOST}:{other_port} (403)": (other_port, proxy),
        "requires a login (407)": (inspector_port, replace(proxy, login=b"")),
        "rejects the user or the password": (inspector_port, replace(proxy, login=proxy.login + b"x")),
        "cannot be reached: Connection refused": (inspector_port, replace(proxy, port=other_port)),
        "seems to open TLS": (inspector_port, proxy),
    }
    for number, (expected, (port, tried_proxy)) in enumerate(cases.items()):
        message = attempt(tmp_path / str(number), port, tried_proxy)
        assert f"the proxy {tried_proxy} {expected}" in message
        assert PROXY_PASSWORD not in message
