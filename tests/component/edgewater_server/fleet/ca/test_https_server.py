"""Test that the CA's HTTPS server limits anonymous clients and survives arbitrary input."""

import dataclasses
import http.client
import json
import random
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from edge_agent.enrollment import client
from edgewater.errors import RetryError
from edgewater.tls.enrollment_messages import REQUEST_BYTES_MAX, EnrollRequest, encode
from edgewater.tls.identity import client_context
from edgewater_server.fleet.ca import server_certificate, x509
from edgewater_server.fleet.ca.https_server import CaServer
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.cases import as_extended
from tests.support.fakes.identities import DAY_S, TestedAuthority, request_for
from tests.support.required import requires
from tests.support.wait import DEADLINE_S, until


class Bench:
    """A CA server on a free port."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.place = TestedAuthority(directory, int(time.time()))
        settings = CaSettings(port=0, connections_max=3, request_timeout_s=DEADLINE_S, invalid_tokens_max=5)
        self.server = CaServer(
            self.place.authority,
            CaServerCertificate(self.place.authority, lambda: ["127.0.0.1", "localhost"]),
            settings,
        )
        self.strangers = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.strangers.load_verify_locations(cadata=self.place.authority.authorities)

    def ask(self, path: str, body: bytes = b"", context: ssl.SSLContext | None = None) -> tuple[int, dict[str, str]]:
        """Send a POST request and return the response's status and body."""
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.server.port, timeout=DEADLINE_S, context=context or self.strangers
        )
        try:
            connection.request("POST", path, body)
            response = connection.getresponse()
            return response.status, json.loads(response.read())
        finally:
            connection.close()

    def enrol(self, secret: bytes) -> int:
        """Send an enrollment request and return the HTTP status."""
        return self.ask("/enrol", encode(EnrollRequest(secret, request_for(generate_key()))))[0]


