"""Test the generated Mosquitto configuration."""

import dataclasses
from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.limits import BATCH_BYTES_MAX, HEADER_BYTES_MAX
from edgewater_server.brokers.mqtt_broker.mosquitto_config import (
    MosquittoSettings,
    list_mosquitto_notes,
    render_mosquitto_config,
)
from edgewater_server.brokers.mqtt_broker.settings import MqttSettings
from tests.support.data.certificates import Authority


def lines(settings: MosquittoSettings, *, has_mappings: bool = False) -> dict[str, str]:
    """Return the generated configuration as a dict of options and values."""
    text = render_mosquitto_config(settings, has_mappings=has_mappings)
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


def test_default_configuration_admits_more_connections_than_the_embedded_broker() -> None:
    assert int(lines(MosquittoSettings())["max_connections"]) == 100_000 > MqttSettings().connections_max


@pytest.mark.parametrize(
    ("user_id", "settings", "folder"),
    [
        (1000, MosquittoSettings(), "."),
        (0, MosquittoSettings(user="root"), "."),
        (0, MosquittoSettings(), "/var/lib/mosquitto"),
        (1000, MosquittoSettings(user="mosquitto"), "/var/lib/mosquitto"),
        (0, MosquittoSettings(persistence_dir="saved"), "saved"),
    ],
)
def test_messages_of_mappings_are_saved_in_a_folder_of_mosquittos_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, user_id: int, settings: MosquittoSettings, folder: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("os.geteuid", lambda: user_id)
    options = lines(settings, has_mappings=True)
    assert (options["persistence"], options["autosave_interval"]) == ("true", "30")
    assert options["persistence_location"] == f"{tmp_path / folder}/"
    (note,) = list_mosquitto_notes(settings, has_mappings=True)
    assert f" in {tmp_path / folder}; " in note


@pytest.mark.parametrize("local_port", [0, 1884])
def test_only_a_local_port_beside_passwords_needs_settings_per_listener_and_gets_a_note(
    tmp_path: Path, local_port: int
) -> None:
    """With `per_listener_settings`, newer versions than Debian 12's queue nothing for a disconnected mapping."""
    folder = Authority().identity(tmp_path, "service:mqtt")
    (folder / "acl").write_text("")
    file = str(folder / "passwords")
    settings = MosquittoSettings(identity=str(folder), password_file=file, passwords_port=8884, local_port=local_port)
    options = lines(settings, has_mappings=True)
    assert (options["allow_anonymous"], options["password_file"]) == ("false", file)
    assert ("per_listener_settings" in options) == bool(local_port)
    assert ("leave out local_port" in list_mosquitto_notes(settings, has_mappings=True)[-1]) == bool(local_port)


@pytest.mark.parametrize(
    ("settings", "words"),
    [(MosquittoSettings(identity="i"), "add --host 0.0.0.0"), (MosquittoSettings(persistence_dir="d"), "is not used")],
)
def test_setting_that_will_not_have_its_effect_gets_a_note(settings: MosquittoSettings, words: str) -> None:
    (note,) = list_mosquitto_notes(settings, has_mappings=False)
    assert words in note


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
    assert "password_file" in text
    assert "password_file" not in lines(dataclasses.replace(settings, local_port=0)), "certificates give all names"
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
