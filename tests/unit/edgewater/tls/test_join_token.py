"""Join tokens: parsing them, and enrolling machines with them."""

import threading
import time
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edge_agent.enrollment.client import join, renew
from edge_agent.enrollment.join import resolve_join_setting
from edge_agent.settings import AgentSettings
from edgewater.cli.dispatch import command_parser
from edgewater.errors import DecodeError, RejectError, SettingsError, StopError
from edgewater.tls.identity import client_context, read_certificate_info
from edgewater.tls.join_token import JoinToken
from edgewater_server.fleet.ca.authority import ANY_DEVICE
from edgewater_server.fleet.ca.https_server import CaServer
from edgewater_server.fleet.ca.join_token import create_join_commands
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.settings import CaSettings
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.fakes.board_clocks import BoardClocks
from tests.support.fakes.identities import DAY_S, LIFE_S, TestedAuthority, request_for, route_enrollment_to_new_ca

HOUR_S = 3600


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TestedAuthority:
    """A CA that devices can call without a network."""
    return route_enrollment_to_new_ca(tmp_path, monkeypatch)


def line_of(place: TestedAuthority, broker: str = "10.0.0.5:8883") -> JoinToken:
    """Create a join token and return it as a machine would parse it."""
    place.authority.store.set_settings(url="https://10.0.0.5:8443", mqtt=broker)
    return JoinToken.read(create_join_commands(place.authority, HOUR_S, place.now_s).run.rpartition(" ")[2])


def test_join_token_round_trips_and_any_damage_is_rejected_without_leaking_it(place: TestedAuthority) -> None:
    line = line_of(place, "[fd00::2]:8883")
    text = line.text()
    assert (str(line.broker), line.token.url) == ("mqtts://[fd00::2]:8883", "https://[fd00::2]:8443")
    assert JoinToken.read(f" {text[:30]}\n{text[30:]} ") == line, "as a terminal wraps it"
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
            JoinToken.read(wrong)
        assert line.token.secret.hex() not in str(caught.value)
        assert text[-20:] not in str(caught.value)


def test_several_machines_join_with_one_token_and_keep_their_names(place: TestedAuthority, tmp_path: Path) -> None:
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


def test_new_token_keeps_the_certificate_after_a_move_and_replaces_a_revoked_one(
    place: TestedAuthority, tmp_path: Path
) -> None:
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
    assert read_certificate_info(identity).name == "pump-7"


