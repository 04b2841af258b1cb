"""The byte order mark that Windows editors put before a secret is not part of it."""

import io
from pathlib import Path

import pytest

from edgewater.errors import StopError
from edgewater.protocol.mqtt_url import parse_mqtt_url
from edgewater.settings.secret_references import resolve_secret
from edgewater.tls.join_token import JoinToken
from edgewater.tls.login_token import LoginToken
from edgewater_server.cli.console import _read_password
from edgewater_server.console.access import first_user
from edgewater_server.serving.password_files import read_password_file
from stream_jobs.kafka.connection import KafkaConnection
from tests.support.fakes.identities import TestedAuthority


def test_every_reader_of_a_password_drops_the_mark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "secret"
    file.write_text("größe 1 2\r\n", "utf-8-sig")
    monkeypatch.setattr("sys.stdin", io.StringIO(file.read_text("utf-8")))
    passwords = [
        resolve_secret(f"file:{file}", ""),
        KafkaConnection(sasl_username="anna", sasl_password_file=str(file)).read_password(),
        _read_password("anna"),
    ]
    monkeypatch.setattr(first_user, "set_password", lambda _directory, _name, password: passwords.append(password))
    first_user._set_password_from_file(tmp_path, file)
    assert passwords == ["größe 1 2"] * 4
    assert read_password_file(file, "is malformed") == {"größe": ("1", "2")}


def test_every_kind_of_token_is_read_after_a_mark(tmp_path: Path) -> None:
    enrollment = TestedAuthority(tmp_path).token("pump-7")
    for token in (enrollment, LoginToken("hub:8444", enrollment), JoinToken(parse_mqtt_url("mqtts://hub"), enrollment)):
        assert token.read(f"\ufeff{token.text()}\r\n") == token.read(token.text())


def test_alarm_secret_in_utf_16_is_refused_with_the_remedy(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("password", "utf-16")
    with pytest.raises(StopError, match="is not UTF-8 text; save it"):
        resolve_secret(f"file:{tmp_path / 'secret'}", "")
