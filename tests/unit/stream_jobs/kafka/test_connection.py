"""Test how `[kafka_client]` combines with the settings of services, and that it keeps its password to itself."""

from pathlib import Path

import pytest

from edgewater.errors import SettingsError
from edgewater.settings.loading import load_settings
from edgewater_server.operations.doctor.effective_settings import contains_password
from stream_jobs.ingest.bridge.settings import BridgeSettings
from stream_jobs.ingest.mappings.definition.config import load_mappings
from stream_jobs.kafka.connection import KafkaConnection, load_log_connection

LOGIN = {"SASL_USERNAME": "anna", "SASL_PASSWORD": "hush"}


def load_bridge(shared: dict[str, str], **flags: str) -> BridgeSettings:
    environment = {f"EDGEWATER_KAFKA_CLIENT__{name}": value for name, value in shared.items()}
    return load_settings(BridgeSettings, "bridge", environment=environment, flags=flags)


def test_service_takes_the_shared_address_unless_it_has_its_own() -> None:
    shared = {"BOOTSTRAP_SERVERS": "shared:1"}
    assert load_bridge(shared).log_connection.bootstrap_servers == "shared:1"
    assert load_bridge(shared, bootstrap_servers="own:1").log_connection.bootstrap_servers == "own:1"
    assert load_bridge({"BOOTSTRAP_SERVERS": ""}).log_connection.bootstrap_servers == "127.0.0.1:9092"


@pytest.mark.parametrize(
    ("shared", "protocol", "identity"),
    [
        ({}, "SSL", "broker"),
        ({"SECURITY_PROTOCOL": "PLAINTEXT"}, "PLAINTEXT", ""),
        ({"CA_FILE": "ca.pem"}, "SSL", ""),
        ({"IDENTITY": "log"}, "SSL", "log"),
        (LOGIN, "SASL_SSL", ""),
    ],
)
def test_bridge_identity_serves_the_log_only_without_other_security_settings(
    shared: dict[str, str], protocol: str, identity: str
) -> None:
    settings = load_bridge(shared, identity="broker")
    assert (settings.log_connection.protocol, settings.log_connection.identity) == (protocol, identity)
    assert settings.identity == "broker"


@pytest.mark.parametrize(
    ("shared", "message"),
    [
        ({"SASL_USERNAME": "anna"}, "exactly one of sasl_password"),
        ({**LOGIN, "SASL_PASSWORD_FILE": "f"}, "exactly one of sasl_password"),
        ({"SASL_PASSWORD": "hush"}, "sasl_username is missing"),
        ({"SECURITY_PROTOCOL": "SASL_SSL"}, "sasl_username is missing"),
        ({**LOGIN, "SECURITY_PROTOCOL": "SSL"}, "has no user name"),
        ({"CA_FILE": "f", "SECURITY_PROTOCOL": "PLAINTEXT"}, "need SSL"),
        ({"CA_FILE": "f", "IDENTITY": "i"}, "cannot be combined"),
        ({"MESSAGE_BYTES_MAX": "999999"}, "the least allowed is 1000000"),
    ],
)
def test_contradictory_settings_are_rejected(shared: dict[str, str], message: str) -> None:
    with pytest.raises(SettingsError, match=message):
        load_bridge(shared)


def test_password_is_in_no_repr_and_no_error(tmp_path: Path) -> None:
    settings = load_bridge(LOGIN)
    assert settings.log_connection.read_password() == "hush"
    assert "hush" not in repr((settings, settings.log_connection))
    file = tmp_path / "edgewater.toml"
    file.write_text('[kafka_client]\nsasl_username = "anna"\nsasl_password = 47114711\n')
    with pytest.raises(SettingsError, match=r"toml:3 \[kafka_client\] sasl_password is not plain text; use [a-z ]*$"):
        load_log_connection(file)
    assert contains_password(file.read_text())
    assert not contains_password('sasl_password_file = "secret"')


def test_password_file_is_read_for_each_client_without_its_line_end(tmp_path: Path) -> None:
    file = tmp_path / "password"
    connection = KafkaConnection(sasl_username="anna", sasl_password_file=str(file))
    with pytest.raises(SettingsError, match=r"sasl_password_file .* cannot be read: No such file"):
        connection.read_password()
    for text, password in ((" first \r\n", " first "), ("second", "second")):
        file.write_text(text)
        assert connection.read_password() == password


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ('sasl_username = "a"', ":5: .*only for a separate Kafka"),
        ('bootstrap_servers = "k:1"\nsasl_username = "a"', ":6: .*needs sasl_password_file"),
        ('bootstrap_servers = "k:1"\nsasl_mechanism = "GSSAPI"', ":6: .*use one of PLAIN"),
        ('bootstrap_servers = "k:1"\nsecurity_protocol = "SASL_SSL"', "sasl_username is missing"),
    ],
)
def test_invalid_login_of_a_mapping_is_rejected_with_its_line(tmp_path: Path, keys: str, message: str) -> None:
    file = tmp_path / "edgewater.toml"
    file.write_text(f'[[mappings]]\nname = "m"\nkafka = "t"\ndevice = "d"\n{keys}\n')
    with pytest.raises(SettingsError, match=message):
        load_mappings(file)
