"""A person gets a certificate with the line that `edgewater enroll user:NAME` prints, and in no other way."""

import os
from pathlib import Path

import pytest

from edge_agent.enrollment.login import redeem_login_token, renew_login
from edgewater.cli.main import main
from edgewater.errors import RejectError, StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.tls.identity import read_certificate_info
from edgewater.tls.join_token import JoinToken
from edgewater.tls.login_token import LoginToken
from edgewater_server.fleet.ca.x509 import generate_key
from tests.support.fakes.identities import DAY_S, TestedAuthority, request_for, route_enrollment_to_new_ca


@pytest.fixture
def ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> TestedAuthority:
    return route_enrollment_to_new_ca(tmp_path, monkeypatch)


@pytest.mark.parametrize(
    ("recorded", "options", "controller"),
    [
        (None, [], "ca.example:8444"),
        ("10.0.0.5:9000", [], "10.0.0.5:9000"),
        ("10.0.0.5:9000", ["--controller", "[fd00::1]:443"], "[fd00::1]:443"),
        (None, ["--controller", "deploy.example"], "deploy.example:8444"),
    ],
)
def test_printed_line_gives_the_user_a_certificate_and_the_controller(
    ca: TestedAuthority,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    recorded: str | None,
    options: list[str],
    controller: str,
) -> None:
    ca.authority.store.set_settings(url="https://ca.example:8443", controller=recorded)
    assert main(["enroll", "user:anna", "--ca", str(ca.authority.directory), *options]) == 0
    *command, token = capsys.readouterr().out.split()
    address, certificate = redeem_login_token(token, tmp_path / "identity")
    assert (command, address, certificate.name) == (["edgewater", "login"], controller, "user:anna")
    with pytest.raises(StopError, match="used already"):
        redeem_login_token(token, tmp_path / "other")


@pytest.mark.parametrize("name", ["user:anna", "user:local", "service:controller", "User:anna", " user:anna", ""])
def test_join_token_gives_no_user_or_service_name(ca: TestedAuthority, name: str) -> None:
    with pytest.raises(RejectError):
        ca.authority.enroll(ca.token("*").secret, request_for(generate_key()), ca.now_s, name)
    assert ca.authority.active_certificates(ca.now_s) == []


def test_login_rejects_a_join_line_without_echoing_it(ca: TestedAuthority, tmp_path: Path) -> None:
    line = JoinToken(parse_mqtt_url("mqtts://127.0.0.1"), ca.token("*")).text()
    with pytest.raises(StopError, match="edgewater enroll user:NAME") as raised:
        redeem_login_token(line, tmp_path / "identity")
    assert line.partition("#")[2] not in str(raised.value)


@pytest.mark.parametrize(
    ("name", "hosts", "message"),
    [
        ("user:", [], "names no user"),
        ("user:a/b", [], "names no user"),
        ("user:local", [], "is reserved"),
        ("user:anna", ["broker.example"], "leave out --host"),
    ],
)
def test_token_for_an_unsuitable_user_is_refused(
    ca: TestedAuthority, name: str, hosts: list[str], message: str
) -> None:
    with pytest.raises(RejectError, match=message):
        ca.token(name, *hosts)


def test_user_keeps_the_certificates_of_two_machines(ca: TestedAuthority) -> None:
    ca.enrol("user:anna", generate_key())
    ca.renew(ca.enrol("user:anna", generate_key()).certificate)
    assert len(ca.authority.active_certificates(ca.now_s)) == 2


def test_login_contacts_the_ca_once_a_day_and_is_renewed(ca: TestedAuthority, tmp_path: Path) -> None:
    folder = tmp_path / "identity"
    _, first = redeem_login_token(LoginToken("127.0.0.1:8444", ca.token("user:anna")).text(), folder)
    ca.now_s += 70 * DAY_S
    os.utime(folder / "renewal.url", (ca.now_s - 60, ca.now_s - 60))
    renew_login(folder)
    assert read_certificate_info(folder) == first
    ca.now_s += DAY_S
    renew_login(folder)
    assert read_certificate_info(folder).until_s > first.until_s