@pytest.fixture
def bench(tmp_path: Path) -> Iterator[Bench]:
    found = Bench(tmp_path)
    with found.server:
        thread = threading.Thread(target=found.server.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        yield found
        found.server.shutdown()
        thread.join()


def test_wrong_tokens_are_rate_limited_per_address_and_not_logged(
    bench: Bench, caplog: pytest.LogCaptureFixture
) -> None:
    token = bench.place.token("pump-7")
    assert bench.enrol(token.secret) == 200
    assert [bench.enrol(bytes([number]) * 20) for number in range(5)] == [403] * 5
    status, answer = bench.ask("/enrol", encode(EnrollRequest(token.secret, "")))
    assert (status, answer) == (403, {"reason": "too many wrong tokens came from this address; wait a minute"})
    bench.server.attempts._failures.clear()
    assert bench.ask("/enrol", encode(EnrollRequest(token.secret, "")))[1]["reason"].startswith(
        "this is not a signing request"
    )
    assert caplog.text.count("presented an unknown token") == 5
    assert str(token.secret) not in caplog.text


def test_device_exchanges_a_certificate_from_the_future_unless_it_is_revoked(bench: Bench, tmp_path: Path) -> None:
    bench.place.now_s += 365 * DAY_S
    for name in ("pump-7", "stolen"):
        folder = bench.place.identity(tmp_path / name, name)
        (folder / "renewal.url").write_text(f"https://127.0.0.1:{bench.server.port}")
    bench.place.authority.revoke("stolen", bench.place.now_s)
    bench.place.authority.store.set_settings(contact_s=0)

    assert client.renew(tmp_path / "pump-7").from_s < time.time()
    assert bench.place.authority.store.setting("contact_s") > 0
    with pytest.raises(RetryError):
        client.renew(tmp_path / "stolen")
    assert len(bench.place.authority.store.certificates("stolen")) == 1


@pytest.mark.parametrize("days", [365, -365, *as_extended(20 * 365)])
def test_server_is_accepted_once_its_clock_is_right_again(
    bench: Bench, days: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_certificate, "CHECK_INTERVAL_S", 0)
    wrong_clock = SimpleNamespace(time=lambda: time.time() + days * DAY_S, monotonic=time.monotonic)
    monkeypatch.setattr(server_certificate, "time", wrong_clock)
    if days == 365:  # This looks the same as a device whose clock is behind.
        assert bench.enrol(bench.place.token("fan").secret) == 200
    else:
        with pytest.raises((ssl.SSLError, ConnectionError)):
            bench.ask("/renew")

    monkeypatch.setattr(server_certificate, "time", time)
    assert bench.enrol(bench.place.token("pump-7").secret) == 200


@pytest.mark.parametrize(("created_days", "repaired_days"), [(365, 0), (-10, -365)])
def test_ca_of_an_earlier_release_is_backdated_and_keeps_its_tokens(
    bench: Bench, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, created_days: int, repaired_days: int
) -> None:
    requires("openssl")
    authority, now_s = bench.place.authority, bench.place.now_s
    to_datetime = x509._to_datetime
    with monkeypatch.context() as earlier_release:  # It wrote its clock's time where today's writes 1970.
        earlier_release.setattr(x509, "_to_datetime", lambda at_s: to_datetime(at_s or now_s + created_days * DAY_S))
        authority.store.execute(
            "UPDATE authorities SET certificate = ?", authority.signer(1).backdate_own_certificate()
        )
        authority.update_revocation_lists(now_s)
    url = f"https://127.0.0.1:{bench.server.port}"
    token = authority.create_token("pump-7", (), url, 3600, now_s)

    assert CertificateFolders(authority).refresh(now_s + repaired_days * DAY_S) == []

    if created_days > 0:  # No device accepts the certificate that the first token pins.
        token = authority.create_token("pump-7", (), url, 3600, now_s)
    assert client.enroll(token.text(), tmp_path / "pump") == client.renew(tmp_path / "pump")
    assert x509.read_revocation_list_date(authority.revoked) == 0


def test_renewal_requires_a_client_certificate_from_this_ca(bench: Bench, tmp_path: Path) -> None:
    assert bench.ask("/renew")[1] == {"reason": "present the certificate that is to be renewed"}
    mine = bench.place.identity(tmp_path / "mine", "pump-7")
    assert bench.ask("/renew", b'{"trusts":""}', client_context(mine))[0] == 200
    other = TestedAuthority(tmp_path / "other", int(time.time())).identity(tmp_path / "theirs", "pump-7")
    (other / "authorities.pem").write_text(bench.place.authority.authorities)
    with pytest.raises((ssl.SSLError, ConnectionError)):
        bench.ask("/renew", b'{"trusts":""}', client_context(other))


def test_oversized_slow_and_excess_requests_are_rejected(bench: Bench) -> None:
    large = http.client.HTTPSConnection("127.0.0.1", bench.server.port, timeout=DEADLINE_S, context=bench.strangers)
    large.putrequest("POST", "/enrol")
    large.putheader("Content-Length", str(REQUEST_BYTES_MAX + 1))
    large.endheaders()
    assert large.getresponse().status == 413
    large.close()
    until(lambda: bench.server._connection_slots._value == 3, what="the thread to end")  # type: ignore[attr-defined]
    slow = [socket.create_connection(("127.0.0.1", bench.server.port), timeout=DEADLINE_S) for _ in range(3)]
    until(lambda: bench.server._connection_slots._value == 0, what="three threads")  # type: ignore[attr-defined]
    with pytest.raises((ssl.SSLError, ConnectionError)):
        bench.ask("/renew")
    for one in slow:
        one.close()
    until(lambda: bench.server._connection_slots._value == 3, what="the threads to end")  # type: ignore[attr-defined]
    assert bench.ask("/renew")[0] == 403
    bench.server.settings = dataclasses.replace(bench.server.settings, request_timeout_s=0.1)
    with socket.create_connection(("127.0.0.1", bench.server.port), timeout=DEADLINE_S) as silent:
        assert silent.recv(10) == b"", "closed without a word"


def test_arbitrary_input_causes_no_server_error(bench: Bench, seed: int) -> None:
    bench.server.attempts._max = 10_000
    settings = bench.server.settings
    # Who announces more than it sends is waited for.
    bench.server.settings = dataclasses.replace(settings, request_timeout_s=0.3)
    generator = random.Random(seed)
    good = b'POST /enrol HTTP/1.1\r\nHost: x\r\nContent-Length: 40\r\n\r\n{"secret": "AAAA", "request": "-----BEG"}'
    for number in range(60):
        data = bytearray(good)
        for _ in range(generator.randrange(1, 12)):
            place = generator.randrange(len(data))
            data[place : place + generator.randrange(4)] = generator.randbytes(generator.randrange(4))
        with socket.create_connection(("127.0.0.1", bench.server.port), timeout=DEADLINE_S) as plain:
            try:
                if number % 5 == 0:
                    plain.sendall(data)
                    plain.shutdown(socket.SHUT_WR)
                    plain.recv(1000)
                    continue
                with bench.strangers.wrap_socket(plain, server_hostname="127.0.0.1") as secure:
                    secure.sendall(data)
                    answer = secure.recv(1000)
            except OSError:
                continue
        assert b" 500 " not in answer, (number, bytes(data))
    bench.server.settings = settings
    assert bench.enrol(bench.place.token("pump-7").secret) == 200
