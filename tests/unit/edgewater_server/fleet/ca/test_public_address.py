"""Test the addresses that `edgewater enroll` gives out for a server behind a router."""

import time
from pathlib import Path

import pytest

from edgewater.cli.main import main
from edgewater.tls.login_token import LoginToken
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.x509 import derive_public_key, generate_key
from tests.support.fakes.identities import TestedAuthority

PUBLIC = ("--url", "https://hub.example:18443")


@pytest.fixture
def authority(tmp_path: Path) -> CertificateAuthority:
    authority = TestedAuthority(tmp_path, int(time.time())).authority
    authority.store.set_settings(url="https://10.0.0.5:8443", mqtt="10.0.0.5:8883", controller="10.0.0.5:9000")
    return authority


def enroll(authority: CertificateAuthority, *options: str) -> int:
    return main(["enroll", "--ca", str(authority.directory), *options])


@pytest.mark.parametrize("kind", [(), ("pump-7",), ("shelly-7", "--password")])
def test_url_replaces_the_private_address(
    authority: CertificateAuthority, capsys: pytest.CaptureFixture[str], kind: tuple[str, ...]
) -> None:
    assert enroll(authority, *kind, *PUBLIC, "--mqtt-port", "18883") == 0

    output = "".join(capsys.readouterr())
    assert "hub.example" in output
    assert "18883" in output
    assert "10.0.0.5" not in output
    assert "private address" not in output


def test_url_is_also_the_host_of_a_users_controller(
    authority: CertificateAuthority, capsys: pytest.CaptureFixture[str]
) -> None:
    assert enroll(authority, "user:anna", *PUBLIC) == 0
    assert LoginToken.read(capsys.readouterr().out.split()[-1]).controller == "hub.example:9000"


@pytest.mark.parametrize("host", ["10.0.0.5", "100.64.0.1", "[fd00::2]", "hub", "hub.local"])
def test_private_address_comes_with_the_settings_for_a_public_one(
    authority: CertificateAuthority, capsys: pytest.CaptureFixture[str], host: str
) -> None:
    authority.store.set_settings(url=f"https://{host}:8443", mqtt=f"{host}:8883")

    assert enroll(authority) == 0
    assert '[ca]: url = "https://HOST:PORT" and mqtt_port' in capsys.readouterr().err


def test_url_is_refused_if_nothing_adds_it_to_the_brokers_certificate(
    authority: CertificateAuthority, capsys: pytest.CaptureFixture[str]
) -> None:
    authority.issue("service:mqtt", ["10.0.0.5"], derive_public_key(generate_key()), int(time.time()))

    assert enroll(authority, *PUBLIC) == 1
    assert "--host hub.example" in capsys.readouterr().err
    assert enroll(authority, "pump-7", *PUBLIC) == 0
    assert "there is no install command" in capsys.readouterr().err

    authority.store.set_settings(own_device="")
    assert enroll(authority, *PUBLIC) == 0


@pytest.mark.parametrize("option", ["--url=hub.example", "--url=https://a'b", "--mqtt-port=65536"])
def test_invalid_address_gets_no_token(authority: CertificateAuthority, option: str) -> None:
    assert enroll(authority, option) == 1
    assert not authority.store.execute("SELECT 1 FROM tokens")
