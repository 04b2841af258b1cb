"""Replacing identity files, reloading them in a service's TLS context, and explaining handshake errors."""

import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.tls.handshake_errors import explain_tls_error
from edgewater.tls.identity import server_context
from edgewater.tls.identity_files import replace_file
from edgewater.tls.service_context import common_name, get_service_context, verify_server_identity
from edgewater.tls.sockets import start_tls
from tests.support.data.certificates import Authority
from tests.support.wait import DEADLINE_S


@pytest.fixture(scope="module")
def ca() -> Authority:
    """The CA that all parties trust."""
    return Authority()


def met(identity: Path, context: ssl.SSLContext, host: str = "127.0.0.1") -> str:
    """Connect with `context` to a server with `identity`, and return the client's name as the server sees it."""
    names: list[str] = []
    here, there = socket.socketpair()

    def serve() -> None:
        try:
            with server_context(identity).wrap_socket(there, server_side=True) as server:
                names.append(common_name(server.getpeercert()))
                server.sendall(b"!")
        except OSError:
            there.close()

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        with closing(start_tls(here, context, host, DEADLINE_S)) as client:
            client.recv(1)
    finally:
        thread.join(DEADLINE_S)
    return names[0]


def test_replace_file_keeps_the_old_file_if_the_check_fails(tmp_path: Path) -> None:

    def wrong(file: Path) -> None:
        raise SettingsError(file.read_text())

    path = tmp_path / "certificate.pem"
    assert replace_file(path, "good")
    with pytest.raises(SettingsError, match="bad"):
        replace_file(path, "bad", check=wrong)
    assert [(file.name, file.read_text()) for file in tmp_path.iterdir()] == [("certificate.pem", "good")]


def test_empty_identity_disables_tls() -> None:
    assert get_service_context("", "service:log") is None


def test_existing_context_uses_a_renewed_certificate_once_it_is_complete(ca: Authority, tmp_path: Path) -> None:
    log = ca.identity(tmp_path / "log", "service:log")
    mine = ca.identity(tmp_path / "mine", "service:bridge")
    context = get_service_context(str(mine), "service:log")
    assert context is not None
    assert met(log, context) == "service:bridge"
    certificate = (mine / "certificate.pem").read_bytes()
    ca.identity(mine, "service:worker")
    whole = (mine / "certificate.pem").read_bytes()
    (mine / "certificate.pem").write_bytes(certificate)  # The new key is in place, but not its certificate.
    assert met(log, context) == "service:bridge"
    assert get_service_context(str(mine), "service:log") is not None  # A reconnect at this moment must not fail.
    (mine / "certificate.pem").write_bytes(whole)
    assert met(log, context) == "service:worker"


@pytest.mark.parametrize(
    ("make", "host", "expected"),
    [
        (
            lambda ca, folder: ca.identity(folder, "service:log", expired=True),
            "127.0.0.1",
            "its certificate has expired",
        ),
        (
            lambda ca, folder: ca.identity(folder, "service:log"),
            "192.0.2.1",
            "its certificate does not name this address",
        ),
        (lambda ca, folder: ca.identity(folder, "service:log"), "log.lan", "its certificate does not name this host"),
        (
            lambda ca, folder: Authority().identity(folder, "service:log", trusts=ca),
            "127.0.0.1",
            "its certificate was issued by an unknown CA",
        ),
    ],
    ids=["expired", "another address", "another name", "another authority"],
)
def test_invalid_server_certificate_is_explained_to_client_and_server(
    make: Callable[[Authority, Path], Path], host: str, expected: str, ca: Authority, tmp_path: Path
) -> None:
    log = make(ca, tmp_path / "log")
    context = get_service_context(str(ca.identity(tmp_path / "mine", "service:bridge")), "service:log")
    assert context is not None
    with pytest.raises(ssl.SSLError) as found:
        met(log, context, host)
    assert explain_tls_error(found.value).startswith(expected)
    with pytest.raises(SettingsError, match=f"cannot serve at {host}: its certificate "):
        verify_server_identity(str(log), host)


def test_server_without_tls_is_explained(ca: Authority, tmp_path: Path) -> None:
    context = get_service_context(str(ca.identity(tmp_path / "mine", "service:bridge")), "service:log")
    assert context is not None
    for answer in (b"HTTP/1.1 400 Bad Request\r\n\r\n", b""):
        here, there = socket.socketpair()
        there.sendall(answer)
        there.shutdown(socket.SHUT_WR)
        with closing(there), pytest.raises(OSError) as found:  # noqa: PT011 - its text is what is tested
            start_tls(here, context, "127.0.0.1", 5)
        assert (
            explain_tls_error(found.value) == "it speaks no TLS on this port; give both sides an identity, or neither"
        )


def test_valid_server_identity_returns_its_common_name(ca: Authority, tmp_path: Path) -> None:
    assert verify_server_identity(str(ca.identity(tmp_path, "service:log")), "localhost") == "service:log"
