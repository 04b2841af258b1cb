"""Mail, sent to aiosmtpd."""

import base64
import smtplib
import socket
import threading
from contextlib import contextmanager

import pytest
from aiosmtpd.smtp import AuthResult

from edgewater.cli.main import main
from edgewater_server.alarms.receivers import smtp_client
from edgewater_server.alarms.receivers.failures import UnconfirmedError
from edgewater_server.alarms.receivers.notification import SENT, Outcome
from tests.support.services.receivers import load_receiver, mail_server, message, send, server_tls, trial
from tests.support.wait import DEADLINE_S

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
        assert (
            trial(tmp_path, text) == "the mail server refuses the login: 535 5.7.8 Authentication credentials invalid"
        )
        monkeypatch.setenv("PASSWORD", password)
        assert trial(tmp_path, text) == ""
    assert len(box.mails) == 1


def test_smtps_starts_with_tls_on_any_port_and_verifies_another_machine(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(smtp_client, "is_loopback", lambda _: False)
    with mail_server(ssl_context=server_tls(tmp_path)) as box:
        monkeypatch.setenv("SERVER", f"smtps://{box.address}")
        assert trial(tmp_path, settings("env:SERVER")).startswith("the server's certificate is not accepted")
        assert trial(tmp_path, settings("env:SERVER") + CA_FILE) == ""
    assert len(box.mails) == 1


def test_password_is_not_sent_to_another_machine_without_tls(tmp_path, box, monkeypatch) -> None:
    monkeypatch.setattr(smtp_client, "is_loopback", lambda _: False)
    monkeypatch.setenv("PASSWORD", "hush")
    assert "STARTTLS" in trial(tmp_path, settings(box.address) + LOGIN)


@contextmanager
def scripted_server(*answers):
    """Send a greeting and an answer to each line, and hang up after the last. A function gets the line."""

    def talk():
        with server.accept()[0] as link, link.makefile("rb") as lines:
            link.sendall(b"220 test\r\n")
            for answer in ("250-test\r\n250 AUTH PLAIN LOGIN", *answers):
                line = lines.readline().decode().strip()
                link.sendall(f"{answer(line) if callable(answer) else answer}\r\n".encode())
            if answers[-1] == "354 go on":
                while lines.readline() not in (b".\r\n", b""):
                    pass

    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE_S)
        thread = threading.Thread(target=talk, daemon=True)
        thread.start()
        yield f"127.0.0.1:{server.getsockname()[1]}"
        thread.join(DEADLINE_S)


@pytest.mark.parametrize("second_answers", [(), ("454 4.7.0 Too many login attempts",)])
def test_first_reason_for_a_refused_login_is_shown_whatever_follows(tmp_path, monkeypatch, second_answers) -> None:
    monkeypatch.setenv("PASSWORD", "hush")
    refusal = "534-5.7.9 Application-specific password required.\r\n534 5.7.9 See the help."
    with scripted_server(refusal, *second_answers) as address:
        assert trial(tmp_path, settings(address) + LOGIN) == (
            "the mail server refuses the login: 534 5.7.9 Application-specific password required. 5.7.9 See the help."
        )


@pytest.mark.parametrize("password", ["abcd efgh ijkl mnop", "grün§42 (very) long"])
def test_answer_that_quotes_the_login_loses_the_password(tmp_path, monkeypatch, password) -> None:
    monkeypatch.setenv("PASSWORD", password)
    encoded = base64.b64encode(password.encode()).decode()
    with scripted_server(lambda line: f"535 {line}, {line[:30]}, {encoded}, {password.upper()}") as address:
        reason = trial(tmp_path, settings(address) + LOGIN)
    assert reason.replace("=", "") == "the mail server refuses the login: 535 AUTH PLAIN ***, AUTH PLAIN ***, ***, ***"


def test_answer_after_the_login_loses_the_password_too(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PASSWORD", "hush")
    with scripted_server("235 ok", "550 anna:hush may not send") as address:
        assert trial(tmp_path, settings(address) + LOGIN) == "the mail server answers 550 anna:*** may not send"


def test_only_the_answer_to_the_final_dot_may_take_two_minutes(tmp_path, box, monkeypatch) -> None:
    timeouts_s, getreply = [], smtplib.SMTP.getreply

    def record_timeout(client):
        timeouts_s.append(client.sock.gettimeout())
        return getreply(client)

    monkeypatch.setattr(smtplib.SMTP, "getreply", record_timeout)
    assert send(load_receiver(tmp_path, settings(box.address)), message()) == [SENT]
    assert timeouts_s == [10, 10, 10, 10, 10, 120, 10]  # greeting, EHLO, MAIL, RCPT, DATA, dot, QUIT


@pytest.mark.parametrize(
    ("answers", "error"), [(["250 ok", "250 ok", "354 go on"], UnconfirmedError), (["250 ok"], OSError)]
)
def test_lost_connection_leaves_a_mail_unconfirmed_only_after_its_content(tmp_path, answers, error) -> None:
    with scripted_server(*answers) as address, pytest.raises(error):
        send(load_receiver(tmp_path, settings(address)), message())


@pytest.mark.parametrize(("name", "shown"), [("xn--m0a4erai5c", "Кухня"), ("Kitchen", "Kitchen")])
def test_mail_has_a_name_beside_an_id_in_punycode(tmp_path, box, name, shown) -> None:
    send(load_receiver(tmp_path, settings(box.address)), message(number="1", device="xn--m0a4erai5c", name=name))
    assert f"  device: {shown} (xn--m0a4erai5c)" in box.mails[0].get_content().splitlines()
