"""Devices enrol and renew only at the CA service, although other servers have certificates of the same CA."""

import contextlib
import http.server
import ssl
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edge_agent.enrollment.client import enroll, join, renew
from edgewater.errors import RejectError, RetryError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.enrollment_messages import CertificateGrant, encode
from edgewater.tls.identity_files import RENEWAL
from edgewater.tls.join_token import JoinToken
from edgewater_server.fleet.ca.https_server import CaServer
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.data.certificates import Authority
from tests.support.fakes.identities import TestedAuthority, request_for


@pytest.fixture
def ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TestedAuthority:
    monkeypatch.setattr(client, "make_key", generate_key)
    monkeypatch.setattr(client, "make_request", lambda key: request_for(key.read_text()))
    return TestedAuthority(tmp_path, int(time.time()))


@contextlib.contextmanager
def serving(server: http.server.HTTPServer | CaServer) -> Iterator[str]:
    with server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield f"https://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()
            thread.join()


def make_other_server(ca: TestedAuthority, folder: Path, name: str, posts: list[str]) -> http.server.HTTPServer:
    """Return a server with a valid certificate for `name`, which answers with an additional foreign CA."""
    body = encode(
        CertificateGrant("", ca.authority.authorities + Authority("foreign").pem.decode(), ca.authority.revoked)
    )

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self) -> None:
            posts.append(self.path)
            self.rfile.read(int(self.headers["Content-Length"]))
            self.do_GET()

    ca.identity(folder, name, "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "certificate.pem", folder / "key.pem")
    server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    return server


def read_files(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.is_file()}


@pytest.mark.parametrize("name", ["service:mqtt", "service:ca.2", "ca"])
def test_renewal_at_another_server_of_the_ca_changes_nothing(ca: TestedAuthority, tmp_path: Path, name: str) -> None:
    device, posts = ca.identity(tmp_path / "device", "pump-7"), list[str]()
    with serving(make_other_server(ca, tmp_path / "server", name, posts)) as url:
        (device / RENEWAL).write_text(url + "\n")
        before = read_files(device)
        with pytest.raises(RetryError, match=f"is not the CA service: its certificate is for .{name}."):
            renew(device)
    assert (read_files(device), posts) == (before, [])


def test_enrolment_and_joining_send_no_token_to_another_server(ca: TestedAuthority, tmp_path: Path) -> None:
    posts: list[str] = []
    with serving(make_other_server(ca, tmp_path / "server", "service:mqtt", posts)) as url:
        token = replace(ca.token("pump-7"), url=url)
        with pytest.raises(RetryError, match="is not the CA service"):
            enroll(token.text(), tmp_path / "enrolled")
        with pytest.raises(RetryError, match="is not the CA service"):
            join(JoinToken(parse_mqtt_url("mqtts://127.0.0.1"), token), tmp_path / "joined", "pump-8")
    assert posts == []


def test_joining_again_at_another_server_keeps_the_trusted_cas(ca: TestedAuthority, tmp_path: Path) -> None:
    device, posts = ca.identity(tmp_path / "device", "pump-7"), list[str]()
    (device / RENEWAL).write_text("https://127.0.0.1:1\ntoken earlier\n")
    with serving(make_other_server(ca, tmp_path / "server", "service:mqtt", posts)) as url:
        join(JoinToken(parse_mqtt_url("mqtts://127.0.0.1"), replace(ca.token("*"), url=url)), device, "pump-7")
    assert ((device / "authorities.pem").read_text(), posts) == (ca.authority.authorities, [])


def test_device_enrols_and_renews_at_the_ca_service(ca: TestedAuthority, tmp_path: Path) -> None:
    device = tmp_path / "device"
    with serving(
        CaServer(ca.authority, CaServerCertificate(ca.authority, lambda: ["127.0.0.1"]), CaSettings(port=0))
    ) as url:
        assert enroll(replace(ca.token("pump-7"), url=url).text(), device).name == "pump-7"
        ca.authority.rotate(ca.now_s)
        renew(device)
    assert (device / "authorities.pem").read_text().count("BEGIN CERTIFICATE") == 2


def test_ca_issues_its_own_name_to_nobody_else(ca: TestedAuthority, tmp_path: Path) -> None:
    with pytest.raises(RejectError, match="service:ca is reserved"):
        ca.token("service:ca", "127.0.0.1")
    with pytest.raises(RejectError, match="service:ca is reserved"):
        CertificateFolders(ca.authority).issue("service:ca", ["127.0.0.1"], tmp_path / "out", "", ca.now_s)
