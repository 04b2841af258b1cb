"""Test the generated Mosquitto configuration."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.limits import BATCH_BYTES_MAX, HEADER_BYTES_MAX
from edgewater_server.mqtt_broker.mosquitto_config import MosquittoSettings, render_mosquitto_config
from tests.support.data.certificates import Authority


def lines(settings: MosquittoSettings) -> dict[str, str]:
    """Return the generated configuration as a dict of options and values."""
    text = render_mosquitto_config(settings)
    return dict(line.split(" ", 1) for line in text.splitlines() if not line.startswith("#"))


def test_default_configuration_has_nodelay_no_persistence_bounded_queues_and_loopback() -> None:
    found = lines(MosquittoSettings(port=1884))
    assert found["set_tcp_nodelay"] == "true"
    assert found["persistence"] == "false"
    assert found["listener"] == "1884 127.0.0.1"
    assert found["retain_available"] == "true"
    assert int(found["max_queued_messages"]) > 0
    assert int(found["max_queued_bytes"]) > 0
    assert "user" not in found


def test_packet_limit_fits_the_largest_batch_with_topic_and_header() -> None:
    assert int(lines(MosquittoSettings())["max_packet_size"]) > BATCH_BYTES_MAX + HEADER_BYTES_MAX + 1024


def test_user_setting_is_written_when_given() -> None:
    assert lines(MosquittoSettings(user="root"))["user"] == "root"


def test_anonymous_or_plain_text_access_from_other_machines_is_rejected() -> None:
    with pytest.raises(SettingsError, match=r"allow_anonymous .* 0\.0\.0\.0 .* 127\.0\.0\.1"):
        render_mosquitto_config(MosquittoSettings(host="0.0.0.0"))
    named = {"host": "0.0.0.0", "allow_anonymous": False, "password_file": "p"}
    with pytest.raises(SettingsError, match=r"without TLS would show .* identity"):
        render_mosquitto_config(MosquittoSettings(**named))  # type: ignore[arg-type]
    found = lines(MosquittoSettings(**named, cert_file="c", key_file="k"))  # type: ignore[arg-type]
    assert (found["allow_anonymous"], found["password_file"], found["tls_version"]) == ("false", "p", "tlsv1.2")


def test_acl_without_a_password_file_gets_an_empty_one() -> None:
    """Without a password_file, Mosquitto would accept any user name that a client claims."""
    assert "\npassword_file /dev/null\n" in render_mosquitto_config(MosquittoSettings(acl_file="a"))
    assert "password_file" not in lines(MosquittoSettings())


def test_identity_enables_mutual_tls_and_the_acl_and_is_validated(tmp_path: Path) -> None:
    folder = Authority().identity(tmp_path, "service:mqtt")
    with pytest.raises(SettingsError, match=rf"edgewater mqtt acl > {tmp_path}/acl"):
        render_mosquitto_config(MosquittoSettings(identity=str(folder)))
    (folder / "acl").write_text("")
    settings = MosquittoSettings(identity=str(folder), host="0.0.0.0", port=8883, local_port=1883)
    text = render_mosquitto_config(settings)
    tls, plain = text.split("listener ")[1:]
    assert tls.startswith("8883 0.0.0.0\n")
    assert plain.startswith("1883 127.0.0.1\n")
    for line in ("require_certificate true", "use_identity_as_username true", f"keyfile {folder}/key.pem"):
        assert line in tls
        assert line not in plain
    assert "crlfile" not in text
    (folder / "revoked.pem").touch()
    assert f"crlfile {folder}/revoked.pem" in render_mosquitto_config(settings)
    (folder / "key.pem").unlink()
    for wrong, words in (
        ({}, r"no key\.pem"),
        ({"cert_file": "c"}, "leave out cert_file"),
        ({"port": 1883}, "both 1883"),
    ):
        with pytest.raises(SettingsError, match=words):
            render_mosquitto_config(dataclasses.replace(settings, **wrong))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("wrong", "words"),
    [
        ({"allow_anonymous": False}, "nobody has a name"),
        ({"cert_file": "c"}, "key_file"),
        ({"local_port": 1884}, "add identity"),
        ({"passwords_port": 8884}, "need identity"),
        ({"plain_text_port": 1884, "identity": "i"}, "a password_file, which `edgewater mqtt passwords` prints"),
        ({"ca_file": "c"}, "need TLS"),
        ({"cert_file": "c", "key_file": "k", "require_certificate": True}, "needs ca_file"),
    ],
)
def test_incomplete_settings_are_rejected(wrong: dict[str, object], words: str) -> None:
    with pytest.raises(SettingsError, match=words):
        render_mosquitto_config(MosquittoSettings(**wrong))  # type: ignore[arg-type]
