"""Client and server TLS contexts from an identity folder."""

import contextlib
import ssl
import time
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.tls.identity import client_context, server_context
from tests.support.fakes.identities import TestedAuthority


@pytest.mark.parametrize("context", [client_context, server_context])
def test_missing_file_error_names_the_file_and_the_enroll_command(context: object, tmp_path: Path) -> None:
    assert callable(context)
    with pytest.raises(SettingsError, match=r"authorities\.pem No such file.*edgewater agent enroll"):
        context(tmp_path)


def test_invalid_pem_file_is_named_in_the_error(tmp_path: Path) -> None:
    (tmp_path / "authorities.pem").write_text("hello")
    with pytest.raises(SettingsError, match=r"authorities\.pem .*not a PEM file"):
        client_context(tmp_path)


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> str:
    """Return the client's name as the server sees it. Raise ssl.SSLError if either side rejects the other."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    here = client.wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
    there = server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(4):
        for end in (here, there):
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    subject = there.getpeercert()["subject"]
    return str(subject[0][0][1])


def test_revocation_renewal_and_new_trust_apply_at_the_next_handshake(tmp_path: Path) -> None:
    place = TestedAuthority(tmp_path, int(time.time()))
    server_folder = place.identity(tmp_path / "server", "service:mqtt", "127.0.0.1")
    client, server = client_context(place.identity(tmp_path / "client", "pump-7")), server_context(server_folder)
    assert shake_hands(client, server) == "pump-7"
    place.authority.revoke("pump-7", place.now_s)
    (server_folder / "revoked.pem").write_text(place.authority.revoked)
    with pytest.raises(ssl.SSLError, match="revoked"):
        shake_hands(client, server)
    place.identity(tmp_path / "client", "pump-8")
    assert shake_hands(client, server) == "pump-8"
    (tmp_path / "client" / "certificate.pem").write_text("half a file")
    assert shake_hands(client, server) == "pump-8", "what worked stays"


def test_device_certificate_is_rejected_for_a_server(tmp_path: Path) -> None:
    """A stolen device must not be able to impersonate the broker."""
    place = TestedAuthority(tmp_path, int(time.time()))
    client = client_context(place.identity(tmp_path / "client", "pump-7"))
    with pytest.raises(ssl.SSLError, match="certificate purpose"):
        shake_hands(client, server_context(place.identity(tmp_path / "thief", "pump-8")))
