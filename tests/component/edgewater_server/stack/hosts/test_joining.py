"""Test how a further host joins and stays up to date, against the real server of the CA."""

import shutil
import sqlite3
import ssl
import tarfile
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.enrollment import client
from edgewater.errors import RejectError, StopError
from edgewater.tls.certificate import is_revoked, parse_certificate_id
from edgewater.tls.enrollment_messages import CertificateGrant, EnrollmentToken, RenewRequest
from edgewater.tls.identity import client_context
from edgewater_server.fleet.ca import server_certificate
from edgewater_server.fleet.ca.authority import CertificateAuthority
from edgewater_server.fleet.ca.given_hosts import record_given_host
from edgewater_server.fleet.ca.host_list import list_hosts, publish_hosts
from edgewater_server.fleet.ca.host_messages import SYNC_PATH, ServiceKey, SyncRequest, SyncResponse
from edgewater_server.fleet.ca.local_certificates import CertificateFolders
from edgewater_server.fleet.ca.sensor_passwords import add_sensor
from edgewater_server.fleet.ca.stack_ca import open_stack_ca
from edgewater_server.fleet.ca.x509 import PresentedCertificate, create_signing_request, generate_key, parse_certificate
from edgewater_server.stack.hosts.ca_client import ask_ca, create_pinned_context
from edgewater_server.stack.hosts.host_files import fetch_host_files
from edgewater_server.stack.hosts.host_sync import HostSync
from edgewater_server.stack.hosts.joining import join_cluster
from stream_jobs.cluster.hosts import read_cluster
from tests.support.fakes.first_host import FirstHost, serve_first_host
from tests.support.wait import until

FOLDERS = ("cluster/host", "broker", "cluster/bridge", "cluster/gateway")


@pytest.fixture
def first(tmp_path: Path) -> Iterator[FirstHost]:
    with serve_first_host(tmp_path) as first:
        yield first


def now_s() -> int:
    return int(time.time())


def read_certificate(folder: Path) -> PresentedCertificate:
    return parse_certificate(ssl.PEM_cert_to_DER_cert((folder / "certificate.pem").read_text()))


def is_on_revocation_list(first: FirstHost, folder: Path) -> bool:
    return bool(is_revoked(parse_certificate_id(read_certificate(folder).der), first.authority.revoked))


def list_brokers(directory: Path) -> list[tuple[str, str, bool]]:
    return [(host.name, host.broker, host.is_up_to_date) for host in read_cluster(directory).hosts]


def test_host_gets_four_certificates_and_both_hosts_list_each_other(first: FirstHost) -> None:
    add_sensor(first.directory / "ca/passwords", "shelly-7")
    client.enroll(first.create_line("pump-7"), first.root / "pump-7")

    b = first.join("b")

    certificates = [read_certificate(b / folder) for folder in FOLDERS]
    assert [(certificate.name, certificate.hosts) for certificate in certificates] == [
        ("host:b", ()),
        ("service:mqtt", ("b.example", "first.example")),
        ("service:bridge", ()),
        ("service:gateway", ()),
    ]
    expected = [("first", "first.example:8883", True), ("b", "b.example:8883", True)]
    assert list_brokers(b) == list_brokers(first.directory) == expected
    for role in ("bridge", "gateway", "controller"):
        assert read_certificate(first.directory / "cluster" / role).name == f"service:{role}"

    assert (b / "cluster/passwords").read_text() == (first.directory / "ca/passwords").read_text()
    assert (b / "cluster/enrolled-machines").read_text() == "pump-7\n"
    for name in ("cluster/passwords", "cluster/enrolled-machines", "cluster/hosts.json", "broker/revoked.pem"):
        assert (b / name).stat().st_mode & 0o777 == 0o600


def test_line_works_once_and_a_refusal_does_not_use_it_up(first: FirstHost, tmp_path: Path) -> None:
    line = first.create_line("host:b", "b.example")
    lake_id, location = first.lake
    for lake in (("other", location), (lake_id, "s3://copy/lake"), ("", location)):
        with pytest.raises(StopError, match="but the first host has"):
            join_cluster(tmp_path / "b", line, broker_port=8883, lake=lake)
    with pytest.raises(StopError, match="has a CA of its own"):
        join_cluster(first.directory, line, broker_port=8883, lake=first.lake)
    with pytest.raises(StopError, match="the data folder is that of host:c"):
        join_cluster(first.join("c"), line, broker_port=8883, lake=first.lake)
    with pytest.raises(StopError, match="give it to `edgewater up --join`"):
        client.enroll(line, tmp_path / "device")

    assert join_cluster(tmp_path / "b", line, broker_port=8883, lake=first.lake) == "b"
    with pytest.raises(StopError, match="used already"):
        join_cluster(tmp_path / "second", line, broker_port=8883, lake=first.lake)
    first.stop()
    assert join_cluster(tmp_path / "b", line, broker_port=8883, lake=first.lake) == "b"


