"""The line by which machines join: read whole or not at all, good for several, each under a name that is free."""

from __future__ import annotations

import threading
import time
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edge_agent.enrollment.client import join, renew
from edge_agent.enrollment.join import joined
from edge_agent.settings import AgentSettings
from edgewater.errors import DecodeError, RejectError, RetryError, SettingsError, StopError
from edgewater.tls.identity import client_context, holder_of
from edgewater.tls.join_token import Joining
from edgewater_server.ca.authority import ANY_DEVICE
from edgewater_server.ca.https_server import Server
from edgewater_server.ca.join_token import invitation
from edgewater_server.ca.server_certificate import ServerIdentity
from edgewater_server.ca.settings import CaSettings
from edgewater_server.ca.x509 import new_key
from tests.kit.identities import DAY_S, LIFE_S, TestedAuthority, asked_directly, request_for

HOUR_S = 3600


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TestedAuthority:
    """An authority that devices ask without a network."""
    return asked_directly(tmp_path, monkeypatch)


def line_of(place: TestedAuthority, broker: str = "10.0.0.5:8883") -> Joining:
    """A new line, as a machine reads it."""
    place.authority.store.keep(url="https://10.0.0.5:8443", mqtt=broker)
    return Joining.read(invitation(place.authority, HOUR_S, place.now_s).rpartition(" ")[2])


def test_a_line_is_read_whole_or_not_at_all(place: TestedAuthority) -> None:
    """It says broker and authority; with a character less or another one it is refused, and not repeated."""
    line = line_of(place, "[fd00::2]:8883")
    text = line.text()
    assert (str(line.broker), line.token.url) == ("mqtts://[fd00::2]:8883", "https://[fd00::2]:8443")
    assert Joining.read(f" {text[:30]}\n{text[30:]} ") == line, "as a terminal wraps it"
    other = text[:-9] + ("a" if text[-9] != "a" else "b") + text[-8:]
    for wrong in (
        other,
        text[:-1],
        text[1:-9],
        text.replace("#", ""),
        text.partition("#")[0],
        "",
        "a#b",
        "mqtts://" + text,
    ):
        with pytest.raises(DecodeError, match="`edgewater enroll` on that machine prints another") as caught:
            Joining.read(wrong)
        assert line.token.secret.hex() not in str(caught.value)
        assert text[-20:] not in str(caught.value)


def test_several_machines_join_and_go_on(place: TestedAuthority, tmp_path: Path) -> None:
    """Each gets its own name; the same line goes on where it was used, after its end too, and elsewhere says so."""
    line, pump, lamp = line_of(place), tmp_path / "identity", tmp_path / "lamp"
    assert join(line, pump, "pump-7").name == "pump-7"
    assert join(line, lamp, "lamp").name == "lamp"
    client_context(pump)
    with pytest.raises(StopError, match=r"pump-7 is the name of another machine already; add --device .* ca revoke"):
        join(line, tmp_path / "third", "pump-7")
    certificate = (pump / "certificate.pem").read_text()
    place.now_s += 2 * HOUR_S
    assert join(line, pump, "host-name").name == "pump-7"
    assert (pump / "certificate.pem").read_text() == certificate
    with pytest.raises(StopError, match=r"expired on .*; make one with `edgewater enroll`$"):
        join(line, tmp_path / "third", "third")
    place.now_s += LIFE_S
    assert join(line_of(place), pump, "pump-7").until_s > place.now_s, "a certificate that had ended"


def test_a_new_line_after_the_server_moved_or_the_device_was_revoked(place: TestedAuthority, tmp_path: Path) -> None:
    """The certificate stays and is renewed at the new address; one that was revoked is replaced."""
    identity = tmp_path / "identity"
    join(line_of(place), identity, "pump-7")
    certificate = (identity / "certificate.pem").read_text()
    moved = line_of(place, "10.0.0.9:8883")
    join(moved, identity, "pump-7")
    assert (identity / "certificate.pem").read_text() == certificate
    assert (identity / "renewal.url").read_text().startswith("https://10.0.0.9:8443\n")
    place.authority.revoke("pump-7", place.now_s)
    join(moved, identity, "pump-7")
    assert (identity / "certificate.pem").read_text() == certificate, "the line that it knows does not let it in again"
    with pytest.raises(StopError, match="not known here"):
        join(moved, tmp_path / "anew", "pump-7")
    join(line_of(place), identity, "pump-7")
    assert (identity / "certificate.pem").read_text() != certificate
    assert holder_of(identity).name == "pump-7"


