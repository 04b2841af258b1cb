"""Test that the certificates of a server that has moved keep the addresses that its devices were given."""

import contextlib
import ssl
from pathlib import Path

import pytest

from edgewater.tls.identity_files import CERTIFICATE
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.given_hosts import GIVEN_HOSTS_MAX
from edgewater_server.fleet.ca.server_certificate import CaServerCertificate
from edgewater_server.fleet.ca.x509 import parse_certificate
from edgewater_server.stack.remote_devices import RemoteDeviceAccess
from edgewater_server.stack_files.configuration import StackConfig


def _read_hosts(folder: Path) -> set[str]:
    return set(parse_certificate(ssl.PEM_cert_to_DER_cert((folder / CERTIFICATE).read_text())).hosts)


def _start_at(directory: Path, *addresses: str) -> set[str]:
    """Return the machine's former and present addresses that both the broker's and the CA's certificate name."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("edgewater_server.fleet.ca.machine_addresses.machine_addresses", lambda _: [*addresses])
        access = RemoteDeviceAccess(directory, "0.0.0.0", StackConfig(), "")
        with contextlib.closing(access._authority) as authority:
            access.prepare_broker()
            CaServerCertificate(authority, lambda: addresses).context()

    hosts = _read_hosts(directory / "broker") & _read_hosts(directory / "ca" / "server")
    return {host for host in hosts if host.startswith("192.0.2.")}


def test_given_addresses_are_kept_in_another_folder_and_others_are_not(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    _start_at(tmp_path / "old", "192.0.2.1", "192.0.2.99")
    _start_at(tmp_path / "old", "192.0.2.2")
    (tmp_path / "old").rename(tmp_path / "new")
    assert _start_at(tmp_path / "new", "192.0.2.3") == {"192.0.2.1", "192.0.2.2", "192.0.2.3"}


def test_addresses_of_a_release_without_the_list_come_from_its_certificates_and_url(tmp_path: Path) -> None:
    _start_at(tmp_path, "192.0.2.1", "192.0.2.99")
    _start_at(tmp_path, "192.0.2.2")
    with contextlib.closing(CertificateAuthority(tmp_path / "ca")) as authority:
        authority.store.execute("DELETE FROM settings WHERE name = 'given_hosts'")
        authority.store.set_settings(url="https://192.0.2.7:8443")

    assert _start_at(tmp_path, "192.0.2.3") == {"192.0.2.1", "192.0.2.2", "192.0.2.7", "192.0.2.3"}


def test_address_given_longest_ago_is_dropped_with_a_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    addresses = [f"192.0.2.{number}" for number in range(1, GIVEN_HOSTS_MAX + 2)]
    for address in addresses[:-1]:
        _start_at(tmp_path, address)
    assert "no longer name" not in caplog.text

    others = [f"198.51.100.{number}" for number in range(1, 20)]
    assert _start_at(tmp_path, addresses[-1], *others) == set(addresses[1:])
    assert "no longer name 192.0.2.1," in caplog.text