def test_other_tokens_make_no_host(first: FirstHost, tmp_path: Path) -> None:
    for name in ("*", "pump-7", "service:bridge"):
        with pytest.raises(StopError, match="not for a host"):
            join_cluster(tmp_path / "b", first.create_line(name), broker_port=8883, lake=first.lake)

    secret = EnrollmentToken.read(first.create_line("*")).secret
    with pytest.raises(RejectError, match="is a host"):
        first.authority.enroll(secret, create_signing_request(generate_key()), now_s(), "host:b")
    with pytest.raises(RejectError, match="is a host"):
        CertificateFolders(first.authority).issue("host:b", (), tmp_path / "issued", "", now_s())
    with pytest.raises(StopError, match=r"another host has its broker at first\.example:8883"):
        first.join("b", "first.example")


def test_only_a_host_may_fetch_and_only_its_three_services_get_certificates(first: FirstHost) -> None:
    b = first.join("b")
    client.enroll(first.create_line("pump-7"), first.root / "pump-7")
    key = ServiceKey(create_signing_request(generate_key()))
    request = SyncRequest(8883, {}, {"service:controller": key, "pump-7": key, "host:c": key})

    anonymous = create_pinned_context(EnrollmentToken.read(first.create_line("*")))
    for context in (anonymous, client_context(first.root / "pump-7"), client_context(b / "broker")):
        with pytest.raises(StopError, match=r"certificate of a host|is not a host"):
            ask_ca(context, first.url, SYNC_PATH, request, SyncResponse)

    assert ask_ca(client_context(b / "cluster/host"), first.url, SYNC_PATH, request, SyncResponse).certificates == {}


def test_agents_learn_the_further_brokers_and_strangers_do_not(first: FirstHost) -> None:
    client.enroll(first.create_line("pump-7"), first.root / "pump-7")
    first.join("b")
    context = client_context(first.root / "pump-7")

    renewal = ask_ca(context, first.url, "/renew", RenewRequest(b""), CertificateGrant)
    assert renewal.standby_brokers == ("b.example:8883",)
    assert ask_ca(context, first.url, "/authorities", None, CertificateGrant).standby_brokers == ()


def test_host_follows_changes_and_otherwise_writes_nothing(first: FirstHost) -> None:
    b = first.join("b")

    def list_versions() -> dict[Path, tuple[int, int]]:
        files = [path for path in first.root.rglob("*") if path.is_file()]
        return {path: (path.stat().st_ino, path.stat().st_mtime_ns) for path in files}

    versions = list_versions()
    fetch_host_files(b, 8883)
    assert list_versions() == versions

    add_sensor(first.directory / "ca/passwords", "shelly-7")
    assert not list_hosts(first.authority)[1].is_up_to_date
    record_given_host(first.authority.store, "moved.example")
    first.authority.store.set_settings(mqtt="moved.example:18883")
    fetch_host_files(b, 8884)

    expected = [("first", "moved.example:18883", True), ("b", "b.example:8884", True)]
    assert list_brokers(b) == list_brokers(first.directory) == expected
    assert {"b.example", "first.example", "moved.example"} <= set(read_certificate(b / "broker").hosts)


def test_damaged_files_and_revoked_services_are_replaced(first: FirstHost) -> None:
    b = first.join("b")
    revoked_key = read_certificate(b / "cluster/bridge").key
    first.authority.revoke("service:bridge", now_s())
    shutil.rmtree(b / "cluster/gateway")
    for name in ("broker/key.pem", "broker/authorities.pem", "cluster/passwords", "cluster/hosts.json"):
        (b / name).write_text("damaged")

    fetch_host_files(b, 8883)

    assert read_certificate(b / "cluster/bridge").key != revoked_key
    for folder in (*(b / name for name in FOLDERS), first.directory / "cluster/bridge"):
        client_context(folder)
        assert not is_on_revocation_list(first, folder)
    assert (b / "cluster/passwords").read_text() == ""
    assert list_brokers(b)[1] == ("b", "b.example:8883", True)


def test_rotation_waits_for_a_host_which_then_has_certificates_of_the_new_ca(
    first: FirstHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_certificate, "CHECK_INTERVAL_S", 0)
    b = first.join("b")
    first.authority.rotate(now_s())
    for _ in range(2):
        assert CertificateFolders(first.authority).refresh(now_s()) == []
        with pytest.raises(StopError, match="host:b, service:bridge, service:gateway, service:mqtt"):
            first.authority.rotate(now_s())
        fetch_host_files(b, 8883)
        first.authority.rotate(now_s())
    fetch_host_files(b, 8883)

    signer = first.authority.signer(2)
    for folder in FOLDERS:
        assert signer.has_signed(read_certificate(b / folder))
        assert (b / folder / "authorities.pem").read_text() == first.authority.authorities

    assert first.authority.revoke("host:b", now_s()) == 8


