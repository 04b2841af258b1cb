"""Mail, sent to aiosmtpd."""

from __future__ import annotations

import pytest
from aiosmtpd.smtp import AuthResult

from edgewater.cli.main import main
from edgewater_server.alarms.delivery.notification import SENT, Outcome
from edgewater_server.alarms.receivers import mail
from tests.support.services.receivers import load_receiver, mail_server, message, send, server_tls, trial

# aiosmtpd sets its own deprecated attribute at each login.
pytestmark = pytest.mark.filterwarnings("ignore:Session.login_data is deprecated")
CA_FILE = 'ca_file = "server/authorities.pem"\n'
LOGIN = 'user = "anna"\npassword = "env:PASSWORD"\n'


def settings(server: str, to: str = '"me@plant.example"') -> str:
    return f'mail = {to}\n[mail]\nserver = "{server}"\nfrom = "alarms@plant.example"\n'


@pytest.fixture
def box():
    with mail_server() as mailbox:
        yield mailbox


@pytest.mark.parametrize("to", ['["night@a.example", "day@a.example"]', '"night@a.example, Day <day@a.example>"'])
def test_try_reaches_the_other_recipients_and_fails_for_the_refused_one(tmp_path, box, capsys, to) -> None:
    box.refused["night@a.example"] = "450 4.2.0 greylisted"
    load_receiver(tmp_path, settings(f"smtp://{box.address}", to))
    assert main(["alarms", "try", "me", "--config", str(tmp_path / "edgewater.toml")]) == 1
    printed = capsys.readouterr()
    assert box.recipients == ["day@a.example"]
    assert "day@a.example" in printed.out
    assert "night@a.example: the mail server refuses the address: 450 4.2.0 greylisted" in printed.err


def test_permanently_refused_content_is_a_refusal(tmp_path, box) -> None:
    box.response = "554 5.7.1 spam"
    outcomes = send(load_receiver(tmp_path, settings(box.address)), message(), message())
    assert outcomes == [Outcome("refused with 554 5.7.1 spam", is_refusal=True)] * 2


@pytest.mark.parametrize(
    "text",
    [
        "pump: =?utf-8?q?t=0D=0AX-Test:_yes?= is too high",
        "=?utf-8?b?DQpCY2M6IHhAYS5leGFtcGxl?=",
        "Süd: 95 °C, " * 15 + "=?utf-8?q?=0A?=",
        "a long plain text " * 10 + "end",
    ],
)
def test_subject_keeps_its_text_and_adds_no_header(tmp_path, box, text) -> None:
    assert send(load_receiver(tmp_path, settings(box.address)), message(), message(text=text)) == [SENT] * 2
    send(load_receiver(tmp_path, settings(box.address)), message(text=text))
    plain, odd = box.mails
    assert (odd["Subject"], odd.get_content().strip()) == (text, text)
    assert odd.keys() == plain.keys()


@pytest.mark.parametrize("password", ["plain", "grün§42"])
@pytest.mark.parametrize("excluded", ["PLAIN", "LOGIN"])
def test_login_after_starttls_takes_any_password(tmp_path, monkeypatch, password, excluded) -> None:
    def check(_server, _session, _envelope, _mechanism, login):
        return AuthResult(success=(login.login, login.password) == (b"anna", password.encode()), handled=False)

    options = {"authenticator": check, "auth_required": True, "auth_exclude_mechanism": [excluded]}
    with mail_server(tls_context=server_tls(tmp_path), **options) as box:
        text = settings(box.address) + LOGIN + CA_FILE
        monkeypatch.setenv("PASSWORD", password + "x")
        assert trial(tmp_path, text) == "the mail server refuses the user or password (535)"
        monkeypatch.setenv("PASSWORD", password)
        assert trial(tmp_path, text) == ""
    assert len(box.mails) == 1


def test_smtps_starts_with_tls_on_any_port_and_verifies_another_machine(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(mail, "is_loopback", lambda _: False)
    with mail_server(ssl_context=server_tls(tmp_path)) as box:
        monkeypatch.setenv("SERVER", f"smtps://{box.address}")
        assert trial(tmp_path, settings("env:SERVER")).startswith("the server's certificate is not accepted")
        assert trial(tmp_path, settings("env:SERVER") + CA_FILE) == ""
    assert len(box.mails) == 1


def test_password_is_not_sent_to_another_machine_without_tls(tmp_path, box, monkeypatch) -> None:
    monkeypatch.setattr(mail, "is_loopback", lambda _: False)
    monkeypatch.setenv("PASSWORD", "hush")
    assert "STARTTLS" in trial(tmp_path, settings(box.address) + LOGIN)
