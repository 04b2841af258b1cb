"""An identity's folder becomes TLS contexts for both ends, and what is missing in it is named."""

from __future__ import annotations

import contextlib
import ssl
import time
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.tls.identity import client_context, server_context
from tests.kit.identities import TestedAuthority


@pytest.mark.parametrize("context", [client_context, server_context])
def test_a_missing_file_is_named(context: object, tmp_path: Path) -> None:
    """An empty folder is no identity; the error has the file and the command that makes it."""
    assert callable(context)
    with pytest.raises(SettingsError, match=r"authorities\.pem No such file.*edgewater agent enroll"):
        context(tmp_path)


def test_a_file_that_is_no_certificate_is_named(tmp_path: Path) -> None:
    """So is one that holds something else."""
    (tmp_path / "authorities.pem").write_text("hello")
    with pytest.raises(SettingsError, match=r"authorities\.pem .*not a PEM file"):
        client_context(tmp_path)


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext) -> str:
    """The client's name as the server sees it; ssl.SSLError when one refuses the other."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    here = client.wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
    there = server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(4):
        for end in (here, there):
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    subject = there.getpeercert()["subject"]
    return str(subject[0][0][1])


def test_contexts_follow_their_folders(tmp_path: Path) -> None:
    """What is revoked, renewed or trusted anew while a process runs counts from its next handshake on."""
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


def test_a_device_is_no_server(tmp_path: Path) -> None:
    """A stolen device cannot play the broker: its certificate is good for clients only."""
    place = TestedAuthority(tmp_path, int(time.time()))
    client = client_context(place.identity(tmp_path / "client", "pump-7"))
    with pytest.raises(ssl.SSLError, match="certificate purpose"):
        shake_hands(client, server_context(place.identity(tmp_path / "thief", "pump-8")))