def test_retiring_revokes_all_of_a_host_and_nothing_else_and_the_name_can_return(first: FirstHost) -> None:
    b, c = first.join("b"), first.join("c")
    # A service can also renew its certificate by itself, at the ordinary route.
    renewed = first.authority.renew(read_certificate(b / "broker").der, b"", now_s() + 80 * 86_400).certificate
    (b / "broker/certificate.pem").write_text(renewed)
    serial = read_certificate(b / "broker").serial
    assert first.authority.store.execute("SELECT host FROM certificates WHERE serial = ?", serial) == [("b",)]

    assert first.authority.revoke("host:b", now_s()) == 5
    fetch_host_files(c, 8883)

    assert all(is_on_revocation_list(first, b / folder) for folder in FOLDERS)
    assert not any(is_on_revocation_list(first, c / folder) for folder in FOLDERS)
    assert not is_on_revocation_list(first, first.directory / "cluster/bridge")
    assert [name for name, *_ in list_brokers(c)] == ["first", "c"]
    reports: list[str] = []
    sync = HostSync(b, 8883, reports.append)
    sync.sync()
    assert sync.status.is_retired
    assert reports[0].startswith("host:b was retired on")

    first.join("b", "new.example")
    assert not any(is_on_revocation_list(first, b / folder) for folder in FOLDERS)
    assert "b.example" not in read_certificate(b / "broker").hosts

    for name in ("host:b", "host:c"):
        first.authority.revoke(name, now_s())
    publish_hosts(first.authority, now_s())
    assert read_cluster(first.directory) is None


def test_host_starts_without_the_ca_unless_files_are_missing(first: FirstHost) -> None:
    b = first.join("b")
    first.stop()
    reports: list[str] = []
    sync = HostSync(b, 8883, reports.append)

    sync.start()
    until(lambda: reports)
    sync.stop()

    assert "does not answer" in sync.status.problem
    assert not sync.status.is_retired
    (b / "cluster/passwords").unlink()
    with pytest.raises(StopError, match="lacks some of its certificates or lists"):
        HostSync(b, 8883, reports.append).start()


def test_host_with_a_damaged_key_is_told_to_join_again_and_can(first: FirstHost) -> None:
    b = first.join("b")
    (b / "cluster/host/key.pem").write_text("damaged")
    with pytest.raises(StopError, match="`edgewater ca revoke host:b` and `edgewater enroll host:b"):
        fetch_host_files(b, 8883)

    first.authority.revoke("host:b", now_s())
    first.join("b")

    assert list_brokers(b)[1] == ("b", "b.example:8883", True)


def test_restored_first_host_derives_its_cluster_folder_from_the_ca(first: FirstHost, tmp_path: Path) -> None:
    first.join("b")
    shutil.copytree(first.directory / "ca", tmp_path / "restored/ca")

    open_stack_ca(tmp_path / "restored").close()

    assert list_brokers(tmp_path / "restored") == list_brokers(first.directory)
    assert read_certificate(tmp_path / "restored/cluster/bridge").name == "service:bridge"


def test_certificate_that_a_restored_ca_does_not_know_is_revoked_with_its_host(first: FirstHost) -> None:
    b = first.join("b")
    first.authority.store.execute("DELETE FROM certificates WHERE name = 'service:mqtt'")
    before = read_certificate(b / "broker")

    fetch_host_files(b, 8883)
    first.authority.revoke("host:b", now_s())

    assert read_certificate(b / "broker") == before
    assert is_on_revocation_list(first, b / "broker")


def test_host_with_the_most_and_longest_addresses_can_fetch(first: FirstHost, tmp_path: Path) -> None:
    addresses = [".".join([f"{number:060}"] * 4) for number in range(50)]
    join_cluster(tmp_path / "b", first.create_line("host:b", *addresses), broker_port=8883, lake=first.lake)

    assert read_certificate(tmp_path / "b/broker").hosts == (*addresses, "first.example")


def test_database_of_release_0_7_gains_hosts_and_keeps_its_version_and_certificates(tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).parents[4] / "compatibility/releases/51d716c7/certificates.tar.xz") as archive:
        (tmp_path / "authority.sqlite").write_bytes(archive.extractfile("certificates/ca/authority.sqlite").read())

    def read_database() -> tuple[object, ...]:
        with closing(sqlite3.connect(tmp_path / "authority.sqlite")) as database:
            rows = database.execute("SELECT name, pem, revoked_s FROM certificates").fetchall()
            return database.execute("PRAGMA user_version").fetchone(), rows

    before = read_database()
    for _ in range(2):
        with closing(CertificateAuthority(tmp_path)) as authority:
            assert authority.store.hosts() == []
            assert authority.store.execute("SELECT DISTINCT host FROM certificates") == [("",)]
    assert read_database() == before