def test_an_answer_that_is_lost_is_given_again(
    place: TestedAuthority,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The name is not taken by the machine's own first try."""
    line, ask = line_of(place), client._ask

    def lost(context: object, url: str, path: str, body: bytes | None) -> object:
        found = ask(context, url, path, body)  # type: ignore[arg-type]
        if path == "/enrol":
            raise ConnectionError
        return found

    with monkeypatch.context() as patched:
        patched.setattr(client, "_ask", lost)
        with pytest.raises(ConnectionError):
            join(line, tmp_path / "identity", "pump-7")
    assert join(line, tmp_path / "identity", "pump-7").name == "pump-7"


def test_names_that_nobody_gets(place: TestedAuthority) -> None:
    """A service's, that of the stack's own device, and what names no device."""
    place.authority.store.keep(own_device="server")
    secret = place.authority.token(ANY_DEVICE, (), "https://a", HOUR_S, place.now_s).secret
    for name, why in (("service:bridge", "is a service"), ("server", "another machine"), ("", "not"), ("a/b", "not")):
        with pytest.raises(RejectError, match=why):
            place.authority.enrol(secret, request_for(new_key()), place.now_s, name)
    place.authority.revoke(ANY_DEVICE, place.now_s)
    with pytest.raises(RejectError, match="not known here"):
        place.authority.enrol(secret, request_for(new_key()), place.now_s, "pump-7")


def test_settings_of_an_agent_that_joins(place: TestedAuthority, tmp_path: Path) -> None:
    """The line gives broker and certificate, which lies beside the spool; another broker beside it is refused."""
    text = line_of(place).text()
    found = joined(AgentSettings(join=text, device="pump-7", dir=tmp_path))
    assert (found.mqtt, found.identity, found.join) == ("mqtts://10.0.0.5:8883", str(tmp_path / "identity"), "")
    assert place.now_s + 80 * DAY_S < holder_of(tmp_path / "identity").until_s
    with pytest.raises(SettingsError, match="leave out mqtt"):
        joined(AgentSettings(join=text, mqtt="mqtt://other"))


def test_the_line_outlives_the_authority_that_it_names(place: TestedAuthority, tmp_path: Path) -> None:
    """After a change of the CA the machine has certificates of the new one, and the line goes on there."""
    line, identity = line_of(place), tmp_path / "identity"
    join(line, identity, "pump-7")
    for _ in range(3):
        place.authority.rotate(place.now_s, force=True)
        renew(identity)
        renew(identity)
    certificate = (identity / "certificate.pem").read_text()
    join(line, identity, "pump-7")
    assert (identity / "certificate.pem").read_text() == certificate


def test_a_device_whose_clock_is_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It joins an authority that is of tomorrow to it: the message has its own time, and how to set it."""
    place = TestedAuthority(tmp_path, int(time.time()) + DAY_S)
    monkeypatch.setattr(client, "make_key", new_key)
    monkeypatch.setattr(client, "make_request", lambda key: request_for(key.read_text()))
    server = Server(place.authority, ServerIdentity(place.authority, lambda: ["127.0.0.1"]), CaSettings(port=0))
    with server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        try:
            place.authority.store.keep(url=f"https://127.0.0.1:{server.port}", mqtt="127.0.0.1:8883")
            line = Joining.read(invitation(place.authority, HOUR_S, place.now_s).rpartition(" ")[2])
            with pytest.raises(RetryError, match=r"not yet valid; this machine's clock says .*timedatectl set-"):
                join(line, tmp_path / "identity", "pump-7")
        finally:
            server.shutdown()
            thread.join()
