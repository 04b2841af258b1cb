"""Mosquitto's generated configuration."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.limits import BATCH_BYTES_MAX, HEADER_BYTES_MAX
from edgewater_server.mqtt_broker.mosquitto_config import MosquittoSettings, mosquitto_configuration
from tests.kit.certificates import Authority


def lines(settings: MosquittoSettings) -> dict[str, str]:
    """Option -> value."""
    text = mosquitto_configuration(settings)
    return dict(line.split(" ", 1) for line in text.splitlines() if not line.startswith("#"))


def test_what_every_configuration_we_ship_must_say() -> None:
    """No Nagle delay, no persistence, bounded queues, and only this machine."""
    found = lines(MosquittoSettings(port=1884))
    assert found["set_tcp_nodelay"] == "true"
    assert found["persistence"] == "false"
    assert found["listener"] == "1884 127.0.0.1"
    assert found["retain_available"] == "true"
    assert int(found["max_queued_messages"]) > 0
    assert int(found["max_queued_bytes"]) > 0
    assert "user" not in found


def test_the_largest_batch_fits_the_packet_limit() -> None:
    """max_packet_size leaves room for the topic and MQTT's header beside the largest message."""
    assert int(lines(MosquittoSettings())["max_packet_size"]) > BATCH_BYTES_MAX + HEADER_BYTES_MAX + 1024


def test_a_system_user_is_named_when_asked_for() -> None:
    """Tests that run as root name `root`, so that a temporary folder can be read."""
    assert lines(MosquittoSettings(user="root"))["user"] == "root"


def test_anonymous_clients_and_plain_text_from_other_machines_are_refused() -> None:
    """An open broker, or a password without TLS, on all addresses is an error that says what to do."""
    with pytest.raises(SettingsError, match=r"allow_anonymous .* 0\.0\.0\.0 .* 127\.0\.0\.1"):
        mosquitto_configuration(MosquittoSettings(host="0.0.0.0"))
    named = {"host": "0.0.0.0", "allow_anonymous": False, "password_file": "p"}
    with pytest.raises(SettingsError, match=r"without TLS would show .* identity"):
        mosquitto_configuration(MosquittoSettings(**named))  # type: ignore[arg-type]
    found = lines(MosquittoSettings(**named, cert_file="c", key_file="k"))  # type: ignore[arg-type]
    assert (found["allow_anonymous"], found["password_file"], found["tls_version"]) == ("false", "p", "tlsv1.2")


def test_names_of_an_acl_are_proven() -> None:
    """Without a password_file Mosquitto would believe whatever a client calls itself."""
    assert "\npassword_file /dev/null\n" in mosquitto_configuration(MosquittoSettings(acl_file="a"))
    assert "password_file" not in lines(MosquittoSettings())


def test_an_identity_brings_tls_certificates_and_rules(tmp_path: Path) -> None:
    """One folder names everything; what is missing in it, or contradicts it, is an error with the next step."""
    folder = Authority().identity(tmp_path, "service:mqtt")
    with pytest.raises(SettingsError, match=rf"edgewater mqtt acl > {tmp_path}/acl"):
        mosquitto_configuration(MosquittoSettings(identity=str(folder)))
    (folder / "acl").write_text("")
    settings = MosquittoSettings(identity=str(folder), host="0.0.0.0", port=8883, local_port=1883)
    text = mosquitto_configuration(settings)
    tls, plain = text.split("listener ")[1:]
    assert tls.startswith("8883 0.0.0.0\n")
    assert plain.startswith("1883 127.0.0.1\n")
    for line in ("require_certificate true", "use_identity_as_username true", f"keyfile {folder}/key.pem"):
        assert line in tls
        assert line not in plain
    assert "crlfile" not in text
    (folder / "revoked.pem").touch()
    assert f"crlfile {folder}/revoked.pem" in mosquitto_configuration(settings)
    (folder / "key.pem").unlink()
    for wrong, words in (
        ({}, r"no key\.pem"),
        ({"cert_file": "c"}, "leave out cert_file"),
        ({"port": 1883}, "both 1883"),
    ):
        with pytest.raises(SettingsError, match=words):
            mosquitto_configuration(dataclasses.replace(settings, **wrong))  # type: ignore[arg-type]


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
def test_half_a_configuration_is_an_error(wrong: dict[str, object], words: str) -> None:
    """Instead of a broker that nobody can use, or that takes everybody."""
    with pytest.raises(SettingsError, match=words):
        mosquitto_configuration(MosquittoSettings(**wrong))  # type: ignore[arg-type]