def test_join_can_be_retried_after_a_lost_response(
    place: TestedAuthority,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    line, ask = line_of(place), client._ask

    def lost(context: object, url: str, path: str, body: bytes | None, proxy: None) -> object:
        found = ask(context, url, path, body, proxy)  # type: ignore[arg-type]
        if path == "/enrol":
            raise ConnectionError
        return found

    with monkeypatch.context() as patched:
        patched.setattr(client, "_ask", lost)
        with pytest.raises(ConnectionError):
            join(line, tmp_path / "identity", "pump-7")
    assert join(line, tmp_path / "identity", "pump-7").name == "pump-7"


def test_reserved_and_invalid_names_are_rejected(place: TestedAuthority) -> None:
    place.authority.store.set_settings(own_device="server")
    secret = place.authority.create_token(ANY_DEVICE, (), "https://a", HOUR_S, place.now_s).secret
    for name, why in (("service:bridge", "is a service"), ("server", "another machine"), ("", "not"), ("a/b", "not")):
        with pytest.raises(RejectError, match=why):
            place.authority.enroll(secret, request_for(generate_key()), place.now_s, name)
    place.authority.revoke(ANY_DEVICE, place.now_s)
    with pytest.raises(RejectError, match="not known here"):
        place.authority.enroll(secret, request_for(generate_key()), place.now_s, "pump-7")


def test_join_setting_provides_broker_and_identity_and_conflicts_with_mqtt(
    place: TestedAuthority, tmp_path: Path
) -> None:
    text = line_of(place).text()
    found = resolve_join_setting(AgentSettings(join=text, device="pump-7", dir=tmp_path))
    assert (found.mqtt, found.identity, found.join) == ("mqtts://10.0.0.5:8883", str(tmp_path / "identity"), "")
    assert place.now_s + 80 * DAY_S < read_certificate_info(tmp_path / "identity").until_s
    with pytest.raises(SettingsError, match="leave out mqtt"):
        resolve_join_setting(AgentSettings(join=text, mqtt="mqtt://other"))


def test_joined_machine_keeps_its_certificate_after_a_ca_rotation(place: TestedAuthority, tmp_path: Path) -> None:
    line, identity = line_of(place), tmp_path / "identity"
    join(line, identity, "pump-7")
    for _ in range(3):
        place.authority.rotate(place.now_s, force=True)
        renew(identity)
        renew(identity)
    certificate = (identity / "certificate.pem").read_text()
    join(line, identity, "pump-7")
    assert (identity / "certificate.pem").read_text() == certificate


def test_device_with_a_slow_clock_joins_and_learns_the_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = TestedAuthority(tmp_path, int(time.time()) + 3 * DAY_S)
    monkeypatch.setattr(time, "time", lambda: place.now_s)  # OpenSSL still checks by the real clock.
    monkeypatch.setattr(client, "make_key", generate_key)
    monkeypatch.setattr(client, "make_request", lambda key: request_for(key.read_text()))
    server = CaServer(place.authority, CaServerCertificate(place.authority, lambda: ["127.0.0.1"]), CaSettings(port=0))
    with server:
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02})
        thread.start()
        try:
            place.authority.store.set_settings(url=f"https://127.0.0.1:{server.port}", mqtt="127.0.0.1:8883")
            line = JoinToken.read(create_join_commands(place.authority, HOUR_S, place.now_s).run.rpartition(" ")[2])
            assert join(line, tmp_path / "identity", "pump-7").name == "pump-7"

            server.clocks = board = BoardClocks()
            assert client.fetch_ca_time(tmp_path / "identity") == (place.now_s * 1_000_000, True)
            board.synchronized = True
            assert client.fetch_ca_time(tmp_path / "identity") == (place.now_s * 1_000_000, False)
        finally:
            server.shutdown()
            thread.join()


@pytest.mark.parametrize(
    ("running", "in_folder", "word"),
    [
        ("pump.py", "boiler.py", "pump.py"),
        ("", "boiler.py", "boiler.py"),
        ("", "notes.txt", "--functions=host"),
        ("my pump.py", "notes.txt", "--functions=host"),
    ],
)
def test_join_command_names_a_function_that_exists_and_has_the_token_as_its_sixth_word(
    place: TestedAuthority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, running: str, in_folder: str, word: str
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / in_folder).touch()
    place.authority.store.set_settings(url="https://10.0.0.5:8443", mqtt="10.0.0.5:8883", function_file=running)
    words = create_join_commands(place.authority, HOUR_S, place.now_s).run.split(" ")
    assert words[:5] == ["edgewater", "agent", "run", word, "--join"]
    assert JoinToken.read(words[5]).token.url == "https://10.0.0.5:8443"
    assert command_parser("agent").parse_args(words[2:]).join == words[5]


def test_agent_with_an_expired_and_revoked_certificate_starts_although_its_token_no_longer_works(
    place: TestedAuthority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    settings = AgentSettings(join=line_of(place).text(), device="pump-7", dir=tmp_path)
    joined = resolve_join_setting(settings)
    place.now_s += 100 * DAY_S
    with pytest.raises(StopError, match="this token expired"):
        resolve_join_setting(AgentSettings(join=settings.join, device="pump-8", dir=tmp_path / "other"))
    place.authority.revoke("pump-7", place.now_s)
    assert resolve_join_setting(settings) == joined
    assert "the certificate of pump-7 was revoked" in caplog.text
    assert "the certificate has expired, and joining again has failed: this token is not known" in caplog.text
    resolve_join_setting(AgentSettings(join=line_of(place).text(), device="pump-7", dir=tmp_path))
    assert read_certificate_info(tmp_path / "identity").until_s > place.now_s
